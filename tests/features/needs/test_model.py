"""Which errors say that a provider is away, and what the jobs of a handler need."""

import errno
import urllib.error
from dataclasses import dataclass

import httpx
import pytest

from supervisor import Batch, Unavailable, handler, testing
from supervisor.core.features.needs.model import indicates_outage
from supervisor.errors import InvalidHandler


def _http(status: int) -> Exception:
    request = httpx.Request("GET", "http://provider")
    return httpx.HTTPStatusError("no", request=request, response=httpx.Response(status, request=request))


def _caused(by: BaseException) -> Exception:
    error = RuntimeError("cannot charge")
    error.__cause__ = by
    return error


def _while_handling(by: BaseException) -> Exception:
    error = KeyError("bug")
    error.__context__ = by
    return error


@pytest.mark.parametrize(
    "error",
    [
        ConnectionRefusedError(), TimeoutError(), OSError(errno.EHOSTUNREACH, "no route"), _http(503), _http(429),
        httpx.ConnectTimeout("late"), httpx.ReadError("cut"), _caused(ConnectionResetError()),
        urllib.error.URLError(ConnectionRefusedError()), ExceptionGroup("two", [ValueError(), TimeoutError()]),
    ],
)  # fmt: skip
def test_provider_errors_count_as_an_outage(error: Exception) -> None:
    assert indicates_outage(error)


@pytest.mark.parametrize(
    "error",
    [KeyError("amount"), FileNotFoundError(errno.ENOENT, "no file"), _http(404), httpx.UnsupportedProtocol("x:"),
     _while_handling(ConnectionResetError())],
)  # fmt: skip
def test_handler_errors_do_not_count_as_an_outage(error: Exception) -> None:
    assert not indicates_outage(error)


@dataclass
class Mail:
    tenant: str = "none"


def test_names_with_arguments() -> None:
    @handler("n.mail", needs=("smtp:{tenant}", "dns"))
    def mail(text: str, tenant: int = 3) -> None: ...

    @handler("n.mails", needs="smtp:{tenant}", batch=10)
    def mails(items: Batch[Mail]) -> None: ...

    assert mail.needs.of('{"text": "a"}') == ("smtp:3", "dns")
    assert mail.needs.of('{"text": "a", "tenant": 7}') == ("smtp:7", "dns")
    assert mails.needs.of("{}") == ("smtp:none",)
    reasons = {"smtp:{host}": "'host' is not an argument", "a{": "cannot be read", "": "needs", "{text!r}": "braces"}
    for bad, reason in reasons.items():
        with pytest.raises(InvalidHandler, match=reason):
            _declare(bad)


def _declare(needs: str) -> None:
    @handler("n.bad", needs=needs)
    def bad(text: str) -> None: ...


def test_a_run_in_a_test_names_its_unavailable_dependency() -> None:
    @handler("n.told", max_attempts=1)
    def told(number: int) -> None:
        raise Unavailable("stripe", reason="maintenance")

    ran = testing.run(told, 1)
    assert (ran.event, ran.status, ran.reason) == ("unavailable", "queued", "need")
    assert ran.error is not None
    assert ran.error.startswith("Unavailable: stripe: maintenance")
