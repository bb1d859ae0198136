"""What a handler can learn about the run it is in.

A parameter annotated `Job` receives it. It is never part of the payload:

    @handler("report.build")
    def build(report_id: int, job: Job) -> None:
        for page in pages(report_id):
            job.raise_if_cancelled()
            ...

The worker makes one Job per run and gives it its services. A Job without services, as in a unit test that calls a
handler, is never cancelled and has no transaction.

Elsewhere: the services (run_services.py); how the end of a run is judged (outcome.py).
"""

from __future__ import annotations

import math
from asyncio import CancelledError
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import TYPE_CHECKING, Any, Final, NoReturn, TypeVar, TypeVarTuple, Unpack, overload

from supervisor.model.run_services import JobTransaction, RunServices, Steps, StepTransaction
from supervisor.model.steps import FIND_AFTER_S
from supervisor.model.streams import MAIN, StreamWriter

if TYPE_CHECKING:
    from collections.abc import Awaitable, Coroutine, Iterable, Sequence
    from uuid import UUID

    from supervisor.model.backoff import Backoff, BackoffFunction
    from supervisor.model.branches import JobBranch, TimeLimit
    from supervisor.model.ended import EndedStep
    from supervisor.model.items import Item
    from supervisor.model.job_options import Seconds
    from supervisor.model.job_views import StepOptions, Timed
    from supervisor.model.new_job import NewJob

T = TypeVar("T")
Ts = TypeVarTuple("Ts")

MAX_NOTE_CHARS: Final = 200
_AS_BEFORE: Final[Any] = ...
_ROUNDING: Final = 1e-6


@dataclass(slots=True, kw_only=True, eq=False)
class Job:
    """The job a handler runs for.

    Attributes:
        id: The job's id.
        kind: The name it was enqueued with. It may be an alias of the handler's kind.
        queue: Where it was queued.
        attempt: Which attempt this is; 1 is the first.
        max_attempts: After this many failures it is dead.
        crashes: How often its process has died so far.
        created_at: When it was enqueued, by the database's clock.
        run_at: When it was due, by the database's clock.
        headers: What the producer put beside the payload.
        deadline: When its timeout passes, as a value of time.monotonic(); None without a timeout.
        token: The fencing token of this run. It grows with each run.
    """

    id: int
    kind: str
    queue: str = "default"
    attempt: int = 1
    max_attempts: int = 20
    crashes: int = 0
    created_at: datetime | None = None
    run_at: datetime | None = None
    headers: Mapping[str, Any] = field(default_factory=dict, repr=False)
    deadline: float | None = None
    token: int = 0
    services: RunServices | None = field(default=None, repr=False)
    _reported: tuple[float, str | None] = field(default=(0.0, None), init=False, repr=False)

    @property
    def cancelled(self) -> bool:
        """Whether this run must stop. A plain `def` handler checks this from time to time."""
        return self.services is not None and self.services.cancelled()

    @property
    def rehearsal(self) -> bool:
        """Whether this run only shows what a retry would do. What it writes in `job.transaction()` is rolled back.

        A handler with `rehearse=True` checks this before it does something outside of the database.
        """
        return self.services is not None and self.services.rehearsal

    def raise_if_cancelled(self) -> None:
        """Leave the handler if this run must stop.

        Raises:
            asyncio.CancelledError: a BaseException, so that `except Exception` in a handler lets it pass.
        """
        if self.cancelled:
            raise CancelledError(f"job {self.id} must stop")

    def transaction(self) -> JobTransaction:
        """Finish the job in one transaction with the handler's own writes: their effect happens exactly once.

        ``async with job.transaction() as conn`` in an async handler, ``with`` in a plain one. A workflow may use it
        only inside a step.

        Only the end of the block ends the transaction. A commit or a rollback in it, also as SQL, raises
        `psycopg.ProgrammingError`, and so does a use of the connection afterwards. After `SET LOCAL ROLE`, reset the
        role before the block ends: its last statement needs the worker's rights, and READ COMMITTED.

        Each block gets the connection as it was opened, also behind a pooler: settings, temporary tables, cursors,
        advisory locks, prepared statements and LISTEN end with the block. Without a
        pooler, `statement_timeout` and `lock_timeout` are 0, because the job's `timeout` limits the block. A custom
        setting that all blocks need, such as `app.tenant`, belongs in the `options` of the address. Behind a pooler,
        use `SET LOCAL` for a custom setting whose name is computed in SQL: nothing else can end it.

        **In the function of a step, nothing ends the job.** The writes commit together with that step when its function
        returns, and are rolled back if it raises. Further blocks are savepoints. The same holds for `job_session` and
        `job_atomic`. A block in another thread than the function commits at its own end. If the function then does not
        return, it is not called again: the job stops until `supervisor jobs answer` gives the value.

        Raises:
            LeaseLost: at the end of the block, if this run no longer holds the job; everything is rolled back.
        """
        if self.services is None:
            raise RuntimeError(f"job {self.id} runs outside a worker: there is no transaction to finish it in")
        return self.services.transaction()

    def progress(self, share: float = _AS_BEFORE, note: str | None = None) -> None:
        """Report how far this run has come: *share* of it, from 0 to 1, with a *note* for people.

        This costs next to nothing and never waits. It may be called as often as you like, from threads too, because
        only the latest report is stored, at most once a second. It is shown while the job runs (`supervisor jobs show`,
        the dashboard, the view `jobs`). A note is cut at 200 characters.

        Each call renews the `progress_timeout`, also with the same *share* as before. Without a *share*, the last one
        stays, or 0.

        Raises:
            ValueError: *share* is not a number from 0 to 1.
        """
        if share is _AS_BEFORE:
            share, note = self._reported[0], self._reported[1] if note is None else note
        if isinstance(share, bool) or not isinstance(share, int | float):
            raise ValueError(f"progress must be a number from 0 to 1, not {type(share).__name__}")
        if not math.isfinite(share) or not -_ROUNDING <= share <= 1 + _ROUNDING:
            raise ValueError(f"progress must be a number from 0 to 1, not {share!r}")
        if note is not None:
            note = str(note).replace("\0", "").encode("utf-8", "replace").decode()
            note = note if len(note) <= MAX_NOTE_CHARS else note[: MAX_NOTE_CHARS - 3] + "..."
        self._reported = share, note
        if self.services is not None:
            self.services.progress(min(1.0, max(0.0, float(share))), note)

    def set_result(self, value: object) -> None:
        """Make *value* the result of this run, for a handler that finishes in `job.transaction()`.

        That transaction ends before the handler returns, so a returned value would come too late. In any other handler,
        *value* is the result if the handler returns None. Call this before the transaction ends. The last call counts.

        A value that comes too late is logged as `result.too_late`. Only for a gathered job is it stored afterwards; if
        the process dies in between, the gather fails.

        Raises:
            InvalidResult: the handler has no `result_for`, or the value cannot be stored.
        """
        if self.services is not None:
            self.services.set_result(value)

    def spent(self, cost: int) -> None:
        """Report how much of the rate of its `rate_key` this run has really used: tokens, bytes or credits.

        The job's `rate_cost` was an estimate. When the run ends, the difference lets the next jobs of the key start
        later or sooner. Give the cost of the whole run; the last call counts. With `job.transaction()`, call this
        before the transaction ends. Jobs without a `rate_key` ignore it.

        It counts even if the run fails. If the worker dies, the `rate_cost` counts. A key never waits longer than ten
        periods for what earlier runs have cost.

        Raises:
            ValueError: *cost* is not a whole number of 0 or more.
        """
        if isinstance(cost, bool) or not isinstance(cost, int):
            raise ValueError(f"spent must be a whole number, not {type(cost).__name__}")
        if not 0 <= cost < 2**63:
            raise ValueError(f"spent must be 0 or more, and below 2**63, not {cost}")
        if self.services is not None:
            self.services.spent(cost)

    # ---- steps: what the job has done is stored, and a later run goes on from there (docs/durable.md)

    @overload
    def step(
        self, name: str, function: Callable[[*Ts], Coroutine[Any, Any, T]], *args: *Ts, **options: Unpack[StepOptions]
    ) -> Awaitable[T]: ...
    @overload
    def step(self, name: str, function: Callable[[*Ts], Any], *args: *Ts, **options: Unpack[StepOptions]) -> Any: ...
    def step(
        self,
        name: str,
        function: Callable[..., Any],
        *args: object,
        find: Callable[..., Any] | None = None,
        attempts: int = 1,
        backoff: Backoff | BackoffFunction | None = None,
        find_after: Seconds = FIND_AFTER_S,
        item: Item | None = None,
        timeout: Seconds | None = None,
        formerly: str | Sequence[str] = (),
    ) -> Any:
        """Call *function* with *args* once in the life of the job, and return what it returns.

        What comes of it is stored before this returns. A later run of the job gets the same value, or the same error if
        the handler has caught that, and does not call the function. In an `async def` handler, await the answer; the
        function may be async or plain.

        A value that would be read back as another one stops the job: a subclass of the annotated model, a `SecretStr`,
        or a field that is excluded. All fields of a model count as set. Where the annotation says `Any`, you get plain
        JSON; a workflow stops if that is not what the function returned. Of the arguments, only a digest is stored.
        For keyword arguments, pass `functools.partial(function, key=value)`.

        A stored error keeps its class, message, arguments, attributes and causes. Of an HTTP response it keeps the
        status, the headers, and the body if that was read. Nothing is pickled.

        No step begins in a run that has timed out, was cancelled or has lost its lease, whatever the handler catches. A
        run ends only when none of its steps runs any more. If a step's thread outlasts the job's `timeout`, its worker
        is killed.

        In a strict handler, a step without *item* must get the same arguments in each run. In other handlers:

        If only one branch uses *name*, the arguments may differ between runs. If several do, give *item*. Without it
        their arguments tell their steps apart, and the job stops if it cannot match them.

        A handler that has had no step when it returns waits only for the branches whose code shows one. If another
        branch asks for a step later, it is cancelled, and the log says `step.too_late`.

        Args:
            name: Names the step. If it is used again, in a loop or by another branch, each use is a step of its own.
            function: Its return annotation says how the value is stored and read back, as for results.
            item: What the step is for, in a loop or a pool: a text, a whole number, a UUID, a date, a path, an enum or
                a tuple of these. Name and item then identify the step and make its key, in any branch and order, and
                whatever its arguments are. A second use of both is a second step. Waits and transactions take it too.
            find: If the process dies while the function runs, it is unknown whether it has had its effect. Then *find*
                is called first, with the same arguments. It returns the value, `Found(value)`, or None if the function
                has had no effect and must run again. It raises `InDoubt` if it cannot say.
            attempts: How often the step is tried before its error reaches the handler.
            backoff: The wait between these tries, as for a handler. If it is over 5 s, the job leaves its worker.
            find_after: How long a call may still be under way after its process has died or it has timed out. *find*
                is not asked before that.
            timeout: How long one try may take. An async function is cancelled then, and a plain one sees
                `job.cancelled`. If it still runs after the handler's `kill_after`, its worker is killed. With zero or
                less, the function is not called.
            formerly: Its earlier name, or several, the oldest first. Jobs that have stored it so do not repeat it.
                The step keeps the `step_key` of the oldest name. If other steps still have that name, they and this
                one get the stored steps in the order in which the handler comes to them.

        Raises:
            StepTimeout: The function was stopped by *timeout*. It counts like any other error of the step.
            InvalidStep: The step cannot be stored or read back. The job is dead, even if the handler catches this.
        """
        return self._steps(name, formerly).step(
            name, function, args, find, attempts, backoff, find_after, timeout, item
        )

    def undo(self, step: EndedStep, function: Callable[..., Any], *args: object, **options: Any) -> Any:
        """In a handler of `when_dead`: take back *step*, of `ended.steps` or `.unfinished`, by a step with *function*.

        A retry of the ended job repeats that step with a new key. With their old keys it repeats the steps that have
        followed from it: those that began later in its branch, in a branch that began later, or in the parent once that
        branch had ended. It repeats no step of another `item`, and a gather only if that is undone itself
        (`ended.gathers`). The *options* are those of `step`. Await it in an `async def` handler.
        """
        return self._steps().undo(step, lambda name: self.step(name, function, *args, **options))

    @overload
    def step_transaction(self, name: str, **options: Unpack[Timed]) -> StepTransaction: ...
    @overload
    def step_transaction(
        self, name: str, function: Callable[[Any, *Ts], Coroutine[Any, Any, T]], *args: *Ts, **options: Unpack[Timed]
    ) -> Awaitable[T]: ...
    @overload
    def step_transaction(
        self, name: str, function: Callable[[Any, *Ts], Any], *args: *Ts, **options: Unpack[Timed]
    ) -> Any: ...
    def step_transaction(
        self,
        name: str,
        function: Callable[..., Any] | None = None,
        *args: object,
        item: Item | None = None,
        timeout: Seconds | None = None,
        formerly: str | Sequence[str] = (),
    ) -> Any:
        """Call `function(conn, *args)` as a step that commits together with its writes, so these happen exactly once.

        It returns what the function returns, as `step` does. An `async def` function gets an async connection of
        psycopg, and a plain one a sync connection. If the function raises, its writes are rolled back. For an ORM, use
        `job_session` or `job_atomic` in the function of a `step`; see `transaction`.

        **Without a function it is a block**, which a strict handler cannot use: ``async with
        job.step_transaction("reserve") as conn``. If an earlier run has committed the step, the block ends at the first
        use of *conn*. So what the block reads reaches later runs only through the `value` of the object that this
        returns.

        The job stops if a later run would miss something else that the block did: it has set a variable, changed an
        object, read from an iterator, or was left by `return` or `break`. A block that has raised is skipped as a
        whole. If the worker gets no connection for the block, the attempt fails, whatever the handler catches.

        Branches that use the same *name* are told apart by the variables of the `for` loops around the call, by what
        `queue.get()` or `pop()` has returned, and by the texts and numbers that their functions were called with. If
        your item is none of these, give it as *item*. The same holds for waits.

        Args:
            timeout: How long it may take; for a block, without the wait for a connection. Then an async one
                is cancelled. In a plain one, all statements fail, and it sees `job.cancelled`. If it still runs
                after the handler's `kill_after`, its worker is killed.

        Raises:
            StepTimeout: It has outlasted *timeout*, and was rolled back.
        """
        steps = self._steps(name, formerly)
        if function is None:
            return steps.transaction(name, timeout, item)
        return steps.step(name, function, args, None, 1, None, FIND_AFTER_S, timeout, item, kind="transaction")

    def sleep(
        self, name: str, duration: Seconds, *, item: Item | None = None, formerly: str | Sequence[str] = ()
    ) -> Any:
        """Go on after *duration* (seconds or a timedelta). Meanwhile the job takes no slot and no lease.

        The run ends once its other branches rest too, and a later run comes back to this line. Await it in an
        `async def` handler, like `sleep_until`, `wait_for`, `wait_for_first`, `receive` and `gather`.

        When the job leaves its worker, its tasks are cancelled, and its threads get an exception that passes through
        `except Exception`. A branch that is busy outside of a step keeps the job in its worker, and after 10 s the log
        says `job.branch_busy`. The job then leaves without a branch that only sleeps and has never had a step, such as
        a heartbeat. It leaves without any other after 10 minutes, and then comes back at least once an hour. The job
        of a strict handler stays until all of its branches rest.

        Each wait starts the count of `max_attempts` anew, unless a step pauses between its tries meanwhile.

        `asyncio.timeout`, `asyncio.wait_for` and `asyncio.wait` with a timeout keep no worker, and end in later runs as
        they did at first. Other ways to look at the clock, such as `future.result(timeout=...)` or `task.done()` after
        a sleep, are not stored. For them, a later run lets the branch's steps take as long as before, for a minute in
        all. None of this holds in a strict handler, which uses `timeout`.
        """
        return self._steps(name, formerly).sleep(name, duration, item)

    def sleep_until(
        self, name: str, when: datetime, *, item: Item | None = None, formerly: str | Sequence[str] = ()
    ) -> Any:
        """Go on at *when*, a datetime with a time zone. See `sleep`."""
        return self._steps(name, formerly).sleep_until(name, when, item)

    def wait_for(self, signal: str, timeout: Seconds | None = None, *, item: Item | None = None) -> Any:
        """Go on when *signal* was sent, and return its value. See `sleep`; `supervisor.signal` sends one.

        A signal that was sent before counts too, even with a *timeout* of zero or less. Only the first one of a name
        counts.

        Raises:
            SignalTimeout: It did not come within *timeout*. If the handler does not catch this, the job is dead.
        """
        return self._steps().wait_for(signal, timeout, item)

    def wait_for_first(
        self, signals: Sequence[str], timeout: Seconds | None = None, *, item: Item | None = None
    ) -> Any:
        """Go on when one of *signals* was sent, and return its `name` and `value`, as a named tuple. See `wait_for`.

        Raises:
            SignalTimeout: None of them came within *timeout*.
        """
        return self._steps().wait_for_first(signals, timeout, item)

    def receive(self, topic: str, timeout: Seconds | None = None, *, item: Item | None = None) -> Any:
        """Take the next message of *topic* that `supervisor.send` has sent to this job, and return its value.

        If there is none, wait for one; see `sleep`. Each message is taken once, the oldest first. A call that is
        cancelled takes none. If several branches wait for the topic, the one that has waited longest gets the message.

        `restart` and `on_conflict="replace"` keep the messages that wait. After `jobs retry --from`, the messages of
        the repeated steps are received again.

        Raises:
            MessageTimeout: None came within *timeout*, which may be zero or less. If the handler does not catch this,
                the job is dead.
        """
        return self._steps().receive(topic, timeout, item)

    def receive_until(
        self,
        topic: str,
        condition: Callable[[list[Any]], object],
        timeout: Seconds | None = None,
        *,
        item: Item | None = None,
    ) -> Any:
        """Take messages of *topic* until *condition* is true for the list of their values, and return that list.

        The condition is first asked with an empty list. It must depend only on its list and on what steps have
        returned. Each message is taken as by `receive`, and stays taken if this call is cancelled.

        Raises:
            MessageTimeout: *timeout* has passed, which counts for all messages together. Its `received` has those that
                came. After `jobs retry` it counts anew.
        """
        return self._steps().receive_until(topic, condition, timeout, item)

    def now(self, *, item: Item | None = None) -> Any:
        """Return the time at which the job first came here, as a datetime in UTC. Await it in an `async def` handler.

        Right after a step, a transaction or a wait without an item, this is when that ended, and nothing is written.
        Other readings are stored together, before the next step begins.
        In a pool, or in a loop whose order may change, give *item*.
        In a test, a wait moves this clock.
        """
        return self._steps().now(item)

    def uuid(self, *, item: Item | None = None) -> UUID:
        """Return a new UUID, and the same one in each later run. Do not await it.
        In a pool, or in a loop whose order may change, give *item*.

        It is computed from the job's id and time of creation, so it is no secret. Make a token inside a step.
        It stays the same after an undo, so it is no idempotency key either: `step_key` is.
        """
        return self._steps().uuid(item)

    def random(self, *, item: Item | None = None) -> float:
        """Return a number from 0 up to 1, as `uuid` returns a UUID. For more, use `random.Random(job.random())`."""
        return self._steps().random(item)

    def gather(
        self, name: str, jobs: Sequence[NewJob], *, item: Item | None = None, formerly: str | Sequence[str] = ()
    ) -> Any:
        """Enqueue *jobs*, go on when all of them have ended, and return their results in order. See `sleep`.

        Make the jobs with `handler.new_job(...)`. They get the tags of this job, and are cancelled with it. A later run
        may give them in another order.
        They need no `result_for`. If another job holds the unique key of one, this waits for that job instead, which
        needs a `result_for` if it has begun already. A job that would wait for its own parent, by an ordering key, a
        unique key or `after`, is refused before any is enqueued.

        Raises:
            JobsFailed: Some are dead or cancelled, or a result is gone. If that is not caught, the job is dead.
        """
        return self._steps(name, formerly).gather(name, jobs, item)

    def spawn(
        self, name: str, function: Callable[..., Any], *args: object, item: Item | None = None, limit: int | None = None
    ) -> JobBranch:
        """Start `function(*args)` as a branch, and return at once. It is a task, or in a plain handler a thread.

        The function is code like the handler's own: each run calls it, and its effects belong into steps. It may be a
        call of `job`, as in `job.spawn("approval", job.wait_for, signal)`.

        When the handler returns, its branches go on until they end or wait, and those that wait are cancelled. If one
        has raised an error for which nothing has waited, the attempt fails with that.

        Args:
            name: Names the branch in all runs. If it is used again, each use is a branch of its own.
            item: What it is for, as in `step`. Then a loop may start its branches in any order.
            limit: How many branches of this name the caller runs at a time. The others start in turn.
        """
        return self._steps().spawn(name, function, args, item, limit)

    def wait_all(self, branches: Iterable[JobBranch], *, return_exceptions: bool = False) -> Any:
        """Go on when all *branches* have ended, and return their results in order. Await it in an `async def` handler.

        The first error is raised at once, and the other branches go on. With *return_exceptions*, errors are in the
        list instead.
        """
        return self._steps().wait_all(branches, return_exceptions=return_exceptions)

    def wait_first(self, branches: Iterable[JobBranch]) -> Any:
        """Go on when one of *branches* has ended, and return it. Await it in an `async def` handler.

        It is the one that has ended first, and the same in each run. The others go on unless you cancel them.
        """
        return self._steps().wait_first(branches)

    def timeout(self, duration: Seconds, *, item: Item | None = None) -> TimeLimit:
        """Limit the time of a block, its waits included: `async with job.timeout(60):`, or `with` in a plain handler.

        When the time has passed, the block is interrupted in the call of `job` that it is in, or else in its next
        one. So it ends at the same line in each run. Branches that it has spawned are cancelled. In a plain handler, a
        step that has begun is finished first. Give `step` a `timeout` to limit that. *item* is as in `step`.

        Raises:
            TimeoutError: At the end of the block, if it was interrupted.
        """
        return self._steps().timeout(duration, item)

    @property
    def version(self) -> int:
        """The `version` of the handler that has stored this job's first step; 1 if that had none.

        A job without a stored step has the present one, also after `restart`.
        """
        return self._steps().version()

    def restart(self, /, **arguments: object) -> NoReturn:
        """End the handler, and let the job start afresh with *arguments*: it keeps its id, and forgets its steps.

        Each run reads all steps of its job. A loop that goes on for long calls this from time to time, with its state.
        Messages that wait are kept. So is one that `create_task(job.receive(...))` has got, if the handler has not
        looked at that task since.

        Raises:
            InvalidStep: The arguments do not fit the handler. The job is dead.
        """
        self._steps().restart(arguments)

    def step_key(self, name: str | None = None, *, item: Item | None = None) -> str:
        """Return a key that is unique to this job and this step, and the same in every run.

        Give it to a provider as its idempotency key. In the function of a step it is the key of that step, and *name*
        may be left out. Elsewhere it is for the next use of *name* for *item*, or else in this branch.

        It is stored with the step. Only an undo and `jobs retry --new-keys` give a repeated step another one. Without
        `item=`, a key belongs to the first, second or later use of a name, whatever its arguments are.

        A call that is lost before its step is stored gets the same key again, even after `--new-keys`. A new `item`
        makes another key, so add it under a new `version`: a job stores its version before its first step runs.
        """
        return self._steps().key(name, item)

    def stream(self, name: str = MAIN) -> StreamWriter:
        """Return what writes chunks for clients that read along (`supervisor.stream_of`). Call it in a step's function.

        The chunks stay if this try of the step is stored as done. If it fails or is lost, readers take them back.
        They also do so if `find` or `jobs answer` then gives the step's value, if `jobs retry --from` repeats the step,
        and if the job is replaced. A stream goes on through waits and `restart`.

        If a try is cancelled but its thread returns, its chunks are taken back. If a retry then takes the step's value,
        they come again as a new part.

        Raises:
            InvalidStep: The caller is not in the function of a `step`. The job is dead.
        """
        return self._steps().stream(name)

    def _steps(self, name: str = "", formerly: str | Sequence[str] = ()) -> Steps:
        if self.services is None:
            raise RuntimeError(f"job {self.id} runs outside a worker: steps need one, or supervisor.testing")
        steps = self.services.steps
        if formerly != ():
            steps.renamed(name, formerly)
        return steps
