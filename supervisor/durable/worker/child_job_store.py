"""Enqueues the child jobs of a gather, and reads their outcomes.

    enqueue, ends     operations for any connection, which supervisor.testing runs directly
    WorkerChildren    runs them on a worker's link, and retries until the database answers

Always true: a gather's jobs are enqueued atomically, only once, and only by a run that holds its lease. A gather that
is blocked by a lock frees the link for other runs meanwhile. A permanently rejected statement is not retried.

Elsewhere: how the results are used (durable/calls/gather.py); the statements (durable/queries/gathering.py).
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeVar

from supervisor.adapters.operation import Block, Operation, refusal, sqlstate
from supervisor.adapters.psycopg import PsycopgAsyncAdapter
from supervisor.client.enqueueing import adding
from supervisor.db.connections.link import DatabaseError, Link, first_line, in_transaction
from supervisor.db.connections.refusals import of_the_moment
from supervisor.durable.calls.gather import as_own, same_kind
from supervisor.durable.queries import gathering
from supervisor.errors import DatabaseUnavailable, InvalidJob, InvalidStep, LeaseLost
from supervisor.model.claims import SUSPECTS
from supervisor.model.handler import registry
from supervisor.runtime.log import LogThrottle, get_logger

if TYPE_CHECKING:
    from supervisor.adapters import Adapter
    from supervisor.durable.host import HostedRun
    from supervisor.durable.queries.gathering import Circle, GatheredJob
    from supervisor.model.new_job import NewJob

T = TypeVar("T")

_LOCK_MS: Final = 20
_LOCKED: Final = "55P03"
_OUT_OF_TIME: Final = "57014"
_MOST_OUT_OF_TIME: Final = 5
_AGAIN_S: Final = 0.1
_LONGEST_PAUSE_S: Final = 5.0

log = get_logger("worker")


def enqueue(
    adapter: Adapter, schema: str, session: int, run: HostedRun, name: str, number: int, jobs: Sequence[NewJob]
) -> Operation[bool]:
    """Implement `Store.gather`. Return False if *session* does not hold the run."""
    held: bool = yield from _or_refused(run, name, _whole(_enqueue(adapter, schema, session, run, name, number, jobs)))
    return held


def ends(
    schema: str, run: HostedRun, name: str, number: int, ids: Sequence[int] | None
) -> Operation[list[GatheredJob]]:
    """Implement `Store.gathered`, for callers that run no other job concurrently."""
    if ids is None:
        ids = yield from gathering.members(schema, run.job.id, name, number)
    ended: list[GatheredJob] = []
    while len(ended) < len(ids):
        ended += yield from gathering.first_ends(schema, run.job.id, ids[len(ended) :])
    return gathering.readable(ended)


def _whole(operation: Operation[T]) -> Operation[T]:
    result: T = yield Block(operation)
    return result


def _enqueue(
    adapter: Adapter, schema: str, session: int, run: HostedRun, name: str, number: int, jobs: Sequence[NewJob]
) -> Operation[bool]:
    begun = yield from gathering.resume(schema, session, run.job.id, run.job.token, name, number)
    if begun is None or begun:
        return begun is not None
    if run.handler is not None and run.handler.pass_on_priority:
        jobs = yield from _with_priority_of(run, schema, jobs)
    # Validate the jobs after storing them, when they have their handlers' keys. A rejection rolls them back.
    added = yield from adding(adapter, schema, as_own(run, name, jobs))
    members = [child.id for child in added]
    found = [child.id for child in added if not child.created]
    if circle := (yield from gathering.begin(schema, run.job.id, name, number, members, found)):
        index = members.index(circle.member)
        reason = _in_circle(run, circle, created=added[index].created)
        raise InvalidStep(run.job.kind, name, f"jobs[{index}] ({jobs[index].kind}) {reason}")
    kinds = (yield from gathering.kinds(schema, found)) if found else {}
    for index, (job, member) in enumerate(zip(jobs, members, strict=True)):
        if member in kinds and not same_kind(kinds[member], job.kind):
            raise InvalidStep(
                run.job.kind,
                name,
                f"the unique_key of jobs[{index}] ({job.kind}) is held by job {member}, which is of another kind "
                f"({kinds[member]}) and so returns a different result: give each kind its own keys",
            )
    return True


def _with_priority_of(run: HostedRun, schema: str, jobs: Sequence[NewJob]) -> Operation[list[NewJob]]:
    """Give the priority of *run* to those *jobs* for which neither the caller nor their handler has chosen one."""
    priority = run.job.priority - (SUSPECTS if run.job.priority > SUSPECTS // 2 else 0)
    handlers, by_name = registry(), {job.kind for job in jobs if not job.as_given}
    own = {kind for kind in by_name & handlers.keys() if handlers[kind]._has_priority}
    if foreign := by_name - handlers.keys():
        own |= yield from gathering.kinds_with_priority(schema, sorted(foreign))
    return [job if job.kind in own else job._with_default_priority(priority) for job in jobs]


def _in_circle(run: HostedRun, circle: Circle, *, created: bool) -> str:
    """Explain why a child job would deadlock with *run*, which waits for it."""
    if circle.member == run.job.id:
        return "has the unique_key of this job, which would wait for itself: give it another key"
    if not created:
        return f"has the unique_key of job {circle.member}, which waits for this job: give it another key"
    if circle.ordering_key is not None:
        return (
            f"would never start: this job, or one that waits for it, holds the ordering_key {circle.ordering_key!r} "
            "until it finishes. Give it another key"
        )
    return "would never start: its `after` includes this job, or one that waits for it. Remove that job from `after`"


def _or_refused(run: HostedRun, name: str, operation: Operation[T]) -> Operation[T]:
    """Run *operation*, converting errors that a retry cannot fix to InvalidStep."""
    try:
        return (yield from operation)
    except InvalidJob as error:
        raise InvalidStep(run.job.kind, name, f"{error.field} {error.reason}") from error
    except Exception as error:
        state = sqlstate(error)
        # Classes 42 and 3F are a missing privilege or object. Waiting for an operator would hold a slot too long.
        if state is None or (of_the_moment(state) and state[:2] not in ("42", "3F")):
            raise
        reason = f"the database rejected it ({state}: {refusal(error)}). Fix the cause, then retry the job"
        raise InvalidStep(run.job.kind, name, reason) from error


class WorkerChildren:
    """Implements the gather methods of `Store` for a worker.

    They also raise DatabaseUnavailable if the run is asked to stop before the database has answered, or if a statement
    times out repeatedly.

    Args:
        link: The link of the worker's step store.
        session: Returns the worker's session, or 0 while it has none or is moving to another.
    """

    def __init__(self, link: Link, schema: str, session: Callable[[], int]) -> None:
        self._link = link
        self._schema = schema
        self._session = session
        self._repeats = LogThrottle()

    async def gather(self, run: HostedRun, name: str, number: int, jobs: Sequence[NewJob]) -> None:
        """Enqueue *jobs* for a recorded step, unless they are already enqueued."""
        session = 0

        def impatient(adapter: Adapter) -> Operation[bool]:
            nonlocal session
            session = self._session()
            yield from gathering.limit_lock_wait(self._schema, _LOCK_MS)
            return (yield from _enqueue(adapter, self._schema, session, run, name, number, jobs))

        def once(conn: Any) -> Awaitable[bool]:
            return in_transaction(conn, partial(_carry_out, run, name, impatient))

        while not await self._ask(run, name, once):
            # The worker may just have moved its leases to another session.
            now = self._session()
            if run.lost or (session == now and (now != 0 or run.stop_reason is not None)):
                raise LeaseLost(run.job.id)
            await asyncio.sleep(_AGAIN_S)

    async def gathered(
        self, run: HostedRun, name: str, number: int, ids: Sequence[int] | None = None
    ) -> list[GatheredJob]:
        """Read the outcomes of a step's jobs. Large results are paged, so that other runs can use the link."""
        if ids is None:
            ids = await self._read(run, name, partial(gathering.members, self._schema, run.job.id, name, number))
        ended: list[GatheredJob] = []
        while len(ended) < len(ids):
            ended += await self._read(
                run, name, partial(gathering.first_ends, self._schema, run.job.id, ids[len(ended) :])
            )
        for index, child in enumerate(ended):
            while ended[index].owed:  # its handler has committed, and is about to return
                if run.stop_reason is not None:
                    raise DatabaseUnavailable(f"the result of job {child.id} is not stored yet", unsure=False)
                if ended[index] is not child:
                    await asyncio.sleep(_AGAIN_S)
                again = partial(gathering.first_ends, self._schema, run.job.id, [child.id])
                [ended[index]] = await self._read(run, name, again)
        return gathering.readable(ended)

    async def _read(self, run: HostedRun, name: str, operation: Callable[[], Operation[T]]) -> T:
        return await self._ask(run, name, partial(_carry_out, run, name, lambda _: operation()))

    async def _ask(self, run: HostedRun, name: str, work: Callable[[Any], Awaitable[T]]) -> T:
        out_of_time = blocked = 0
        while True:
            began = time.monotonic()
            try:
                answer = await self._link.call(partial(_or_error, work))
            except (DatabaseUnavailable, DatabaseError) as error:
                state = sqlstate(error)
                out_of_time += _ran_out_of_time(error)
                if out_of_time == _MOST_OUT_OF_TIME:
                    raise DatabaseUnavailable(
                        f"step {name!r} timed out in the database {out_of_time} times ({first_line(error)}): gather "
                        "fewer jobs at once, or raise SUPERVISOR_STATEMENT_TIMEOUT_S",
                        unsure=True,
                    ) from error
                blocked += state == _LOCKED
                if state != _LOCKED or blocked > 2:  # our own statements also hold locks briefly
                    self._repeats.tell(
                        log.warning,
                        "gather.blocked" if state == _LOCKED else "steps.delayed",
                        job_id=run.job.id,
                        reason=first_line(error),
                        did="retrying until the database answers",
                    )
                if run.stop_reason is not None:
                    raise DatabaseUnavailable(first_line(error), unsure=True) from error
                # Back off in proportion, so that blocked gathers leave most of the link's time to other runs.
                await asyncio.sleep(min(_AGAIN_S + 10 * (time.monotonic() - began), _LONGEST_PAUSE_S))
            else:
                if isinstance(answer, InvalidStep):
                    raise answer
                return answer


def _ran_out_of_time(error: Exception) -> bool:
    if isinstance(error, DatabaseUnavailable):
        return error.unsure and isinstance(error.__cause__, TimeoutError)
    return sqlstate(error) == _OUT_OF_TIME


async def _carry_out(run: HostedRun, name: str, operation: Callable[[Adapter], Operation[T]], conn: Any) -> T:
    adapter = PsycopgAsyncAdapter(conn)
    return await adapter.run(_or_refused(run, name, operation(adapter)))


async def _or_error(work: Callable[[Any], Awaitable[T]], conn: Any) -> T | InvalidStep:
    """Return InvalidStep instead of raising it, because a link closes its connection after an unknown exception."""
    try:
        return await work(conn)
    except InvalidStep as error:
        return error
