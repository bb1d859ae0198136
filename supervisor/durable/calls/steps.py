"""What a handler calls: steps, waits and keys. `Job` (model/job.py) describes them for users.

Each is written once, as a generator (`_step`, `_wait`, ...). It yields what has to be awaited or called: `on_loop` does
that for code on the event loop, `in_thread` for code in a thread.

Always true:

* What a call returns or raises was stored before. A value was also read back, so the first run gets the same as later
  ones.
* A handler sees no error that it would not see in memory, except InvalidStep and InDoubt. These end the job even if the
  handler catches them.

Elsewhere: when a call may go on (branches/conductor.py); transactions (transaction.py).
"""

from __future__ import annotations

import asyncio
import inspect
import threading
from collections.abc import Callable, Coroutine, Mapping, Sequence
from datetime import datetime
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any, Final, NoReturn, cast
from uuid import UUID, uuid5

from supervisor.adapters.operation import drive, drive_async
from supervisor.client.inheriting import with_inherited
from supervisor.durable.branches.conductor import Conductor
from supervisor.durable.branches.tree import STRANGER, Branch, Tree, here, running
from supervisor.durable.calls import gather, undo
from supervisor.durable.calls.missing_await import Unawaited
from supervisor.durable.calls.series import WorkerSeries, asking
from supervisor.durable.calls.step import Invocation, StepFunction
from supervisor.durable.calls.stream import StreamPart
from supervisor.durable.calls.transaction import WorkerStepTransaction
from supervisor.durable.inferred.items import digest_of_item
from supervisor.durable.inferred.watch import MessageTask
from supervisor.durable.journal.call import BRANCH_END, TIMER, Call, Procedure, label_of
from supervisor.durable.journal.origin import Origin, digest_of, digest_of_jobs, item_of
from supervisor.durable.sites import StepCalls
from supervisor.durable.values import stored_errors
from supervisor.durable.values.forms import ANYTHING, form_of
from supervisor.errors import InvalidJob, InvalidStep, MessageTimeout, SignalTimeout
from supervisor.model.backoff import Backoff, BackoffFunction
from supervisor.model.job_options import MAX_DELAY_S, Seconds, check_int, check_seconds
from supervisor.model.new_job import MAX_TRIES, NewJob
from supervisor.model.options import MAX_TIMEOUT_S
from supervisor.model.payload import check_key
from supervisor.model.return_values import Unstorable
from supervisor.model.steps import (
    MAX_SIGNALS,
    MAX_STEP_NAME_BYTES,
    Afresh,
    Signal,
    Waiting,
    forgotten_uses,
    inside_step,
    round_of,
    undone_by,
    undone_steps,
)
from supervisor.runtime.log import get_logger

if TYPE_CHECKING:
    from supervisor.model.ended import EndedStep
    from supervisor.worker.job_services import Offers
    from supervisor.worker.run import Run

_KEYS: Final = UUID("5f0d5a3e-6a55-4c0e-9a43-6d1d1f0a8b7e")
_LOOK_S: Final = 0.002
_BREATH: Final = 200
"""A run that only reads its steps lets other jobs use the event loop after so many."""


log = get_logger("worker")


class WorkerSteps:
    """The steps of one run."""

    def __init__(self, run: Run, tree: Tree, offers: Offers) -> None:
        self.run = run
        self.offers = offers
        self._tree = tree
        self.calls = run.calls = StepCalls()
        self.conductor = tree.conductor = Conductor(run, tree, offers.steps)
        self.unawaited = Unawaited(self.conductor)
        self.restarts_with: str | None = None
        """The payload with which the job is to start afresh."""
        self.skipped_block: str | None = None
        """The latest transaction whose block did not run, because an earlier run had committed it."""
        self.incurable: list[tuple[BaseException, str]] = []
        """Errors that each retry would raise again, and what a person can do about them."""
        self.in_background: list[tuple[Call, MessageTask]] = []
        """The messages that came to a task for which nothing waited."""
        self._names: set[str] = set()  # those that are checked
        self._formers: dict[str, list[str]] = {}
        self._first_users: dict[str, str] = {}  # for each name of a renamed step, the first step that has given it
        self._strangers: dict[Any, Branch] = {}

    # ---- what a handler calls

    def step(
        self,
        name: str,
        function: Callable[..., Any],
        args: tuple[Any, ...],
        find: Callable[..., Any] | None,
        attempts: int,
        backoff: Backoff | BackoffFunction | None,
        find_after: Seconds,
        timeout: Seconds | None,
    ) -> Any:
        """Run *function* once, or give what came of it in an earlier run."""
        if not callable(function):  # a coroutine, as of step("charge", charge(order))
            self.refuse(name, "give a function and its arguments: step(name, function, *args)")
        if type(attempts) is not int or attempts != 1:
            self._checked(name, check_int, "attempts", attempts, 1, MAX_TRIES)
        try:
            form = form_of(function)
        except Unstorable as error:
            self.refuse(name, str(error))
        limit_s = None if timeout is None else self._checked(name, check_seconds, "timeout", timeout, MAX_TIMEOUT_S)
        call = self.new_call(name, "step", args, function)
        call.announced = find is not None or (self.run.handler is not None and self.run.handler.when_dead is not None)
        if find is not None:
            call.find_after = self._checked(name, check_seconds, "find_after", find_after, MAX_DELAY_S, zero=True)
        tries = StepFunction(self, call, form, function, args, find, attempts, backoff, limit_s)
        return self._drive(call, tries.procedure())

    def renamed(self, name: str, formerly: str | Sequence[str]) -> None:
        """Let the steps *name* get what is stored under the names *formerly*."""
        self._checked(str(name)[:100], check_key, "its name", name, MAX_STEP_NAME_BYTES)
        formers = self._formers.setdefault(name, [])
        for former in formerly if isinstance(formerly, list | tuple) else [cast("str", formerly)]:
            self._checked(name, check_key, "formerly", former, MAX_STEP_NAME_BYTES)
            if former in (name, TIMER, BRANCH_END):
                self.refuse(name, f"{former!r} cannot be its former name: the step or the journal uses it")
            if former not in formers:
                formers.append(former)
        self._join_family(name)

    def _names_of(self, name: str) -> list[str]:
        """All names that the step *name* has had, the oldest first."""
        return [*self._formers.get(name, ()), name]

    def _join_family(self, name: str) -> None:
        """Let steps that once had one name take their turns together, as they did then."""
        names, renames = self._names_of(name), self._tree.renames or {}
        users = [self._first_users.setdefault(one, one if one in self._names else name) for one in names]
        family = users[0]
        counted_apart = name in self._names and renames.get(name, name) != family
        for one, user in zip(names, users, strict=True):
            if user != name and (counted_apart or self._names_of(user)[0] != names[0]):
                self.refuse(
                    name,
                    f"{one!r} is a name or a former name of step {user!r} too, so it is unknown whose stored step is "
                    "whose. Steps that share a name need the same oldest name, at each use: choose another name",
                )
        renames.update({one: family for one in names if one != family})
        self._tree.renames = renames

    def undo(self, finished: EndedStep, as_step: Callable[[str], Any]) -> Any:
        """Take back a step of the job that this one follows."""
        return undo.undo(self, finished, as_step)

    def transaction(self, name: str, timeout: Seconds | None = None) -> WorkerStepTransaction:
        """A transaction whose writes commit together with the step."""
        limit_s = None if timeout is None else self._checked(name, check_seconds, "timeout", timeout, MAX_TIMEOUT_S)
        return WorkerStepTransaction(self, self.new_call(name, "transaction"), limit_s)

    def sleep(self, name: str, duration: Seconds) -> Any:
        """Go on after *duration*."""
        for_s = self._checked(name, check_seconds, "duration", duration, MAX_DELAY_S, zero=True)
        call = self.new_call(name, "sleep")
        call.for_s = for_s
        return self._drive(call, self._wait(call))

    def sleep_until(self, name: str, when: datetime) -> Any:
        """Go on at *when*."""
        offset = getattr(when, "utcoffset", None)
        if offset is None or offset() is None:
            self.refuse(name, "the time must be a datetime with a time zone, such as datetime.now(UTC)")
        call = self.new_call(name, "sleep")
        call.until = when
        return self._drive(call, self._wait(call))

    def wait_for(self, signal: str, timeout: Seconds | None) -> Any:
        """Go on when *signal* was sent, and give its value."""
        [call] = self._signals([signal], timeout)
        return self._drive(call, self._wait(call))

    def wait_for_first(self, signals: Sequence[str], timeout: Seconds | None) -> Any:
        """Go on when one of *signals* was sent, and give its name and value."""
        names = [] if isinstance(signals, str | bytes) else list(signals)
        if not 0 < len(names) <= MAX_SIGNALS:
            self.refuse("wait_for_first", f"give a list of 1 to {MAX_SIGNALS} names of signals")
        calls = self._signals(names, timeout)
        return self._drive(calls[0], self._first(calls))

    def _signals(self, names: list[str], timeout: Seconds | None) -> list[Call]:
        for_s = None if timeout is None else self._checked(names[0], check_seconds, "timeout", timeout, MAX_DELAY_S)
        calls = [self.new_call(name, "signal") for name in names]
        for call in calls:
            call.signal, call.rivals = call.name, calls
        calls[0].for_s = for_s
        return calls

    def receive(self, topic: str, timeout: Seconds | None) -> Any:
        """Take the next message of *topic*, and give its value."""
        call = self.new_call(topic, "message")
        if timeout is not None:
            call.for_s = self._checked(topic, check_seconds, "timeout", timeout, MAX_DELAY_S, zero=True)
        return self._drive(call, self._receive(call))

    def gather(self, name: str, jobs: Sequence[NewJob]) -> Any:
        """Run *jobs* and give their results."""
        jobs = list(jobs)
        try:
            gather.check(self.run, name, jobs)
        except InvalidStep as error:
            self.refuse(name, error.reason)
        jobs = list(self._checked(name, with_inherited, jobs, self.run.job.headers))
        call = self.new_call(name, "jobs")
        call.digest = digest_of_jobs(self.run.job.id, [f"{job.kind} {job.payload_json}" for job in jobs])
        call.jobs = jobs
        return self._drive(call, self._gather(call))

    def restart(self, arguments: Mapping[str, object]) -> NoReturn:
        """End the handler. The job then forgets its steps, and starts afresh with *arguments*."""
        self._check_place("restart")
        assert self.run.handler is not None
        self.restarts_with = self._checked("restart", self.run.handler.from_payload, arguments).sealed().payload_json
        raise Afresh

    def stream(self, name: str) -> StreamPart:
        """What the present try of a step writes to the stream *name*."""
        call = inside_step.get()
        if not isinstance(call, Call) or call.kind != "step" or call.branch.tree is not self._tree:
            remedy = "call job.stream() in the function of a job.step, so that it is known what a later run repeats"
            self.refuse(f"stream {str(name)[:100]}", remedy)
        self._checked(call.label, check_key, "the name of a stream", name, MAX_STEP_NAME_BYTES)
        return self.conductor.notes.opened_streams().writer(call, name, self.refuse)

    def series(self, *, for_parent: bool) -> WorkerSeries:
        """Begin a series of the present branch; with *for_parent*, of the branch that has called the library."""
        return WorkerSeries(self, self._branch(), for_parent=for_parent)

    def key(self, name: str | None) -> str:
        """A key that names a step of this job for ever: the one that runs, or the next one of this name."""
        inside = inside_step.get()
        if isinstance(inside, Call) and name in (None, inside.name):
            return self.key_of(inside)
        if name is None:
            self.refuse("step_key", "outside of a step, give the name of the step that comes next")
        branch = inside.branch if isinstance(inside, Call) else self._branch()
        turn = branch.lineage.uses.get(self._tree.family_of(name), 0) + 1
        key = self._key(name, branch.lineage.name, turn)
        branch.keys = {**(branch.keys or {}), name: key}
        return key

    def key_of(self, call: Call) -> str:
        """The key of *call*, which has its stored step."""
        step = call.stored
        if step.origin is None:
            return self._key(call.name, "", step.number)
        origin = Origin.read(step.origin)
        for name in self._names_of(call.name) if self._undone else ():
            # A pool may hand out its items anew. A forgotten one takes its key along, and no other one gets that key.
            uses, item = forgotten_uses(self._undone, name), item_of(origin.digest)
            if item in uses and self.conductor.journal.is_first_for_item(call, item):
                turn, _, branch = uses[item].partition(" ")
                return self._key(call.name, branch, int(turn))
            if f"{origin.turn} {origin.branch}" in uses.values():
                return self._key(call.name, origin.branch, origin.turn, f"for {item} ")
        return self._key(call.name, origin.branch, origin.turn)

    def _key(self, name: str, branch: str, turn: int, apart: str = "") -> str:
        job = self.run.job
        round_ = round_of(job.headers)
        where = f"round {round_}{branch} " if round_ or branch else ""
        names = self._names_of(name)  # a call that was lost may have used the key of the oldest one
        undone = [undone_by(self._undone, one, branch, turn) for one in names]
        if follow_ups := [str(one) for one in undone if one is not None]:
            where += f"undone by {' '.join(follow_ups)} "
        return str(uuid5(_KEYS, f"{where}{apart}{job.id} {job.created_at:.6f} {names[0]} {turn}"))

    @cached_property
    def _undone(self) -> dict[str, Any]:
        return undone_steps(self.run.job.headers)

    # ---- the end of the job in a transaction of the handler

    async def others_ended(self) -> None:
        """Return when no other branch has a step that runs, or is about to."""
        while self._others_go_on() and self.conductor.halted is None:  # noqa: ASYNC110 - they may be in threads
            await asyncio.sleep(_LOOK_S)

    def wait_for_others(self) -> None:
        """Do what `others_ended` does, in a thread."""
        if not self._tree.alone and not self._on_loop():
            self.conductor.finish(self.others_ended())

    def _others_go_on(self) -> bool:
        conductor = self.conductor
        if conductor.running or conductor.pending.fresh:
            return True
        pending = conductor.pending
        coming = any(call.is_action for call in (*pending.asked, *pending.loose, *pending.ready, *pending.ended))
        return coming and not (conductor.loaded and conductor.journal.wanted)

    def check_end(self) -> None:
        """Raise unless the job may end now."""
        conductor = self.conductor
        if conductor.halted is not None and self.run.stop_reason is None:
            raise asyncio.CancelledError if self._on_loop() and not self._tree.alone else Waiting
        if (missing := self.unawaited.error(at_the_end=True)) is not None:
            self.refuse(missing.step, missing.reason)
        if not conductor.loaded:
            return
        # A wait in the background ends with the job. One that the handler waits for does not.
        awaited = [call for call in conductor.waits.open if call.receiver is not None and call.receiver.is_awaited]
        other = next(iter([*conductor.running, *conductor.waits.paused, *awaited]), None)
        if other is not None and other is not inside_step.get():
            self.refuse(other.label, "it has not ended, and job.transaction() would end the job: wait for it first")
        wanted = conductor.journal.first_left_out()
        if wanted is not None and conductor.journal.must_repeat:
            self.refuse(label_of(wanted), "an earlier run began it, and this run comes to job.transaction() without it")

    # ---- the procedures

    def _wait(self, call: Call) -> Procedure:
        yield from self.ask(call)
        return self._outcome(call)

    def _receive(self, call: Call) -> Procedure:
        value = yield from self._wait(call)
        if (receiver := call.receiver) and isinstance(receiver.task, MessageTask) and not receiver.is_awaited:
            self.in_background.append((call, receiver.task))
        return value

    def _first(self, calls: list[Call]) -> Procedure:
        for call in calls:
            call.receiver = calls[0].receiver
        first = yield self.conductor.ask(*calls)
        return Signal(first.name, self._outcome(first))

    def _outcome(self, call: Call) -> Any:
        if call.stored.state == "failed":
            names = " or ".join(one.name for one in call.rivals)
            call.error = MessageTimeout(call.name) if call.kind == "message" else SignalTimeout(names)
            raise call.error
        return ANYTHING.decode(call.stored.value or "null")

    def _gather(self, call: Call) -> Procedure:
        yield from self.ask(call)
        step, run = call.stored, self.run
        try:
            text = yield gather.whole(self.offers.steps, run, step.name, step.number, step.value or "")
        except Exception as error:
            yield self.conductor.stop_at(call, error)
        try:
            return gather.value(run, call.label, step.state, text, self.offers.handlers)
        except InvalidStep as error:
            yield self.conductor.stop_at(call, error)
        except Exception as error:
            call.error = error
            raise

    def ask(self, call: Call) -> Procedure:
        """Return when *call* is delivered, or when its function may run."""
        if not self.conductor.at_once(call):
            yield self.conductor.ask(call)
        elif call.delivered and call.lineage.calls % _BREATH == 0 and self._on_loop():
            yield asyncio.sleep(0)

    def error_of(self, call: Call) -> BaseException:
        """What the failed *call* raises: the error itself in the run in which it happened, later one like it."""
        if call.error is None:
            step, refuse = call.stored, partial(self.refuse, call.label)
            if step.value is None:
                call.error = stored_errors.from_text(step.last_error or "", refuse)
            else:
                call.error = stored_errors.decode(step.value, refuse)
        return call.error

    # ---- calls

    def new_call(self, name: str, kind: str, args: tuple[Any, ...] = (), function: Any = None) -> Call:
        """Check and count a call of the present branch."""
        if type(name) is not str or name not in self._names:
            self._checked(str(name)[:100], check_key, "its name", name, MAX_STEP_NAME_BYTES)
            if name in (TIMER, BRANCH_END):
                self.refuse(name, "the journal uses this name itself: choose another one")
            if self._tree.renames and name in self._tree.renames:
                self._join_family(name)
            self._names.add(name)
        self._check_place(name)
        if self.unawaited.thrown_away is not None and (missing := self.unawaited.error()) is not None:
            self.refuse(missing.step, missing.reason)
        caller, series = self._branch(), asking.get()
        branch = caller if series is None else series.branch
        branch.becomes_durable()
        key = branch.keys.pop(name, None) if branch.keys else None
        call = Call(branch, name, kind)
        if series is not None:
            series.adopt(call, caller)
        if args or function is not None:
            call.digest, call.key = digest_of(self.run.job.id, args, function, key), key
        elif series is None and kind != "jobs":
            call.digest = digest_of_item(self.run.job.id, self._tree.package)
        return call

    def _check_place(self, name: str) -> None:
        outer = inside_step.get()
        if isinstance(outer, Call) and outer.branch.tree is self._tree:
            self.refuse(name, f"it is inside of step {outer.name!r}, but a step cannot contain others")
        if self._tree.over and self._branch() is not self._tree.root:
            log.error(
                "step.too_late",
                step=name,
                reason="a task or a thread asked for it after its handler had ended",
                did="did not run it",
                remedy="let the handler wait for the tasks and threads that it starts",
            )
            raise asyncio.CancelledError if asyncio._get_running_loop() else Waiting

    def _branch(self) -> Branch:
        """The branch that the caller is in."""
        tree = self._tree
        key = (threading.get_ident() == tree.loop_thread and asyncio.current_task(tree.loop)) or here()
        branch = running.get(key) or running.get(threading.get_ident())
        if branch is not None and branch.tree is tree:
            return branch
        if tree.root_key in (None, key):  # middleware, before or after the handler
            return tree.root
        if key not in self._strangers:  # it was not started in a way that inferred/watch.py notices
            self._strangers[key] = stranger = tree.spawn(tree.root, STRANGER, own=True)
            stranger.is_stranger = True
            del tree.others[stranger]
        return self._strangers[key]

    def refuse(self, name: str, reason: str) -> NoReturn:
        """Halt the run, and raise InvalidStep."""
        error = InvalidStep(self.run.job.kind, name, reason)
        self.conductor.halt(error)
        raise error

    def _checked(self, name: str, check: Callable[..., Any], *args: Any, **options: Any) -> Any:
        try:
            return check(*args, **options)
        except InvalidJob as error:
            reason = f"{error.field} {error.reason}"
        self.refuse(name, reason)

    # ---- on the event loop, or in a thread

    def _on_loop(self) -> bool:
        """Whether the caller runs on the event loop of the conductor, which it must not block."""
        if threading.get_ident() == self._tree.loop_thread:
            return True
        loop = asyncio._get_running_loop()
        return loop is not None and (loop is self._tree.loop or loop is self.offers.steps.loop or self._awaits_early())

    def _awaits_early(self) -> bool:
        """Whether the caller is middleware before an async handler."""
        return self._tree.root_key is None and self.run.handler is not None and self.run.handler.is_async

    def _drive(self, call: Call, procedure: Procedure) -> Any:
        if not self._on_loop():
            return self.in_thread(call, procedure)
        coroutine = self.on_loop(call, procedure)
        self.unawaited.add(call, coroutine)
        return coroutine

    def on_loop(self, call: Call, procedure: Procedure) -> Coroutine[Any, Any, Any]:
        """Carry out *procedure* in the current task."""
        coroutine: Any = drive_async(self._received(call, procedure), _awaitable)
        coroutine.__name__, coroutine.__qualname__ = "step", call.name  # for the names of branches, and for warnings
        return coroutine  # type: ignore[no-any-return]

    def in_thread(self, call: Call, procedure: Procedure) -> Any:
        """Carry out *procedure* in the current thread."""
        if self._on_loop():
            self.refuse(call.name, "this would block the event loop: in an async handler, write `async with`")
        if asyncio._get_running_loop() is not None and self._is_wrapped_async():
            self.refuse(
                call.name, "the handler runs in an event loop of its own: let its decorator return the coroutine"
            )
        return drive(self._received(call, procedure), self._take)

    def _is_wrapped_async(self) -> bool:
        return self.run.handler is not None and inspect.iscoroutinefunction(inspect.unwrap(self.run.handler.fn))

    def _received(self, call: Call, procedure: Procedure) -> Procedure:
        """Carry out *procedure* for the branch that awaits *call*."""
        self.unawaited.begun(call)
        receiver = call.receiver = self._branch()
        receiver.becomes_durable()
        if receiver.is_stranger:
            self._tree.others[receiver] = None
        try:
            return (yield from procedure)
        finally:
            if call not in self.conductor.running:  # else the block of a transaction runs now
                receiver.call = None
                if receiver.is_stranger:
                    self._tree.others.pop(receiver, None)

    def _take(self, what: Any) -> Any:
        return what.in_thread() if type(what) is Invocation else self.conductor.finish(what)


def _awaitable(what: Any) -> Any:
    return what.on_loop() if type(what) is Invocation else what
