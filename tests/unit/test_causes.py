"""Errors keep their meaning inside groups, and no chain of causes is followed for ever."""

import asyncio
from itertools import combinations

import psycopg
import pytest

from supervisor import Backoff, Cancel, InDoubt, Retry, Snooze, Unavailable, handler
from supervisor.core.adapters.operation import sqlstate
from supervisor.core.features.needs.model import indicates_outage
from supervisor.core.model.outcome import Outcome, is_failure
from supervisor.core.model.retry_on import apply_retry_rules
from supervisor.core.runtime.causes import cause_in_attribute, leaf_errors, with_causes
from supervisor.errors import InvalidStep, JobsFailed, SignalTimeout
from supervisor.testing import run

IN_ORDER = [
    (InDoubt(), "dead", "in_doubt"),
    (InvalidStep("kind", "step", "why"), "dead", "step"),
    (Cancel("why"), "dead", "cancel"),
    (SignalTimeout("name"), "dead", "signal"),
    (JobsFailed("step", [], 1), "dead", "jobs"),
    (KeyError("final"), "dead", "no_retry"),
    (Unavailable("bank"), "unavailable", "need"),
    (Retry(5), "failed", "retry"),
    (ValueError("bug"), "failed", "error"),
    (Snooze(5), "snoozed", None),
]


def nested(*errors):
    return BaseExceptionGroup("outer", [BaseExceptionGroup("inner", [one]) for one in errors])


def end_of(error, rules):
    outcome = apply_retry_rules(Outcome.from_exception(error), error, rules, 1)
    return outcome.event, outcome.reason


def test_the_first_error_of_the_stated_order_decides():
    for error, *expected in IN_ORDER:
        assert end_of(nested(asyncio.CancelledError(), error), {KeyError: None}) == tuple(expected)
        assert is_failure(nested(error)) == is_failure(error)
    for (first, *expected), (second, *_) in combinations(IN_ORDER, 2):
        for group in (nested(first, second), nested(second, first)):
            assert end_of(group, {KeyError: None}) == tuple(expected), (first, second)


def test_the_longest_wait_counts_and_other_errors_are_named():
    outcome = Outcome.from_exception(nested(Unavailable("mail"), Unavailable("bank", 60), ValueError("bug")))
    assert (outcome.need, outcome.delay) == ("bank", 60)
    assert outcome.error.splitlines()[0] == "Unavailable: bank is unavailable"
    assert "beside ValueError: bug" in outcome.error
    assert Outcome.from_exception(nested(Retry(), Retry(9), Retry(3))).delay == 9
    assert "contains ValueError: bug" in Outcome.from_exception(nested(ValueError("bug"))).error


@pytest.mark.parametrize("entry", [Exception, ExceptionGroup])
def test_a_wide_entry_of_retry_on_does_not_take_an_error_that_decides(entry):
    assert end_of(nested(Unavailable("bank")), {entry: None}) == ("unavailable", "need")
    assert end_of(nested(ValueError()), {entry: None}) == ("dead", "no_retry")


@handler("causes.group", retry_on={KeyError: None, ValueError: Backoff(1)})
async def in_a_group(final: bool) -> None:
    async def fail(error):
        raise error

    async with asyncio.TaskGroup() as group:
        group.create_task(fail(Unavailable("bank")))
        group.create_task(fail(KeyError() if final else ValueError()))


def test_a_run_ends_as_the_errors_of_its_task_group_say():
    assert [run(in_a_group, final=final).reason for final in (False, True)] == ["need", "no_retry"]


class Endless(Exception):
    orig = reason = property(lambda _: Endless())


def circles():
    own, first, second, member, wrapper = (ValueError() for _ in range(5))
    own.__cause__ = own.__context__ = own
    first.__cause__, second.__cause__ = second, first
    member.__cause__ = group = ExceptionGroup("", [member])
    wrapper.orig = wrapper.reason = wrapper
    deep = ValueError()
    for _ in range(5000):
        deep = ExceptionGroup("", [deep])
    return [own, first, group, wrapper, Endless(), deep]


@pytest.mark.parametrize("place", range(6))
def test_every_walk_through_causes_ends(place):
    error = circles()[place]
    assert (indicates_outage(error), sqlstate(error), is_failure(error)) == (False, None, True)
    assert end_of(error, {KeyError: None}) == ("failed", "error")
    assert len(leaf_errors(error)) == 1


def test_causes_come_nearest_first():
    outer, wrapped, driver = RuntimeError(), RuntimeError(), psycopg.errors.UniqueViolation()
    outer.__cause__, wrapped.orig, driver.__cause__ = wrapped, driver, outer
    assert list(with_causes(outer, cause_in_attribute("orig"))) == [outer, wrapped, driver]
    assert sqlstate(outer) == "23505"
