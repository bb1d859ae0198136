"""Ask where a running job is, from any machine.

    job_stack --question--> database --> the job's supervisor --> its worker --answer--> database --> job_stack

Always true: an answer is about the job's present run, and `job_stack` takes none that was stored before it asked.

Elsewhere: who answers (parent/dispatch/stack_questions.py); what a stack is (model/stacks.py).
"""

from __future__ import annotations

import json
import time
from collections.abc import Coroutine
from dataclasses import dataclass
from datetime import datetime
from typing import TYPE_CHECKING, Any, Final, overload

from supervisor import adapters
from supervisor.adapters.operation import while_listening
from supervisor.control.jobs import ids_of
from supervisor.db.queries import stacks as stacks_sql
from supervisor.db.statements import queue_schema
from supervisor.errors import CannotWait
from supervisor.model.job_options import Enqueued, Seconds, check_timeout
from supervisor.model.stacks import Stack, from_data

if TYPE_CHECKING:
    from supervisor.adapters.base import Adapter
    from supervisor.adapters.operation import Operation
    from supervisor.model.connections import AsyncUserConn, UserConn

TIMEOUT_S: Final = 10.0
MAX_WAIT_S: Final = 3600
LOOK_EVERY_S: Final = 0.05
_ASK_EVERY_S: Final = 2.0
_CHANNEL: Final = "supervisor_stack"


@dataclass(frozen=True, slots=True)
class JobStack:
    """Where a job is.

    Attributes:
        id: The id of the job.
        pid: The process id of its worker.
        status: That of the job. Only a running one has stacks.
        worker: The name of the worker that runs it.
        taken_at: When its supervisor answered.
        stacks: That of the handler first, then those of its tasks and threads.
        note: Why there are no stacks, or what else to know about them.
    """

    id: int
    status: str
    worker: str | None
    pid: int | None
    taken_at: datetime | None
    stacks: tuple[Stack, ...]
    note: str | None


@overload
def job_stack(
    conn: UserConn, job: Enqueued | int, *, timeout: Seconds = TIMEOUT_S, schema: str | None = None
) -> JobStack | None: ...
@overload
def job_stack(
    conn: AsyncUserConn, job: Enqueued | int, *, timeout: Seconds = TIMEOUT_S, schema: str | None = None
) -> Coroutine[Any, Any, JobStack | None]: ...
def job_stack(
    conn: UserConn | AsyncUserConn, job: Enqueued | int, *, timeout: Seconds = TIMEOUT_S, schema: str | None = None
) -> JobStack | Coroutine[Any, Any, JobStack | None] | None:
    """Ask where a running job is. The job does not notice it. The role needs the rights of a reader.

    If C code holds the interpreter for a second, the worker gets signal 59, and `faulthandler` writes its newest 100
    threads. Tasks that wait cannot be read then, and a thread may be another job's. An application with its own handler
    for this real-time signal keeps it, and gets no stack in this case.

    A read-only connection, such as that of a read-only dashboard, gets stacks only from supervisors that receive
    notifications.

    Args:
        conn: A connection outside of a transaction. With an async connection, await the answer.
        job: The answer of `enqueue`, or the id.
        timeout: How long to wait for the job's supervisor.

    Returns:
        None if there is no such job. If it does not run, or nobody answers, `stacks` is empty and `note` says why.

    Raises:
        InvalidJob: *job* is no id, or *timeout* no length of time.
        CannotWait: *conn* is in a transaction, so no supervisor would see the question.
        SchemaMissing: the database is not migrated.
    """
    where, [job_id] = queue_schema(schema), ids_of([job])
    seconds = check_timeout("timeout", timeout, MAX_WAIT_S)
    own = adapters.of(conn)
    adapter = own.listener or own
    return adapter.run(_committing(adapter, _asked(where, job_id, seconds)))


def _committing(adapter: Adapter, operation: Operation[JobStack | None]) -> Operation[JobStack | None]:
    """Run *operation* so that each statement is committed by itself."""
    if not adapter.in_transaction:
        return (yield from operation)
    if adapter.listener is None or adapter.deaf is not None:
        raise CannotWait(
            "the connection is in a transaction, or opens one, so no supervisor would see the question: ask after the "
            "commit, or over a connection with autocommit"
        )
    return (yield from while_listening(_CHANNEL, lambda _: operation))


def _asked(schema: str, job_id: int, seconds: float) -> Operation[JobStack | None]:
    until, again = time.monotonic() + seconds, 0.0
    first = found = yield from stacks_sql.whereabouts(schema, job_id)
    while first is not None and found is not None:
        if found.status != "running" or (found.answered_at is not None and found.answered_at > first.now):
            return described(job_id, found)
        if time.monotonic() >= until:
            return described(job_id, found._replace(answered_at=None, answer=None))
        if time.monotonic() >= again:
            again = time.monotonic() + _ASK_EVERY_S
            yield from stacks_sql.put_question(schema, job_id)
        yield from stacks_sql.pause(schema, LOOK_EVERY_S)
        found = yield from stacks_sql.whereabouts(schema, job_id)
    return None if first is None else JobStack(job_id, "done", None, None, None, (), "It has ended meanwhile.")


def described(job_id: int, found: stacks_sql.Whereabouts) -> JobStack:
    """The answer that *found* has, or why it has none."""
    if found.answer is not None:
        said = json.loads(found.answer)
        stacks = tuple(from_data(said["stacks"]))
        return JobStack(job_id, found.status, found.worker, said["pid"], found.answered_at, stacks, said["note"])
    if found.status != "running":
        note = f"It is {found.status}, and only a running job has a stack. See: supervisor jobs story {job_id}"
    elif not found.alive:
        note = "Its supervisor is gone or cannot reach the database. The job is queued again when its lease has passed."
    else:
        note = (
            f"Its supervisor (release {found.version}) has not answered yet. It never does if it is older than 0.3.0, "
            "while the job waits for a slot, or if it gets no notifications and this connection is read-only."
        )
    return JobStack(job_id, found.status, found.worker, None, None, (), note)
