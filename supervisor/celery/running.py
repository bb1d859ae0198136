"""Runs the job of a task through Celery's tracer, and ends it as the task has ended.

    the task returns, is ignored or replaced   --> done
    raises an error that `throws` lists        --> done
    retries                                    --> a failed attempt, and the job gets one more
    fails                                      --> dead
    is revoked, or has expired                 --> cancelled   --.
    outlasts its time limit, or crashes        --> dead        --+--> a `when_dead` job tells Celery

Always true: a task without `acks_late` starts again after a run that was cut short only if an operator retries it.
The next step of its chain is sent once, however often it runs. So is a link, if it gets the same arguments.
"""

import hashlib
from asyncio import CancelledError
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any, Final, NoReturn

from celery import states
from celery.exceptions import NotRegistered, TimeLimitExceeded, WorkerLostError
from kombu.exceptions import KombuError

from supervisor.celery import control, database, idle_tasks, internals, interrupting, sending, store
from supervisor.celery.backend import Backend
from supervisor.celery.message import TaskMessage, encode_stored_payload
from supervisor.celery.sending import SentTask
from supervisor.core.model.ended import Ended
from supervisor.core.model.job import Job
from supervisor.core.model.outcome import (
    CANCELLED_PREFIX,
    MAX_DELAY_S,
    TIMEOUT_PREFIX,
    Cancel,
    Retry,
    Snooze,
    Unavailable,
)
from supervisor.errors import DatabaseUnavailable, InvalidJob

_DEDUPLICATE_FOR_S: Final = 3 * 86_400.0
_SIGKILL: Final = 9
_INTERRUPTION_EVENTS: Final = ("crashed", "suspect", "interrupted")
_ANNOUNCED_REASONS: Final = ("no_retry", "cancel")
"""The reasons of a dead job whose handler has raised, so that Celery knows of its end."""


class TaskRun:
    """One run of the *job* of a *task*."""

    def __init__(self, task: Any, job: Job, message: TaskMessage) -> None:
        self._task, self._job, self._message = task, job, message
        self._request = _request_of(message, job.queue)
        self._request["retries"] += job.attempt - 1
        self._retried_by_operator = job.rehearsal  # whether an operator has retried it, which overrules a revoke
        self._retry: SentTask | None = None
        self._successor_names: set[str] = set()
        self._send_counts: Counter[str] = Counter()

    def perform(self) -> None:
        """Run the task, and raise what makes its job end accordingly."""
        task, request = self._task, self._request
        with _database_context(self._job), database.set_context_var(sending.sender, self._send):
            try:
                canvas = _read_body(task, self._message, request)
            except Exception as error:
                self._fail(error)
            self._check_start()
            if canvas:
                self._successor_names = set(
                    _task_identifiers([canvas.get("callbacks"), (canvas.get("chain") or [])[-1:]])
                )
            soft_limit_s = request["timelimit"][1] or task.soft_time_limit or task.app.conf.task_soft_time_limit
            with (
                interrupting.interruptible(self._job, request["id"]),
                interrupting.soft_limit(float(soft_limit_s)) if soft_limit_s else nullcontext(),
            ):
                state, task_error = internals.run(task, request)
            if self._retry is not None:
                self._schedule_retry(self._retry, task_error if state == states.RETRY else None)
            if state == states.REJECTED:
                if task_error.requeue and task.acks_late:
                    self._requeue()
                self._fail(task_error, has_run=True)
        if isinstance(task_error, Retry | Snooze | Unavailable):  # for Celery the task has failed
            raise Cancel(f"a Celery task cannot raise {type(task_error).__name__}: use self.retry")
        if state == states.FAILURE and not _is_expected(task, task_error):
            raise task_error

    def _check_start(self) -> None:
        """Raise if the task must not start."""
        job, request = self._job, self._request
        if (job.token > 1 or job.max_attempts > 1) and job.services is not None and not job.rehearsal:
            rows = store.execute("celery_resume", id=job.id, token=job.token)
            if not rows:
                raise Snooze(0)  # another run has the job, so this changes nothing
            [(event, error, self._retried_by_operator, earlier_runs)] = rows
            # After `self.retry`, the attempt counts as failed, and the next one has a new message.
            request["delivery_info"]["redelivered"] = any(
                self._retried_by_operator or ending != "failed" for ending in earlier_runs
            )
            if event in _INTERRUPTION_EVENTS and not self._task.acks_late:
                if _has_succeeded(self._task, request):
                    raise Cancel(f"its run was interrupted just after the task had succeeded: {error}")
                self._fail(WorkerLostError(f"it has no acks_late, and its last run was interrupted: {error}"))
        if not self._retried_by_operator and (self._message.is_expired or control.is_revoked(request, job.created_at)):
            self._cancel()

    def _requeue(self) -> NoReturn:
        """Run the task again, as a redelivered message."""
        if self._job.services is not None and not self._job.rehearsal:
            with suppress(DatabaseUnavailable):  # the task must be queued again, even without the flag
                store.execute("celery_requeue", id=self._job.id, token=self._job.token)
        raise Snooze(0)

    def _cancel(self) -> NoReturn:
        """End the job of a task that was revoked or has expired."""
        if control.cancel([self._request["id"]]):  # its job has lost its key
            internals.announce_revoked(self._task, self._request, expired=self._message.is_expired, signum=None)
            raise Cancel("the task was revoked, or has expired")
        raise Snooze(0)

    def _fail(self, error: Exception, *, has_run: bool = False) -> NoReturn:
        internals.announce_failure(self._task if has_run else idle_tasks.copy_of(self._task), self._request, error)
        raise error

    def _send(self, task: SentTask) -> None:
        """Take a task that is sent during this run."""
        headers, request = task.message.headers, self._request
        if headers["id"] == request["id"] and self._job.services is not None and not self._job.rehearsal:
            task = task._replace(sender_job_id=self._job.id)
        is_retry = (headers["id"], headers["task"], headers["retries"]) == (
            request["id"],
            request["task"],
            request["retries"] + 1,
        )
        name = next(
            (identifier for identifier in (headers["id"], headers["task"]) if identifier in self._successor_names), None
        )
        if is_retry and self._retry is None:
            self._retry = task._replace(message=task.message.hiding_like(self._message))
        elif database.caller_connection() is not None and self._is_awaited(task.message):
            with database.commit_with(None):  # `replace` raises Ignore, which rolls the task's transaction back
                sending.enqueue_task(task)
        elif name is None or database.pinned_connection.get() is not None or database.caller_connection() is not None:
            sending.enqueue_task(task)
        else:
            if name != headers["id"]:  # a link has no id, and an errback or the task itself may send one of its name
                name += hashlib.sha256(ascii(task.message.body).encode()).hexdigest()
            self._send_counts[name] += 1
            sending.enqueue_task_once(
                task, f"{self._job.id} {request['retries']} {name} {self._send_counts[name]}", _DEDUPLICATE_FOR_S
            )

    def _is_awaited(self, message: TaskMessage) -> bool:
        """Whether *message* replaces this task or joins its chord. Then a result depends on it, rollback or not."""
        request, headers = self._request, message.headers
        return (
            (headers.get("replaced_task_nesting") or 0) > (request.get("replaced_task_nesting") or 0)
            or str(request["id"]) in message.task_ids()
            or (request["group"] is not None and headers["group"] == request["group"])
        )

    def _schedule_retry(self, retry: SentTask, task_error: Exception | None) -> None:
        """Make *retry* the next attempt, or a job of its own if this one cannot stand for it."""
        job, old_message, new_message = self._job, self._message, retry.message
        eta = new_message.time("eta")
        wait_s = 0.0 if eta is None else max(0.0, (eta - datetime.now(UTC)).total_seconds())
        old_options, new_options = (
            (message.properties.get("priority") or 0, message.headers["timelimit"][0] or hard_limit(self._task))
            for message in (old_message, new_message)
        )
        if task_error is None or retry.queue != job.queue or old_options != new_options or wait_s > MAX_DELAY_S:
            sending.enqueue_task_once(retry, f"{job.id} retry", _DEDUPLICATE_FOR_S)
            return
        if not self._retried_by_operator and control.is_revoked(self._request, job.created_at):
            self._cancel()
        # Attempts count the rest.
        stored_message = replace(
            new_message, headers={**new_message.headers, "retries": old_message.headers["retries"]}
        )
        holds_job = store.execute(
            "celery_retry", id=job.id, token=job.token, payload=encode_stored_payload(stored_message.payload())
        )
        # Its lease has expired in an outage.
        if not holds_job and job.services is not None and not self._task.acks_late:
            sending.enqueue_task_once(retry, f"{job.id} retry", _DEDUPLICATE_FOR_S)
            return
        cause = getattr(task_error, "exc", None)
        raise Retry(wait_s, None if cause is None else f"{type(cause).__name__}: {cause}")


def _is_expected(task: Any, error: BaseException) -> bool:
    """Whether *task* lists *error* in `throws`."""
    return isinstance(error, tuple(task.throws or ())) and not isinstance(error, internals.TracerFailed)


def hard_limit(task: Any) -> float | None:
    """The time limit of *task* if its caller gives none."""
    return float(task.time_limit or task.app.conf.task_time_limit or 0) or None


def announce_dead_or_cancelled(app: Any, job: Job, ended: Ended) -> None:
    """Tell Celery that a job is dead or cancelled, unless its task has done that itself."""
    if ended.reason in (*_ANNOUNCED_REASONS, "payload"):
        return
    task = idle_tasks.copy_of(app.tasks.get(ended.kind) or internals.unregistered_task(app, ended.kind))
    message = TaskMessage.of_job(ended.id, ended.kind, **ended.payload)
    request = _request_of(message, job.queue)
    error = ended.error or ended.reason
    try:
        _read_body(task, message, request)
    except KombuError, InvalidJob:  # the caller still gets the state, although the errbacks are unknown
        request |= {"args": (), "kwargs": {}}
    with _database_context(job):
        if _has_succeeded(task, request):
            return
        if ended.status == "cancelled":
            expired = ended.reason == "expired" or message.is_expired
            was_killed = error.startswith(CANCELLED_PREFIX)
            signum = control.termination_signal(request["id"]) or (_SIGKILL if was_killed else None)
            internals.announce_revoked(task, request, expired=expired, signum=signum)
        elif ended.reason == "unknown_kind":
            internals.announce_failure(task, request, NotRegistered(ended.kind))
        elif error.startswith(TIMEOUT_PREFIX):
            internals.announce_failure(task, request, TimeLimitExceeded(request["timelimit"][0] or hard_limit(task)))
        else:
            cause = error.partition("\n")[0]
            if ended.reason == "crashes" and not task.acks_late:
                cause += ". The task has no acks_late, so it does not run again"
            internals.announce_failure(task, request, WorkerLostError(cause))


@contextmanager
def _database_context(job: Job) -> Iterator[None]:
    """In a worker, writes wait out an outage. In a test or a rehearsal, they go to its connection."""

    def raise_if_stopped() -> None:
        if interrupting.must_stop(job):
            raise CancelledError(f"job {job.id} must stop")

    with (
        database.set_context_var(database.retry_check, raise_if_stopped),
        database.set_context_var(database.pinned_connection, getattr(job.services, "conn", None)),
    ):
        yield


def _has_succeeded(task: Any, request: dict[str, Any]) -> bool:
    """Whether a run has stored its success. Then its chain has gone on, and must hear of no failure."""
    return isinstance(task.backend, Backend) and task.backend.get_state(request["id"]) == states.SUCCESS


def _request_of(message: TaskMessage, queue: str) -> dict[str, Any]:
    """What a task sees as `self.request`, without the body."""
    properties = message.properties
    route = properties.get("delivery_info")
    if not route or not route["exchange"]:  # a retry follows it, and an operator may have moved the job
        route = {"exchange": "", "routing_key": queue}
    return {
        **message.headers,
        "properties": properties,
        "reply_to": properties.get("reply_to"),
        "correlation_id": properties.get("correlation_id"),
        "hostname": internals.hostname(),
        "delivery_info": {**route, "priority": properties.get("priority"), "redelivered": False},
        "is_eager": False,
    }


def _read_body(task: Any, message: TaskMessage, request: dict[str, Any]) -> Any:
    """Add the body to *request*, and return its canvas."""
    request["args"], request["kwargs"], canvas = message.decoded(task.app.conf.accept_content)
    request.update(canvas)
    return canvas


def _task_identifiers(signatures: Any) -> Iterator[str]:
    """The id of each task in *signatures*, or its name if it has no id yet."""
    if isinstance(signatures, list | tuple):
        for signature in signatures:
            yield from _task_identifiers(signature)
    elif signatures and signatures.get("subtask_type") in ("chain", "group", "chord"):
        yield from _task_identifiers([signatures["kwargs"].get(part) for part in ("tasks", "header", "body")])
    elif signatures:
        yield signatures.get("options", {}).get("task_id") or signatures["task"]
