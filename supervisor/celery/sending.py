"""Adds the job of a task.

Always true: a job has one attempt until its task asks for another (running.py).
"""

import uuid
from collections.abc import Callable
from contextlib import nullcontext, suppress
from contextvars import ContextVar
from datetime import UTC, datetime
from fractions import Fraction
from typing import Any, Final, NamedTuple

from celery.utils.time import rate

from supervisor.celery import database, internals, send_errors, store, waits
from supervisor.celery.message import TaskMessage, encode_stored_payload, unique_key_of
from supervisor.celery.transactions import adapter_of
from supervisor.core.client.enqueueing import enqueue
from supervisor.core.model.job_options import MAX_DELAY_S
from supervisor.core.model.options import MAX_STARTS_PER_S
from supervisor.core.model.payload import MAX_PAYLOAD_BYTES
from supervisor.errors import UniqueConflict

_LARGE_MESSAGE_BYTES: Final = MAX_PAYLOAD_BYTES * 7 // 8


class SentTask(NamedTuple):
    """A task with the queue and the priority of its job."""

    message: TaskMessage
    queue: str
    priority: int
    sender_job_id: int | None = None
    """The job of the running task that it retries or replaces."""
    ttl_s: float | None = None
    """How long it may wait in its queue once it is due."""


def rate_options(task: Any) -> dict[str, Any]:
    """The `rate_limit` of *task* as options of its jobs."""
    if task is None or not (per_s := rate(task.rate_limit)) or task.app.conf.worker_disable_rate_limits:
        return {}
    exact_rate = Fraction(min(per_s, MAX_STARTS_PER_S)).limit_denominator(max(100, round(100 / per_s)))
    return {
        "rate_key": f"celery:{task.name}",
        "rate_limit": exact_rate.numerator,
        "rate_period": exact_rate.denominator,
    }


def enqueue_task(task: SentTask) -> None:
    """Add the job of *task*."""
    message, name = task.message, task.message.headers["task"]
    options = rate_options(internals.task_named(name))  # also before a supervisor has declared it
    eta, expires = message.time("eta"), message.time("expires")
    if expires is not None:
        now = datetime.now(UTC)
        options["start_within"] = min(max((expires - max(eta or now, now)).total_seconds(), 0.001), MAX_DELAY_S)
    if task.ttl_s is not None:
        options["start_within"] = min(task.ttl_s, options.get("start_within", MAX_DELAY_S))
    if limit := message.headers["timelimit"][0]:
        options["timeout"] = float(limit)
    options |= {"queue": task.queue, "priority": task.priority, "run_at": eta, "schema": database.schema()}
    payload = message.payload()
    caller_conn = database.caller_connection()
    with (
        send_errors.as_kombu_errors(
            in_transaction=caller_conn is not None or database.pinned_connection.get() is not None, may_retry=True
        ),
        database.connection(for_task=True) if caller_conn is None else nullcontext(caller_conn) as conn,
    ):
        if len(payload["celery"]) < _LARGE_MESSAGE_BYTES:
            _enqueue(conn, task, payload, options)
        else:  # `enqueue` would count the base64 of the arguments against its limit
            text = encode_stored_payload(payload)
            with adapter_of(conn).atomic():
                job_id = _enqueue(conn, task, {**payload, "celery": "{}"}, options)
                store.execute_on(conn, "celery_fill", id=job_id, payload=text)
    waits.record_send(message, caller_conn)


def _enqueue(conn: Any, task: SentTask, payload: dict[str, Any], options: dict[str, Any]) -> int:
    name = task.message.headers["task"]
    label = unique_key_of(task.message.headers["id"])
    # The sender's key is free if its lease has expired, but the sender needs that key to reclaim its job.
    if task.sender_job_id is None or not store.execute_on(conn, "celery_owns_key", id=task.sender_job_id, key=label):
        with suppress(UniqueConflict):  # Celery lets tasks share an id
            return int(
                enqueue(conn, name, payload, max_attempts=1, unique_key=label, on_conflict="raise", **options).id
            )
    return int(enqueue(conn, name, payload, max_attempts=1, tags=[label], **options).id)


def enqueue_task_once(task: SentTask, deduplication_key: str, within_s: float) -> None:
    """Add the job of *task*, unless one was added for the same *deduplication_key* within so many seconds."""
    database.run_atomically(
        lambda: enqueue_task(task) if store.hold(f"sent:{deduplication_key}", uuid.uuid4().hex, within_s) else None
    )


sender: Final[ContextVar[Callable[[SentTask], None]]] = ContextVar("celery_sender", default=enqueue_task)
"""What gets the tasks that are sent. A running task and beat put their own in its place."""
