"""The steps of one run: what a durable handler has done, so that a later run goes on from there.

    job.step(...) --stored already?--> its value
                  '--no--> call the function --> store the value --> its value
    job.sleep, wait_for, gather --not over yet--> the run ends with "waiting", and its slot is free

Each of these methods is written once, as a generator (`_step`, `_wait`, ...). It yields what has to be awaited or
called: `on_loop` does that for an `async def` handler, `in_thread` for a plain one.

Always true:

* A step whose value is stored never runs again, in any run of the job.
* What `step` returns was stored before, and was read back. So the first run gets the same as later runs.
* A run that waits ends only when none of its steps runs any more. Otherwise such a step would not be stored.
* Once a run has begun to end this way, it begins no further step, whatever its handler catches.

Elsewhere: steps that are transactions (step_transaction.py); the statements (step_store.py); for users, `Job`
(model/job.py) and docs/durable.md.
"""

from __future__ import annotations

import asyncio
import inspect
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine, Generator, Mapping, Sequence
from datetime import datetime
from functools import lru_cache, partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol, TypeAlias, TypeVar
from uuid import UUID, uuid5

from supervisor.adapters.operation import drive, drive_async
from supervisor.db.queries.steps import StoredStep, Wait, WaitAnswer
from supervisor.errors import InvalidJob, InvalidStep, SignalTimeout
from supervisor.model.backoff import Backoff, BackoffFunction, evaluate
from supervisor.model.handler import Handler
from supervisor.model.job_options import MAX_DELAY_S, Seconds, check_int, check_seconds
from supervisor.model.new_job import MAX_TRIES, NewJob
from supervisor.model.outcome import Outcome, is_failure
from supervisor.model.payload import check_key
from supervisor.model.return_values import Returned, Unstorable
from supervisor.model.steps import (
    MAX_STEP_BYTES,
    MAX_STEP_NAME_BYTES,
    Found,
    Waiting,
    inside_step,
)
from supervisor.runtime.log import get_logger
from supervisor.worker.durable import children
from supervisor.worker.step_calls import StepCalls
from supervisor.worker.step_transaction import WorkerStepTransaction

if TYPE_CHECKING:
    from supervisor.worker.run import Run
    from supervisor.worker.tracing import Traces
    from supervisor.worker.transactions import Transactions

_KEYS: Final = UUID("5f0d5a3e-6a55-4c0e-9a43-6d1d1f0a8b7e")
_IN_PLACE_S: Final = 5.0
"""A failed step is tried again in place after a wait of at most this. Before a longer wait the job leaves its slot."""
_LOOK_S: Final = 0.005

T = TypeVar("T")

log = get_logger("worker")


class Store(children.Children, Protocol):
    """Where the steps of runs are stored: StepStore in a worker, those of testing/job_services.py in a test."""

    async def store(self, run: Run, step: StoredStep, error: str | None = None, ran_s: float = 0.0) -> None:
        """Store *step*, and return when it is stored."""
        ...

    async def load(self, run: Run) -> list[StoredStep]:
        """The steps that the job has begun."""
        ...

    async def wait(self, run: Run, wait: Wait) -> WaitAnswer:
        """Let *run* wait, or learn that its wait is over."""
        ...

    def finish(self, work: Awaitable[T]) -> T:
        """Await *work* for a plain handler, whose thread runs no event loop."""
        ...


class _Ask(NamedTuple):
    """Await something on the event loop."""

    work: Callable[[], Awaitable[Any]]


class _Call(NamedTuple):
    """Call the user's function for a step: *what* is "step", or "find" to learn whether it has happened."""

    what: str
    name: str
    number: int
    fn: Callable[..., Any]
    args: tuple[Any, ...]


_Procedure: TypeAlias = Generator[_Ask | _Call, Any, Any]


class WorkerSteps:
    """The steps of one run.

    Args:
        store: Where they are stored.
        transactions: For steps that are transactions.
        handlers: The worker's handlers by kind. They say how the results of gathered jobs are read.
        traces: For the spans of steps.
    """

    def __init__(
        self,
        run: Run,
        store: Store,
        transactions: Transactions,
        handlers: Mapping[str, Handler[...]],
        traces: Traces,
    ) -> None:
        self._run = run
        self.calls = run.calls = StepCalls()
        self._store = store
        self._transactions = transactions
        self._handlers = handlers
        self.traces = traces
        # The first claim of a job has the token 1. Then there is nothing to read.
        self._known: dict[tuple[str, int], StoredStep] | None = {} if run.job.token == 1 else None
        self._loading = asyncio.Lock()
        self._counts: Counter[str] = Counter()
        self._running: Counter[str] = Counter()
        self._last_place = 0

    # ---- what a handler calls; model/job.py describes it

    def step(
        self,
        name: str,
        function: Callable[..., Any],
        args: tuple[Any, ...],
        find: Callable[..., Any] | None,
        attempts: int,
        backoff: Backoff | BackoffFunction | None,
    ) -> Any:
        """Run *function* once, or return what it has returned in an earlier run."""
        if not callable(function):  # a coroutine, as of step("charge", charge(order))
            raise self.invalid(name, "give a function and its arguments: step(name, function, *args)")
        self._checked(name, check_int, "attempts", attempts, 1, MAX_TRIES)
        return self._drive(self._step(name, self.next_number(name), function, args, find, attempts, backoff))

    def transaction(self, name: str) -> WorkerStepTransaction:
        """A transaction whose writes commit together with the step."""
        return WorkerStepTransaction(self._run, self._transactions, self, name)

    def sleep(self, name: str, duration: Seconds) -> Any:
        """Go on after *duration*."""
        for_s = self._checked(name, check_seconds, "duration", duration, MAX_DELAY_S, zero=True)
        return self._drive(self._wait(Wait(name, self.next_number(name), 0, "sleep", for_s=for_s)))

    def sleep_until(self, name: str, when: datetime) -> Any:
        """Go on at *when*."""
        offset = getattr(when, "utcoffset", None)
        if offset is None or offset() is None:
            raise self.invalid(name, "the time must be a datetime with a time zone, such as datetime.now(UTC)")
        return self._drive(self._wait(Wait(name, self.next_number(name), 0, "sleep", until=when)))

    def wait_for(self, signal: str, timeout: Seconds | None) -> Any:
        """Go on when *signal* was sent, and return its value."""
        for_s: float | None = None
        if timeout is not None:
            for_s = self._checked(signal, check_seconds, "timeout", timeout, MAX_DELAY_S)
        return self._drive(self._wait(Wait(signal, self.next_number(signal), 0, "signal", for_s=for_s, signal=signal)))

    def gather(self, name: str, jobs: Sequence[NewJob]) -> Any:
        """Run *jobs* and return their results."""
        jobs = list(jobs)
        children.check(self._run, name, jobs)
        return self._drive(self._gather(name, self.next_number(name), jobs))

    def key(self, name: str) -> str:
        """A key that names this step of this job for ever."""
        number = self._counts[name] + (0 if self._running[name] else 1)
        job = self._run.job
        return str(uuid5(_KEYS, f"{job.id} {job.created_at:.6f} {name} {number}"))

    # ---- the operations

    def _step(
        self,
        name: str,
        number: int,
        function: Callable[..., Any],
        args: tuple[Any, ...],
        find: Callable[..., Any] | None,
        attempts: int,
        backoff: Backoff | BackoffFunction | None,
    ) -> _Procedure:
        try:
            form = _form(function)
        except Unstorable as error:
            raise self.invalid(name, str(error)) from error
        stored = yield from self.begin(name, number, "step")
        if stored is not None and stored.state == "done":
            return self._decoded(name, form, stored.value)
        step = stored or StoredStep(name, number, self.place(), "step", "begun", None, 0)
        in_doubt = stored is not None
        self._running[name] += 1
        try:
            while True:
                began = time.monotonic()
                try:
                    if find is not None and in_doubt:
                        with self.calls.of(name, function):
                            found = yield _Call("find", name, number, find, args)
                        if found is not None:
                            value = found.value if isinstance(found, Found) else found
                            break
                    elif find is not None:
                        yield self._stored(step)  # from now on, a run that ends here leaves the step in doubt
                    in_doubt = True
                    with self.calls.of(name, function):
                        value = yield _Call("step", name, number, function, args)
                    break
                except Exception as error:
                    if not is_failure(error):
                        raise
                    step = step._replace(failures=step.failures + 1)
                    yield self._stored(step, Outcome.failed(error).error, time.monotonic() - began)
                    tried = step.failures % attempts
                    if not tried:
                        raise
                    yield from self._pause(_wait_s(backoff, tried))
            try:
                text = form.encode(value, field="its value", max_bytes=MAX_STEP_BYTES)
            except Unstorable as error:
                raise self.invalid(name, f"the function ran, but what it returned cannot be stored: {error}") from error
            step = step._replace(state="done", value=text)
            yield self._stored(step, None, time.monotonic() - began)
        finally:
            self._running[name] -= 1
        return self._decoded(name, form, text)

    def _pause(self, seconds: float) -> _Procedure:
        """Wait before the next try of a step: outside of the worker if it takes long and no other step runs."""
        if seconds > _IN_PLACE_S and self._running.total() == 1:
            self._run.leaves = Outcome("snoozed", None, seconds)
            raise Waiting
        yield _Ask(partial(asyncio.sleep, seconds))

    def _wait(self, wait: Wait) -> _Procedure:
        """Wait for a time or a signal, and return the value of the signal."""
        stored = yield from self.begin(wait.name, wait.number, wait.kind)
        if stored is None or stored.state not in ("done", "failed"):
            wait = wait._replace(place=self.place() if stored is None else stored.place)
            answer = yield _Ask(partial(self._store.wait, self._run, wait))
            if answer.state == "waiting":
                yield from self._leave()
            stored = StoredStep(wait.name, wait.number, wait.place, wait.kind, answer.state, answer.value, 0)
            self.remember(stored)
        if stored.state == "failed":
            raise SignalTimeout(wait.name)
        return self.plain(stored.value)

    def _gather(self, name: str, number: int, jobs: list[NewJob]) -> _Procedure:
        stored = yield from self.begin(name, number, "jobs")
        run, store = self._run, self._store
        if stored is None:
            stored = StoredStep(name, number, self.place(), "jobs", "begun", None, 0)
            yield self._stored(stored)
        if stored.state not in ("done", "failed"):
            yield _Ask(partial(store.gather, run, name, number, jobs))
            wait = Wait(name, number, stored.place, "jobs")
            if jobs and (yield _Ask(partial(store.wait, run, wait))).state == "waiting":
                yield from self._leave()
            state, text = children.outcome(run, name, jobs, (yield _Ask(partial(store.gathered, run, name, number))))
            stored = stored._replace(state=state, value=text)
            yield self._stored(stored)
        text = yield _Ask(partial(children.whole, store, run, name, number, stored.value or "null"))
        return children.value(run, name, stored.state, text, self._handlers)

    def _leave(self) -> _Procedure:
        """End this run, which waits, once no step of it runs."""
        self._run.leaves = Outcome("waiting")
        if self._running.total():
            # What runs beside this wait may have more to do after its step: look again at once.
            self._run.leaves = Outcome("snoozed", None, 0.0)
            yield _Ask(self.others_ended)
        raise Waiting

    async def others_ended(self) -> None:
        """Return when no step of this run runs any more."""
        while self._running.total():  # noqa: ASYNC110 - they may be in threads, so there is no event to wait for
            await asyncio.sleep(_LOOK_S)

    # ---- what the operations share, also with step_transaction.py

    def next_number(self, name: str) -> int:
        """Count the uses of *name* in this run. In a loop, each one is a step of its own."""
        self._checked(str(name)[:100], check_key, "its name", name, MAX_STEP_NAME_BYTES)
        self._counts[name] += 1
        return self._counts[name]

    def begin(self, name: str, number: int, kind: str) -> _Procedure:
        """Return the stored step, or None if the job has not begun it."""
        if self._run.leaves is not None:
            raise Waiting
        if (outer := inside_step.get()) is not None:
            raise self.invalid(name, f"it is inside of step {outer!r}, but a step cannot contain others")
        if self._known is None:
            yield _Ask(self._load)
        stored = (self._known or {}).get((name, number))
        if stored is not None and stored.kind != kind:
            raise self.invalid(
                name,
                f"it is stored as another sort of step ({stored.kind}, now {kind}): rename the new one, "
                + self._from(name),
            )
        return stored

    async def _load(self) -> None:
        async with self._loading:
            if self._known is None:
                found = await self._store.load(self._run)
                self.calls.replayed = bool(found)
                self._last_place = max([self._last_place, *(step.place for step in found)])
                self._known = {(step.name, step.number): step for step in found}

    def place(self) -> int:
        """The next place in the order of the job's steps."""
        self._last_place += 1
        return self._last_place

    def remember(self, step: StoredStep) -> None:
        """Note what is stored now."""
        if self._known is not None:
            self._known[(step.name, step.number)] = step

    def _stored(self, step: StoredStep, error: str | None = None, ran_s: float = 0.0) -> _Ask:
        self.remember(step)
        return _Ask(partial(self._store.store, self._run, step, error, ran_s))

    def enter(self, name: str) -> None:
        """The handler's code for the step *name* begins."""
        self._running[name] += 1
        inside_step.set(name)

    def exit(self, name: str) -> None:
        """The handler's code for the step *name* has ended."""
        self._running[name] -= 1
        inside_step.set(None)

    def _decoded(self, name: str, form: Returned, text: str | None) -> Any:
        try:
            return form.decode(text or "null")
        except Unstorable as error:
            raise self.invalid(name, f"{error}. Change the type back, {self._from(name)}") from error

    def _from(self, name: str) -> str:
        return f"or let the job begin again here: supervisor jobs retry {self._run.job.id} --from {name!r}"

    @staticmethod
    def plain(text: str | None) -> Any:
        """Read a value that is kept as plain JSON."""
        return _ANYTHING.decode(text or "null")

    @staticmethod
    def plain_text(value: object, max_bytes: int) -> str:
        """Write a value that is kept as plain JSON. Raises Unstorable."""
        return _ANYTHING.encode(value, field="its value", max_bytes=max_bytes)

    def invalid(self, name: str, reason: str) -> InvalidStep:
        """The error for a step of this job."""
        return InvalidStep(self._run.job.kind, name, reason)

    def _checked(self, name: str, check: Callable[..., Any], *args: Any, **options: Any) -> Any:
        try:
            return check(*args, **options)
        except InvalidJob as error:
            raise self.invalid(name, f"{error.field} {error.reason}") from None

    # ---- on the event loop, or in a handler's thread

    def _drive(self, procedure: _Procedure) -> Any:
        is_async = self._run.handler is not None and self._run.handler.is_async
        return self.on_loop(procedure) if is_async else self.in_thread(procedure)

    def on_loop(self, procedure: _Procedure) -> Coroutine[Any, Any, Any]:
        """Carry out *procedure* in the current task."""
        return drive_async(procedure, self._take_async)

    def in_thread(self, procedure: _Procedure) -> Any:
        """Carry out *procedure* in the current thread, which is not that of the event loop."""
        return drive(procedure, self._take)

    def _take(self, step: _Ask | _Call) -> Any:
        if isinstance(step, _Ask):
            return self._store.finish(step.work())
        outer = inside_step.set(step.name)
        try:
            with self.traces.step(step.what, step.name, step.number):
                value = step.fn(*step.args)
                return self._store.finish(value) if inspect.isawaitable(value) else value
        finally:
            inside_step.reset(outer)

    async def _take_async(self, step: _Ask | _Call) -> Any:
        if isinstance(step, _Ask):
            return await step.work()
        outer = inside_step.set(step.name)
        try:
            with self.traces.step(step.what, step.name, step.number):
                if inspect.iscoroutinefunction(step.fn):
                    return await step.fn(*step.args)
                value = await asyncio.to_thread(step.fn, *step.args)
                return await value if inspect.isawaitable(value) else value
        finally:
            inside_step.reset(outer)


def _wait_s(backoff: Backoff | BackoffFunction | None, failures: int) -> float:
    """The wait after so many failures of a step."""
    if backoff is not None and not isinstance(backoff, Backoff):
        seconds, problem = evaluate(backoff, failures)
        if seconds is not None:
            return seconds
        log.warning("backoff.refused", reason=problem, did="uses the usual wait")
        backoff = None
    return (backoff or Backoff()).varied(failures)


@lru_cache(1024)
def _cached_form(function: Callable[..., Any]) -> Returned:
    return Returned(function)


def _form(function: Callable[..., Any]) -> Returned:
    """How the values of *function* are written. Without a return annotation it needs no form of its own."""
    if "return" not in getattr(function, "__annotations__", {"return": None}):
        return _ANYTHING
    try:
        return _cached_form(function)
    except TypeError:  # an object that cannot be hashed
        return Returned(function)


def _anything() -> Any: ...


_ANYTHING: Final = Returned(_anything)
