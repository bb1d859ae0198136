"""Waits by the class of the error: which entry decides, and what cannot be an entry."""

import time
from datetime import timedelta
from typing import Any

import pytest

from supervisor import Backoff, Cancel, Retry, handler
from supervisor.errors import InvalidHandler, PayloadInvalid
from supervisor.testing import run, run_job


class RateLimited(ConnectionError): ...


raised: list[BaseException] = []


@handler(
    "t.retry_on",
    backoff=Backoff(1),
    retry_on={
        ConnectionError: Backoff(10),
        RateLimited: lambda attempt: timedelta(seconds=100 * attempt),
        ValueError: None,
        TimeoutError: Backoff(1000),
    },
    timeout=0.05,
)
async def failing() -> None:
    raise raised[-1]


@pytest.mark.parametrize(
    ("error", "reason", "due_in_s"),
    [
        (ConnectionError(), "error", 20),
        (ConnectionResetError(), "error", 20),  # a subclass
        (RateLimited(), "error", 100),  # the most specific class, and a function
        (KeyError(), "error", 2),  # no entry: the handler's backoff
        (ValueError(), "no_retry", None),
        (UnicodeError(), "no_retry", None),
        (ExceptionGroup("", [ConnectionError(), KeyError(), RateLimited()]), "error", 100),  # the longest
        (ExceptionGroup("", [ConnectionError(), ExceptionGroup("", [ValueError()])]), "no_retry", None),
        (ExceptionGroup("", [KeyError()]), "error", 2),
        (Retry(after=3), "retry", 3),
        (Retry(), "retry", 2),
        (Cancel("no"), "cancel", None),
        (PayloadInvalid("k", "no"), "payload", None),  # a ValueError or not, it decides for itself
    ],
)
def test_the_class_of_the_error_decides(error: BaseException, reason: str, due_in_s: float | None) -> None:
    raised.append(error)
    ran = run(failing)
    assert (ran.reason, ran.due_in_s) == (reason, due_in_s)
    assert ran.status == ("dead" if due_in_s is None else "queued")
    assert ran.error


def test_an_entry_for_groups_counts_for_the_group_and_attempts_still_end() -> None:
    @handler("t.groups", retry_on={ExceptionGroup: Backoff(50), ValueError: None, Exception: None}, max_attempts=2)
    def groups() -> None:
        raise ExceptionGroup("", [ValueError()])

    assert run(groups).due_in_s == 100
    assert run_job(groups.new_job(), attempt=2).reason == "attempts"


def test_the_jobs_own_timeout_is_a_timeout_error() -> None:
    @handler("t.slow", retry_on={TimeoutError: Backoff(1000)}, timeout=0.01)
    def slow() -> None:
        time.sleep(0.02)
        raise KeyError

    ran = run(slow)
    assert (ran.reason, ran.due_in_s) == ("timeout", 2000)


@pytest.mark.parametrize(
    ("retry_on", "reason"),
    [
        ([ValueError], "must map exception classes to waits, not be a list"),
        ([ValueError], "For example, retry_on={ConnectionError: Backoff"),
        ({"ValueError": None}, "'ValueError' is not an exception class"),
        ({int: None}, "is not an exception class"),
        ({ValueError(): None}, "is not an exception class"),
        ({ValueError: 60}, "ValueError needs a Backoff, a function"),
        ({ValueError: Backoff}, "ValueError needs a Backoff, a function"),
        ({Retry: None}, "Retry already decides what happens"),
    ],
)
def test_an_invalid_retry_on_is_refused_when_the_handler_is_declared(retry_on: Any, reason: str) -> None:
    with pytest.raises(InvalidHandler, match=reason):

        @handler("t.refused", retry_on=retry_on)
        def refused() -> None: ...
