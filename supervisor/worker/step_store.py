"""Stores and reads the steps of this worker's runs, and asks again until the database has answered.

    runs --store--> waiting notes --one statement at a time--> stored, or the run has lost its job
         --wait, gather-----------> a statement of their own

While one statement is under way, other runs' notes collect for the next one. So many runs share a commit.

Always true: `store` returns only when the step is stored. Every statement may be sent again: storing a step twice
changes nothing. A run that has lost its job gets LeaseLost and stores nothing. If a run is cancelled while a step of it
is being stored, it ends after that: the step has happened, and must not run again.

Elsewhere: what a run does with its steps (steps.py); the statements (db/queries/steps.py).
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final, TypeVar

from supervisor.db.connections.link import DatabaseError, Link, first_line
from supervisor.db.connections.refusals import of_the_moment
from supervisor.db.queries import steps as steps_sql
from supervisor.db.queries.steps import StepNote, StoredStep, Wait, WaitAnswer
from supervisor.errors import DatabaseUnavailable, LeaseLost
from supervisor.runtime.log import LogThrottle, get_logger
from supervisor.worker.durable.children_store import WorkerChildren
from supervisor.worker.run import Run

T = TypeVar("T")

_MOST: Final = 500
_AGAIN_S: Final = 0.1
_MOVED_S: Final = 0.02

log = get_logger("worker")


class StepStore:
    """The steps of one worker's runs, as the database has them.

    Args:
        link: A connection of its own: steps must not wait for claims, nor claims for steps.
        session: Returns the worker's session, or 0 while the worker has none or changes it.
        ended: Called when a step has ended and this is stored: with its run, its kind, and done or failed.
    """

    def __init__(
        self,
        link: Link,
        schema: str,
        session: Callable[[], int],
        ended: Callable[[Run, str, str], None] = lambda *_: None,
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._link = link
        self._schema = schema
        self._session = session
        self._ended = ended
        self._waiting: list[tuple[Run, StepNote, asyncio.Future[None]]] = []
        self._sending: asyncio.Task[None] | None = None
        self._repeats = LogThrottle()
        of_gathers = WorkerChildren(link, schema, session)
        self.gather, self.gathered = of_gathers.gather, of_gathers.gathered

    async def store(self, run: Run, step: StoredStep, error: str | None = None, ran_s: float = 0.0) -> None:
        """Store *step*, and return when it is stored.

        Raises:
            LeaseLost: The run has lost its job.
            DatabaseUnavailable: The run was asked to stop before the database had answered.
            psycopg.Error: The database refuses the step.
        """
        stored: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting.append((run, StepNote(run.job.id, run.job.token, step, error, ran_s), stored))
        if self._sending is None:
            self._sending = asyncio.get_running_loop().create_task(self._send())
        try:
            await asyncio.shield(stored)
        except asyncio.CancelledError:
            await asyncio.wait([stored])
            stored.exception()  # the run ends in any case
            raise

    async def _send(self) -> None:
        batch: list[tuple[Run, StepNote, asyncio.Future[None]]] = []
        try:
            while self._waiting:
                # Runs that are ready now join this statement: a commit costs more than one turn of the loop.
                await asyncio.sleep(0)
                batch, self._waiting = self._waiting[:_MOST], self._waiting[_MOST:]
                await self._send_batch(batch)
        finally:
            self._sending = None
            left, self._waiting = [*batch, *self._waiting], []
            for _, _, stored in left:
                if not stored.done():  # a handler has cancelled all tasks of the worker
                    stored.set_exception(DatabaseUnavailable("the worker stopped while it stored a step", unsure=True))

    async def _send_batch(self, batch: list[tuple[Run, StepNote, asyncio.Future[None]]]) -> None:
        while batch := [one for one in batch if not one[2].done()]:
            session = self._session()
            try:
                kept = await self._link.call(partial(self._note, session, [note for _, note, _ in batch]))
            except (DatabaseUnavailable, DatabaseError) as error:
                if isinstance(error, DatabaseError) and not of_the_moment(error.sqlstate):
                    if len(batch) > 1:  # one of them is the cause
                        for one in batch:
                            await self._send_batch([one])
                    else:
                        batch[0][2].set_exception(error)
                    return
                self._delayed(error)
                for run, _, stored in batch:
                    if run.stop_reason is not None:
                        stored.set_exception(_unavailable(error))
                await asyncio.sleep(_AGAIN_S)
                continue
            for index, (run, note, stored) in enumerate(batch):
                if index in kept:
                    stored.set_result(None)
                    if note.step.state != "begun" or note.error is not None:
                        self._ended(run, note.step.kind, "done" if note.step.state == "done" else "failed")
                elif self._is_lost(run, session):
                    stored.set_exception(LeaseLost(run.job.id))
            if not all(stored.done() for _, _, stored in batch):
                await asyncio.sleep(_MOVED_S)

    def _is_lost(self, run: Run, session: int) -> bool:
        """Whether *run* has lost its job, because the database has refused a write of it for *session*.

        The worker may just have moved its leases to another session. Then the write must be sent again for that one.
        """
        now = self._session()
        return run.lost or (session == now and (now != 0 or run.stop_reason is not None))

    async def _note(self, session: int, notes: list[StepNote], conn: Any) -> set[int]:
        return await steps_sql.note_steps(conn, self._schema, session, notes)

    async def load(self, run: Run) -> list[StoredStep]:
        """The steps that the job has begun in this run and in earlier ones."""
        return await self._ask(run, lambda conn: steps_sql.steps_of(conn, self._schema, run.job.id))

    async def wait(self, run: Run, wait: Wait) -> WaitAnswer:
        """Let *run* wait, or learn that its wait is over. Raises as `store` does."""
        answer = await self._waited(
            run,
            lambda session, conn: steps_sql.wait_step(conn, self._schema, session, run.job.id, run.job.token, wait),
        )
        if answer.state in ("done", "failed") and wait.kind != "jobs":  # what jobs returned is stored as a note
            self._ended(run, wait.kind, answer.state)
        return answer

    def finish(self, work: Awaitable[T]) -> T:
        """Await *work* on the worker's event loop, while the calling thread waits."""
        return finish_on(self._loop, work)

    async def _waited(self, run: Run, work: Callable[[int, Any], Awaitable[WaitAnswer]]) -> WaitAnswer:
        """The answer to a wait of *run*. Raises LeaseLost if the run has lost its job."""
        while True:
            session = self._session()
            answer = await self._ask(run, partial(work, session))
            if answer.state is not None:
                return answer
            if self._is_lost(run, session):
                raise LeaseLost(run.job.id)
            await asyncio.sleep(_MOVED_S)

    async def _ask(self, run: Run, work: Callable[[Any], Awaitable[T]]) -> T:
        while True:
            try:
                return await self._link.call(work)
            except (DatabaseUnavailable, DatabaseError) as error:
                if isinstance(error, DatabaseError) and not of_the_moment(error.sqlstate):
                    raise
                self._delayed(error)
                if run.stop_reason is not None:
                    if isinstance(error, DatabaseUnavailable):
                        raise
                    raise _unavailable(error) from error
                await asyncio.sleep(_AGAIN_S)

    def _delayed(self, error: Exception) -> None:
        self._repeats.tell(
            log.warning, "steps.delayed", reason=first_line(error), did="holds the runs until their steps are stored"
        )

    async def close(self) -> None:
        """Close the connection."""
        await self._link.close()


def finish_on(loop: asyncio.AbstractEventLoop, work: Awaitable[T]) -> T:
    """Await *work* on *loop*, which runs in another thread."""

    async def awaited() -> T:
        return await work

    return asyncio.run_coroutine_threadsafe(awaited(), loop).result()


def _unavailable(error: Exception) -> DatabaseUnavailable:
    return error if isinstance(error, DatabaseUnavailable) else DatabaseUnavailable(first_line(error), unsure=False)
