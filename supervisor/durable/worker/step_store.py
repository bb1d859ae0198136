"""Stores and reads the steps of this worker's runs, and asks again until the database has answered.

    runs --store, load, wait--> requests --one statement at a time--> answered, or the run has lost its job
         --start_afresh, write_streams--> a statement of their own

While one statement is under way, requests collect. The next statement takes all that are of the same sort as the oldest
one. So many runs share a round trip and a commit. The requests of one job keep their order.

Always true: `store` returns only when its notes are stored, all or none. Every statement may be sent again. A run that
has lost its job gets LeaseLost and stores nothing. If a run is cancelled while a step of it is being stored, it ends
after that: the step has happened, and must not run again. A statement that is refused for good ends its job.

Elsewhere: the statements (durable/queries/steps.py); the stores of tests (inline/job_services.py).
"""

import asyncio
import math
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, Literal, TypeVar

from supervisor.adapters.operation import Operation
from supervisor.adapters.psycopg import PsycopgAsyncAdapter
from supervisor.db.connections.link import DatabaseError, Link, first_line
from supervisor.db.connections.refusals import of_the_moment
from supervisor.db.queries import streams as streams_sql
from supervisor.db.queries.streams import StreamChange
from supervisor.durable.branches.waits import IN_PLACE_S
from supervisor.durable.host import HostedRun, finish_on
from supervisor.durable.journal.call import TIMER, label_of
from supervisor.durable.queries import steps as steps_sql
from supervisor.durable.queries.steps import StepNote, StoredStep, Wait, WaitAnswer
from supervisor.durable.worker.child_job_store import WorkerChildren
from supervisor.errors import DatabaseUnavailable, InvalidStep, LeaseLost, SchemaMissing
from supervisor.model.steps import WAITS
from supervisor.runtime.log import LogThrottle, get_logger
from supervisor.worker.run import Run
from supervisor.worker.timeouts import RunTimeouts

T = TypeVar("T")

_MOST: Final = 500
_MOST_CHARS: Final = 64 * 1024 * 1024
_AGAIN_S: Final = 0.1
_MOVED_S: Final = 0.02
_FOR_GOOD: Final = ("42", "3F", "XX")
"""The classes of refusals that stay until a person acts: a missing right or object, or damaged data."""
_FOR_GOOD_AFTER_S: Final = 5.0

log = get_logger("worker")


@dataclass(slots=True)
class _Request:
    """One call of `store`, `load` or `wait`, with its notes or waits."""

    sort: Literal["store", "load", "wait"]
    run: HostedRun
    parts: Sequence[Any]
    rows: asyncio.Future[Sequence[Any]]
    answered: bool = False

    def answer(self, rows: Sequence[Any] | Exception) -> None:
        """Let the call return, or raise."""
        self.answered = True
        if not self.rows.done():
            self.rows.set_exception(rows) if isinstance(rows, Exception) else self.rows.set_result(rows)

    def refusal(self, error: Exception) -> InvalidStep:
        """What the run gets if the database refuses this for good."""
        if self.sort != "store":
            return _refusal(self.run, self.parts[0].name if self.parts else "any", "the database rejected it", error)
        note = self.parts[0]
        ran = "it has run, but " if note.step.state == "done" and note.ran_s is not None else ""
        return _refusal(self.run, label_of(note.step), f"{ran}the database refused to store it", error)


class StepStore:
    """The steps of one worker's runs, as the database has them.

    Args:
        link: A connection of its own: steps must not wait for claims, nor claims for steps.
        session: Returns the worker's session, or 0 while the worker has none or changes it.
        ended: Called when a step has ended and this is stored: with its run, its kind, and done or failed.
        lease_until: Returns the monotonic time until which the worker certainly holds its leases.
        limits: Pauses the `progress_timeout` of a run while it waits for the database, or for a step's next attempt.
        loop: The worker's event loop. By default, the one that is running.
    """

    streams_live = True
    in_test = skips_time = False

    def __init__(
        self,
        link: Link,
        schema: str,
        session: Callable[[], int],
        ended: Callable[[HostedRun, str, str], None] = lambda *_: None,
        *,
        lease_until: Callable[[], float] = lambda: math.inf,
        draining: Callable[[], bool] = lambda: False,
        limits: RunTimeouts | None = None,
        loop: asyncio.AbstractEventLoop | None = None,
    ) -> None:
        self.loop = loop or asyncio.get_running_loop()
        self.draining = draining
        self._link = link
        self._schema = schema
        self._session = session
        self._ended = ended
        self._limits = limits or RunTimeouts()
        self._lease_until = lease_until
        self._waiting: list[_Request] = []
        self._sending: asyncio.Task[None] | None = None
        self._repeats = LogThrottle()
        of_gathers = WorkerChildren(link, schema, session)
        self.gather, self.gathered = of_gathers.gather, of_gathers.gathered

    def holds(self) -> bool:
        """Whether the worker certainly holds its leases."""
        return time.monotonic() < self._lease_until()

    async def store(self, run: HostedRun, notes: Sequence[StepNote]) -> None:
        """Store *notes*, and return when they are stored.

        Raises:
            LeaseLost: The run has lost its job.
            DatabaseUnavailable: The run was asked to stop before the database had answered.
            InvalidStep: The database refuses them for good.
        """
        await self._shared(_Request("store", run, notes, self.loop.create_future()))

    async def load(self, run: HostedRun) -> list[StoredStep]:
        """The steps that the job has begun. Raises as `store` does, and CannotDecrypt."""
        return [*map(steps_sql.read_step, await self._shared(_Request("load", run, (), self.loop.create_future())))]

    async def wait(self, run: HostedRun, waits: Sequence[Wait]) -> list[WaitAnswer]:
        """Let *run* wait in just these steps, and learn which are over. Raises as `load` does."""
        return steps_sql.read_answers(await self._shared(_Request("wait", run, waits, self.loop.create_future())))

    async def _shared(self, request: _Request) -> Sequence[Any]:
        self._waiting.append(request)
        if self._sending is None:
            self._sending = asyncio.Task(self._send())  # past the task factory: it is no branch of this run
        try:
            if not isinstance(run := request.run, Run) or run.renewal is None:
                return await request.rows
            if request.sort == "store" and (pause_s := max((one.pause_s or 0.0 for one in request.parts), default=0.0)):
                self._limits.extend(run, min(pause_s, IN_PLACE_S))  # for a longer pause, the job leaves its worker
            with self._limits.paused(run):
                return await request.rows
        except asyncio.CancelledError:
            if request.sort != "store":
                request.answered = True
            elif not request.answered:  # this costs less than a shield around each step
                request.rows = self.loop.create_future()
                await asyncio.wait([request.rows])
                request.rows.exception()  # the run ends in any case
            raise

    async def _send(self) -> None:
        batch: list[_Request] = []
        try:
            while self._waiting:
                # Runs that are ready now join this statement: a commit costs more than one turn of the loop.
                # More turns would let new jobs begin first, and if one kills the worker, these steps run again.
                await asyncio.sleep(0)
                batch = self._next_batch()
                await self._send_batch(batch)
        finally:
            self._sending = None
            left, self._waiting = [*batch, *self._waiting], []
            for one in left:
                if not one.answered:  # a handler has cancelled all tasks of the worker
                    stopped = DatabaseUnavailable("the worker stopped while it stored a step", unsure=True)
                    one.answer(stopped)

    def _next_batch(self) -> list[_Request]:
        """The requests of the next statement. Each is the first of its job: one statement cannot write a row twice."""
        batch: list[_Request] = []
        left: list[_Request] = []
        first: dict[int, _Request] = {}
        sort, chars = self._waiting[0].sort, 0
        for one in self._waiting[:_MOST]:
            if first.setdefault(one.run.job.id, one) is one and one.sort == sort and chars <= _MOST_CHARS:
                batch.append(one)
                if sort == "store":
                    chars += sum(len(note.step.value or "") for note in one.parts)
            else:
                left.append(one)
        self._waiting[:_MOST] = left
        return batch

    async def _send_batch(self, batch: list[_Request]) -> None:
        since, most = time.monotonic(), len(batch)
        while batch := [one for one in batch if not one.answered]:
            session, sent = self._session(), batch[:most]
            try:
                answers = await self._link.call(partial(self._statement, session, sent))
            except (DatabaseUnavailable, DatabaseError) as error:
                if _is_for_good(error, since):
                    await self._refused(batch, error)
                    return
                self._delayed(error)
                most = max(1, len(sent) // 2)  # all together may be too much for the time limit
                for one in (*batch, *self._waiting):
                    if one.run.stop_reason is not None:
                        one.answer(_unavailable(error))
                await asyncio.sleep(_AGAIN_S)
                continue
            for one in sent:
                if (rows := answers.get(one.run.job.id)) is not None:
                    one.answer(rows)
                    if one.sort == "store":
                        self._count(one)
                elif self._is_lost(one.run, session):
                    one.answer(LeaseLost(one.run.job.id))
            if len(answers) < len(sent):
                await asyncio.sleep(_MOVED_S)

    async def _statement(self, session: int, batch: list[_Request], conn: Any) -> Mapping[int, Sequence[Any]]:
        """Send *batch*. Return the rows for each job; one that *session* does not hold is missing."""
        if batch[0].sort == "load":
            return await steps_sql.journals(conn, self._schema, [one.run.job.id for one in batch])
        if batch[0].sort == "wait":
            return await steps_sql.await_all(conn, self._schema, session, {one.run.key: one.parts for one in batch})
        notes = [note for one in batch for note in one.parts]
        return {notes[index].id: () for index in await steps_sql.store_steps(conn, self._schema, session, notes)}

    async def _refused(self, batch: list[_Request], error: Exception) -> None:
        """End the runs whose requests the database refuses for good."""
        if len(batch) > 1 and not of_the_moment(getattr(error, "sqlstate", None)):  # one of them is the cause
            for one in batch:
                await self._send_batch([one])
            return
        for one in batch:
            one.answer(one.refusal(error))

    def _count(self, sent: _Request) -> None:
        for _, _, step, error, ran_s, _ in sent.parts:
            if ran_s is not None and step.kind != "branch" and step.name != TIMER:
                if step.state == "done":
                    self._ended(sent.run, step.kind, "done")
                elif step.kind in WAITS or (error is not None and step.failures):
                    self._ended(sent.run, step.kind, "failed")

    def _is_lost(self, run: HostedRun, session: int) -> bool:
        """Whether *run* has lost its job, because the database has refused a write of it for *session*.

        The worker may just have moved its leases to another session. Then the write must be sent again for that one.
        """
        now = self._session()
        return run.lost or (session == now and (now != 0 or run.stop_reason is not None))

    async def start_afresh(self, run: HostedRun, payload: str, headers: Mapping[str, object]) -> None:
        """Forget the steps of the job, and give it *payload* and further *headers*. Raises as `store` does."""
        await self._ask(
            run, "restart", lambda session: steps_sql.start_afresh(self._schema, session, *run.key, payload, headers)
        )

    async def write_streams(self, run: HostedRun, changes: Sequence[StreamChange]) -> None:
        """Store what *run* has written to streams. Raises as `store` does."""
        name = changes[0].name or "any"
        await self._ask(run, name, lambda session: streams_sql.write_streams(self._schema, session, *run.key, changes))

    def finish(self, work: Awaitable[T]) -> T:
        """Await *work* on the worker's event loop, while the calling thread waits."""
        return finish_on(self.loop, work)

    await_for_thread = finish

    async def _ask(self, run: HostedRun, name: str, operation: Callable[[int], Operation[T | None]]) -> T:
        """The answer to *operation*, which takes a session. Its None says that this session does not hold the run."""
        since = time.monotonic()
        while True:
            session = self._session()
            try:
                answer = await self._link.call(partial(_carry_out, operation(session)))
            except (DatabaseUnavailable, DatabaseError) as error:
                if _is_for_good(error, since):
                    raise _refusal(run, name, "the database rejected it", error) from error
                self._delayed(error)
                if run.stop_reason is not None:
                    raise _unavailable(error) from None
                await asyncio.sleep(_AGAIN_S)
                continue
            if answer is not None:
                return answer
            if self._is_lost(run, session):
                raise LeaseLost(run.job.id)
            await asyncio.sleep(_MOVED_S)

    def _delayed(self, error: Exception) -> None:
        self._repeats.tell(
            log.warning,
            "steps.delayed",
            reason=first_line(error),
            did="pausing these jobs until their steps are stored",
        )

    async def close(self) -> None:
        """Close the connection."""
        await self._link.close()


async def _carry_out(operation: Operation[T], conn: Any) -> T:
    try:
        return await PsycopgAsyncAdapter(conn).run(operation)
    except SchemaMissing as missing:  # the link judges the driver's own error
        raise missing.__cause__ or missing from None


def _is_for_good(error: Exception, since: float) -> bool:
    """Whether sending a statement again, which has been refused *since* then (monotonic), would not help."""
    if not isinstance(error, DatabaseError):
        return False
    stays = (error.sqlstate or "").startswith(_FOR_GOOD) and time.monotonic() - since > _FOR_GOOD_AFTER_S
    return stays or not of_the_moment(error.sqlstate)


def _refusal(run: HostedRun, name: str, what: str, error: Exception) -> InvalidStep:
    cause = f"{getattr(error, 'sqlstate', None)}: {first_line(error)}"
    return InvalidStep(run.job.kind, name, f"{what} ({cause}). Fix the cause, then retry the job")


def _unavailable(error: Exception) -> DatabaseUnavailable:
    return error if isinstance(error, DatabaseUnavailable) else DatabaseUnavailable(first_line(error), unsure=False)
