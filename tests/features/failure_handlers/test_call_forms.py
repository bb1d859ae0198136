"""A compensation gets its arguments in the way that its decorators expect: by position, or by name."""

from dataclasses import dataclass
from functools import singledispatch, update_wrapper, wraps
from types import MethodType

import pytest

from supervisor import AsyncJob, ChildJob, Reject, SyncJob, handler, on_worker_start, workflow
from supervisor.core.model.hooks import hooks
from supervisor.testing import drain
from tests.support.registry import own_registry  # noqa: F401


@dataclass
class Flight:
    id: str


@dataclass
class Hotel:
    id: str


BOOKINGS = [Hotel("h"), Flight("f")]


@pytest.fixture(params=["sync", "async"])
def fail_trip(request, db):
    """Run a workflow whose two child jobs are reversed by the given function."""

    @handler("flight")
    def flight() -> Flight:
        return Flight("f")

    @handler("hotel")
    def hotel() -> Hotel:
        return Hotel("h")

    def trip(job: SyncJob, customer: int) -> None:
        job.gather("legs", [flight.new_job(), hotel.new_job()])
        raise Reject("no visa")

    async def async_trip(job: AsyncJob, customer: int) -> None:
        await job.gather("legs", [flight.new_job(), hotel.new_job()])
        raise Reject("no visa")

    def run(cancel):
        conn = db.connect()
        workflow("trip", compensate={"legs": cancel})(trip if request.param == "sync" else async_trip).enqueue(conn, 7)
        assert drain(conn)[-1].error is None

    return run


def by_position(booking: Flight | Hotel, customer: int) -> None: ...


def with_keyword(booking: Flight | Hotel, *, customer: int) -> None: ...


def with_child(booking: Flight | Hotel, child: ChildJob) -> None: ...


@pytest.mark.parametrize("base", [by_position, with_keyword, with_child])
def test_singledispatch_selects_the_function_for_each_result(fail_trip, base):
    cancel, calls = singledispatch(base), []
    cancel.register(Flight, lambda flight, *_, **__: calls.append(("flight", flight)))
    cancel.register(Hotel, lambda hotel, *_, **__: calls.append(("hotel", hotel)))

    fail_trip(cancel)

    assert calls == [("hotel", Hotel("h")), ("flight", Flight("f"))]


@pytest.mark.parametrize(
    ("function", "expected"),
    [
        (by_position, [((booking, 7), []) for booking in BOOKINGS]),
        (with_keyword, [((booking,), ["customer"]) for booking in BOOKINGS]),
        (with_child, [((), ["booking", "child"])] * 2),
    ],
)
def test_a_decorator_gets_positions_unless_the_function_takes_a_child_job(fail_trip, function, expected):
    calls = []

    fail_trip(wraps(function)(lambda *args, **kwargs: calls.append((args, sorted(kwargs)))))

    assert calls == expected


def test_a_decorator_that_takes_only_keywords_gets_them(fail_trip):
    calls = []
    inner = wraps(by_position)(lambda **kwargs: calls.append(kwargs))

    @wraps(inner)
    def outer(*args, **kwargs):
        return inner(*args, **kwargs)

    fail_trip(outer)

    assert calls == [{"booking": booking, "customer": 7} for booking in BOOKINGS]


@pytest.mark.parametrize("form", ["method", "object", "bound object"])
@pytest.mark.parametrize("takes_positions", [True, False])
def test_the_signature_of_a_decorator_counts_without_self(fail_trip, form, takes_positions):
    calls = []

    def any_call(self, *args, **kwargs):
        calls.append((args, kwargs))

    def only_keywords(self, **kwargs):
        calls.append(((), kwargs))

    def cancel(self, booking: Flight | Hotel, customer: int) -> None: ...

    wrapper = any_call if takes_positions else only_keywords
    if form == "method":
        fail_trip(type("Agency", (), {"cancel": wraps(cancel)(wrapper)})().cancel)
    elif form == "object":
        fail_trip(update_wrapper(type("Audited", (), {"__call__": wrapper})(), by_position))
    else:
        call = (
            (lambda _, agency, *a, **k: wrapper(agency, *a, **k))
            if takes_positions
            else (lambda _, agency, **k: wrapper(agency, **k))
        )
        fail_trip(MethodType(update_wrapper(type("Audited", (), {"__call__": call})(), cancel), object()))

    assert calls == [((one, 7), {}) if takes_positions else ((), {"booking": one, "customer": 7}) for one in BOOKINGS]


def test_a_decorator_that_requires_a_keyword_gets_it(fail_trip):
    calls = []

    fail_trip(wraps(by_position)(lambda *args, customer, **kwargs: calls.append((args, customer, kwargs))))

    assert calls == [((), 7, {"booking": booking}) for booking in BOOKINGS]


def test_a_keyword_that_an_outer_decorator_supplies_leaves_the_positions(fail_trip):
    calls = []
    inner = wraps(by_position)(lambda *args, session, **_: calls.append(args))

    fail_trip(wraps(inner)(lambda *args, **kwargs: inner(*args, session="s", **kwargs)))

    assert calls == [(booking, 7) for booking in BOOKINGS]


@pytest.mark.parametrize("is_outermost", [True, False])
def test_a_decorator_that_turns_positions_into_keywords_gets_positions(fail_trip, is_outermost):
    calls = []
    inner = wraps(by_position)(lambda booking, *, customer: calls.append((booking, customer)))
    converter = wraps(inner)(lambda x, y: inner(x, customer=y))

    @wraps(converter)
    def outer(*args, **kwargs):
        return converter(*args, **kwargs)

    fail_trip(converter if is_outermost else outer)

    assert calls == [(booking, 7) for booking in BOOKINGS]


def test_a_compensation_with_a_union_gets_a_start_hooks_value_as_a_keyword(fail_trip, monkeypatch):
    monkeypatch.setattr(hooks(), "life", [])
    calls = []

    @on_worker_start
    def client() -> str:
        return "client"

    def cancel(booking: Flight | Hotel, *, api: str = client.provided) -> None:
        calls.append((booking, api))

    fail_trip(cancel)

    assert calls == [(booking, "client") for booking in BOOKINGS]
