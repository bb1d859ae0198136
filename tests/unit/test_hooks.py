"""Hooks: what can be declared, what reaches a handler, and what middleware can and cannot do to a run."""

import asyncio
import contextvars
import threading
from collections.abc import AsyncIterator, Iterator
from typing import Any

import pytest

from supervisor import Cancel, Job, Retry, Snooze, handler, middleware, on_error, on_worker_start, on_worker_stop
from supervisor.core.model.hooks import hooks
from supervisor.errors import InvalidHook, InvalidJob
from supervisor.service.worker.hooks.running_hooks import RunningHooks, StartFailed
from supervisor.testing import provide, run, run_async, run_job
from tests.support.pages import examples

tenant: contextvars.ContextVar[str] = contextvars.ContextVar("tenant", default="none")


class Client:
    """Something that has no JSON form."""

    def __init__(self, name: str = "real") -> None:
        self.name = name
        self.open = True


@pytest.fixture(autouse=True)
def _own_hooks() -> Iterator[None]:
    found = hooks()
    lists = (found.life, found.around, found.errors)
    before = [list(one) for one in lists]
    for one in lists:
        one.clear()
    yield
    for one, old in zip(lists, before, strict=True):
        one[:] = old


# -- declaring -----------------------------------------------------------------------------


def test_the_value_of_a_hook_is_not_part_of_the_payload() -> None:
    @on_worker_start
    def client() -> Client:
        return Client()

    @handler("hooks.payload")
    def fetch(url: str, http: Client = client.provided, lang: str = "en") -> str:
        return f"{url} {http.name} {lang}"

    assert fetch.encode("u") == '{"url":"u"}'
    with pytest.raises(
        InvalidJob, match=r"payload.http: the start hook .*client provides it in the worker: leave it out"
    ):
        fetch.encode("u", http=Client())
    with pytest.raises(InvalidJob, match="takes 1 positional"):
        fetch.encode("u", "fr")  # by position, `lang` is not the second parameter of the function either
    with pytest.raises(TypeError, match=r"needs http=\.\.\.: only a worker fills it, by the start hook"):
        fetch("u")
    assert fetch("u", Client("fake")) == "u fake en"
    assert run(fetch, "u", lang="fr").status == "done"


def test_a_forgotten_parameter_says_what_fills_it() -> None:
    @on_worker_start
    def client() -> Client:
        return Client()

    def helper(http: Client = client.provided) -> str:
        return http.name

    with pytest.raises(
        AttributeError, match=r"only a worker fills this parameter, with the value of the start hook .*client"
    ):
        helper()


def test_an_invalid_hook_is_refused_at_import() -> None:
    with pytest.raises(InvalidHook, match="nothing provides 'url'"):

        @on_worker_start
        def needs(url: str) -> None: ...

    with pytest.raises(InvalidHook, match="must yield once"):

        @middleware  # type: ignore[type-var]
        def returns(job: Job) -> None: ...

    with pytest.raises(InvalidHook, match="must take 2 arguments, but takes 1"):

        @on_error  # type: ignore[type-var]
        def without_error(job: Job) -> None: ...

    for decorator in (on_error, on_worker_stop):
        with pytest.raises(InvalidHook, match="without yield"):

            @decorator
            def generator(job: object = None, error: object = None) -> Iterator[None]:
                yield

    with pytest.raises(InvalidHook, match="timeout: must be more than 0"):
        on_worker_start(timeout=0)(lambda: None)
    found = hooks()
    assert (found.life, found.around, found.errors) == ([], [], [])


# -- the life of a worker ------------------------------------------------------------------


async def test_hooks_start_in_order_and_stop_in_reverse() -> None:
    told: list[str] = []

    @on_worker_start
    async def pool() -> AsyncIterator[Client]:
        told.append("pool")
        yield (client := Client("pool"))
        client.open = False
        told.append("pool ends")

    @on_worker_start
    def model(made: Client = pool.provided) -> Iterator[str]:
        told.append(f"model of {made.name}")
        yield "model"
        told.append(f"model ends, pool open: {made.open}")

    @on_worker_stop
    async def bye(made: Client = pool.provided, text: str = model.provided) -> None:
        told.append(f"bye {made.name} {text}")

    running = RunningHooks()
    await running.start(hooks())
    assert (running.start_values[pool].name, running.start_values[model]) == ("pool", "model")
    assert told == ["pool", "model of pool"]
    await running.stop(lambda: 1)
    assert told[2:] == ["bye pool model", "model ends, pool open: True", "pool ends"]


async def test_a_failed_start_stops_the_started_hooks_and_a_failed_stop_skips_none() -> None:
    told: list[str] = []

    @on_worker_start
    async def first() -> AsyncIterator[None]:
        yield
        told.append("first ends")

    @on_worker_start
    async def second() -> AsyncIterator[None]:
        yield
        raise RuntimeError("its end fails")

    @on_worker_start
    async def hangs() -> AsyncIterator[None]:
        yield
        await asyncio.Event().wait()

    @on_worker_start
    def fails() -> None:
        raise ConnectionError("no route")

    @on_worker_stop
    def never() -> None:
        told.append("never")

    running = RunningHooks()
    with pytest.raises(StartFailed, match=r"the start hook .*fails raised ConnectionError: no route"):
        await running.start(hooks())
    await running.stop(lambda: 0)
    assert told == ["first ends"]


# -- middleware ----------------------------------------------------------------------------


@pytest.fixture(params=["plain", "async"])
def two_layers(request: pytest.FixtureRequest) -> list[str]:
    """Two middlewares that note what they see; the outer one is plain or async."""
    told: list[str] = []
    if request.param == "plain":

        @middleware
        def outer(job: Job) -> Iterator[None]:
            tenant.set(f"tenant of {job.kind}")
            told.append("outer")
            try:
                yield
            finally:
                told.append("outer ends")

    else:

        @middleware
        async def outer_async(job: Job) -> AsyncIterator[None]:
            tenant.set(f"tenant of {job.kind}")
            await asyncio.sleep(0)
            told.append("outer")
            try:
                yield
            finally:
                await asyncio.sleep(0)
                told.append("outer ends")

    @middleware
    def inner(job: Job) -> Iterator[None]:
        told.append(f"inner of {tenant.get()}")
        try:
            yield
        except ValueError as error:
            told.append(f"inner sees {error}")
            raise Cancel("no use") from error
        except KeyError:
            told.append("inner hides it")

    return told


@handler("hooks.async")
async def in_loop(fails: str = "") -> None:
    assert tenant.get() == "tenant of hooks.async"
    _fail(fails)


@handler("hooks.plain")
def in_thread(fails: str = "") -> None:
    assert tenant.get() == "tenant of hooks.plain"
    _fail(fails)


def _fail(how: str) -> None:
    if how:
        raise {"value": ValueError("bad"), "key": KeyError("gone"), "stop": StopIteration("odd")}[how]


@pytest.mark.parametrize("which", [in_loop, in_thread])
async def test_middleware_wraps_each_run(which, two_layers) -> None:
    name = f"inner of tenant of {which.kind}"
    for runs in (lambda *given: asyncio.to_thread(run, which, *given), lambda *given: run_async(which, *given)):
        two_layers.clear()
        assert (await runs()).event == "done"
        assert two_layers == ["outer", name, "outer ends"]

        ran = await runs("value")
        assert (ran.event, ran.reason, ran.error) == ("dead", "cancel", "Cancel: no use")
        assert two_layers[3:] == ["outer", name, "inner sees bad", "outer ends"]

        ran = await runs("key")  # middleware cannot turn it into a success
        assert (ran.event, ran.reason) == ("failed", "error")
        assert ran.error.startswith("KeyError")


@pytest.mark.parametrize("which", [in_loop, in_thread])
def test_middleware_that_is_wrong_fails_the_run_and_calls_nothing_twice(which) -> None:
    calls = []

    @middleware
    def sets(job: Job) -> Iterator[None]:
        tenant.set(f"tenant of {job.kind}")
        yield
        calls.append(job.id)

    @middleware
    def wrong(job: Job) -> Iterator[None]:
        if job.attempt == 1:
            return
        yield
        if job.attempt == 2:
            yield

    assert "returned without yielding, so the handler was not called" in run_job(which.new_job(), attempt=1).error
    assert "yields twice" in run_job(which.new_job(), attempt=2).error
    assert run_job(which.new_job(), attempt=3).event == "done"
    assert len(calls) == 1  # the others saw an error at their yield


# -- errors --------------------------------------------------------------------------------


@handler("hooks.ends", timeout=0.05)
async def ends(how: str) -> None:
    if how == "late":
        await asyncio.sleep(10)
    raise {"retry": Retry(1), "snooze": Snooze(1), "cancel": Cancel("no"), "error": ValueError("bad")}[how]


@handler("hooks.ends_plain")
def ends_plain(how: str) -> None:
    raise {"retry": Retry(1), "snooze": Snooze(1), "cancel": Cancel("no"), "error": ValueError("bad")}[how]


def test_error_hooks_get_each_failed_attempt_once() -> None:
    told: list[tuple[str, str, str]] = []

    @on_error
    def breaks(job: Job, error: Exception) -> None:
        raise RuntimeError("the others are called all the same")

    @on_error
    async def on_loop(job: Job, error: Exception) -> None:
        await asyncio.sleep(0)
        told.append(("async", job.kind, repr(error)))

    @on_error
    def plain(job: Job, error: Exception) -> None:
        told.append(("plain", job.kind, repr(error)))

    for which in (ends, ends_plain):
        told.clear()
        for how in ("retry", "snooze", "error", "cancel"):
            run(which, how)
        assert told == [
            (style, which.kind, error)
            for error in ("ValueError('bad')", "Cancel('no')")
            for style in ("async", "plain")
        ]
    told.clear()
    assert run(ends, "late").reason == "timeout"
    assert {error for *_, error in told} == {'TimeoutError("timeout: still running after 0.05 s (the job\'s timeout)")'}
    told.clear()
    assert run_job(ends.new_job("late"), cancel=True).status == "cancelled"
    assert told == []


# -- tests of applications -----------------------------------------------------------------


def test_a_test_runs_the_hooks_that_its_handler_uses_and_can_replace_them() -> None:
    told: list[str] = []

    @on_worker_start
    async def client() -> AsyncIterator[Client]:
        told.append("client")
        yield Client()
        told.append("client ends")

    @on_worker_start
    def heavy() -> str:
        raise AssertionError("no handler of this test uses it")

    @on_worker_stop
    def close(made: Client = client.provided) -> None:
        told.append(f"close {made.name}")

    @handler("hooks.fetch", result_for=60)
    def fetch(made: Client = client.provided) -> None:
        told.append(f"{made.name} in {threading.current_thread().name}")

    name = threading.current_thread().name
    assert run(fetch).event == "done"
    assert told == ["client", f"real in {name}", "close real", "client ends"]
    told.clear()
    with provide(client, Client("fake")):
        assert run(fetch).event == "done"
    assert told == [f"fake in {name}"]


def test_the_examples_of_the_page_run_as_they_are_printed(capsys: pytest.CaptureFixture[str]) -> None:
    start_hook, around, error_hook, its_test = (block.code for block in examples("hooks.md", __file__))
    names: dict[str, Any] = {"__name__": "page"}
    for code in (start_hook, around, error_hook, its_test):
        exec(code, names)
    assert capsys.readouterr().out == "customer None\n"
    assert run(names["fetch"], url="no address").reason == "error"
    assert "attempt 1 of job 0 failed: UnsupportedProtocol" in capsys.readouterr().out
