"""Reads a job as Django's TaskResult.

| job              | TaskResult                                             |
|------------------|--------------------------------------------------------|
| queued           | READY, also between two attempts                       |
| running          | RUNNING, also while it waits in a step                 |
| done             | SUCCESSFUL                                             |
| dead, cancelled  | FAILED                                                 |

Always true: `worker_ids` has an entry for each attempt, because Django counts them. The database knows only the worker
that runs the job now. The other entries are names of the runs.

Elsewhere: the statement (db/queries/tasks.sql); what a task returns (running.py).
"""

from __future__ import annotations

import builtins
import re
from collections.abc import Mapping
from dataclasses import fields
from datetime import UTC, datetime
from typing import Any, Final

from django.conf import settings
from django.db import DEFAULT_DB_ALIAS, connections
from django.utils import timezone
from django.utils.module_loading import import_string

import supervisor
from supervisor import errors
from supervisor.django.database import belongs, has_queue, is_one_of_several, queue_alias
from supervisor.django.interface import Task, TaskError, TaskResult, TaskResultStatus
from supervisor.model.outcome import CLASS_PREFIX, TIMEOUT_PREFIX, TRACEBACK_HEADER
from supervisor.model.steps import WAITS
from supervisor.patches.django_internals import set_return_value
from supervisor.runtime.tracebacks import KEPT_START_CHARS

_STATUS: Final = {
    "queued": TaskResultStatus.READY,
    "running": TaskResultStatus.RUNNING,
    "done": TaskResultStatus.SUCCESSFUL,
    "dead": TaskResultStatus.FAILED,
    "cancelled": TaskResultStatus.FAILED,
}
_FAILURES: Final = ("failed", "dead", "crashed")
_NAME: Final = re.compile(r"\w+")
_CLASS: Final = re.compile(rf"^{CLASS_PREFIX}(\S+)$", re.MULTILINE)


def result_id(database: str, job_id: int) -> str:
    """The id of a task's result: that of its job, after the alias of its *database* if the project has several."""
    return f"{database}:{job_id}" if is_one_of_several(database) else str(job_id)


def jobs_of(result: object) -> list[tuple[str, int]]:
    """The jobs that the id of a *result* may name, each after the alias of its database.

    A bare number is of the default database, or release 0.2.0 has given it in that of the router.
    """
    database, colon, number = str(result).rpartition(":")
    if not (number.isascii() and number.isdecimal() and len(number) < 20 and 0 < int(number) < 2**63):
        return []
    if colon:
        return [(database, int(number))] if database in connections and belongs(database) else []
    usual = queue_alias()
    or_default = usual != DEFAULT_DB_ALIAS and has_queue(DEFAULT_DB_ALIAS)
    return [(alias, int(number)) for alias in (usual, DEFAULT_DB_ALIAS)[: 1 + or_default]]


def task_of(kind: str) -> Task[..., Any] | None:
    """The task whose jobs have this *kind*. None if there is none: the job belongs to no task, or its code is gone."""
    try:
        found = import_string(kind)
    except ImportError:
        return None
    return found if isinstance(found, Task) else None


def read(job: Mapping[str, Any], task: Task[..., Any], backend: str, database: str) -> TaskResult[..., Any]:
    """The result of *task* whose job is *job*, a document of the statement `task_job`."""
    in_step = job["waits_for"] in WAITS
    waits = not in_step and job["attempts"] == 0 and job["run_at"] > job["created_at"]
    stored = _changed(
        task,
        priority=-job["priority"],
        queue_name=job["queue"],
        backend=backend,
        run_after=moment(job["run_at"]) if waits else None,
    )
    payload = job["payload"] or {}
    started_at = moment(job["started_at"] or _last_end(job))
    workers = runs_of(job["id"], job["attempts"])
    if job["locked_by"] and workers:
        workers[-1] = job["locked_by"]
    result: TaskResult[..., Any] = TaskResult(
        task=stored,
        id=result_id(database, job["id"]),
        status=_STATUS["running" if in_step else job["status"]],
        enqueued_at=moment(job["created_at"]),
        started_at=started_at,
        last_attempted_at=started_at,
        finished_at=moment(job["finished_at"]),
        args=payload.get("args", []),
        kwargs=payload.get("kwargs", {}),
        backend=backend,
        errors=_errors(job),
        worker_ids=workers,
    )
    set_return_value(result, job["value"])
    return result


def _changed(task: Task[..., Any], **changes: Any) -> Task[..., Any]:
    """A copy of *task* with other settings. They are not checked: those of old jobs may no longer be allowed."""
    made = object.__new__(type(task))
    for field in fields(task):
        object.__setattr__(made, field.name, changes.get(field.name, getattr(task, field.name)))
    return made


def new_result(
    task: Task[..., Any],
    database: str,
    job_id: int,
    args: list[Any],
    kwargs: dict[str, Any],
    *,
    enqueued_at: datetime | None = None,
    attempts: int = 0,
) -> TaskResult[..., Any]:
    """The result of *task* without a query. The task is queued, or its latest attempt begins now."""
    now = timezone.now()
    started_at = now if attempts else None
    return TaskResult(
        task=task,
        id=result_id(database, job_id),
        status=TaskResultStatus.RUNNING if attempts else TaskResultStatus.READY,
        enqueued_at=now if enqueued_at is None else of_project(enqueued_at),
        started_at=started_at,
        last_attempted_at=started_at,
        finished_at=None,
        args=args,
        kwargs=kwargs,
        backend=task.backend,
        errors=[],
        worker_ids=runs_of(job_id, attempts),
    )


def runs_of(job_id: int, attempts: int) -> list[str]:
    """A name for each attempt of a job."""
    return [f"{job_id}/{number}" for number in range(1, attempts + 1)]


def moment(text: str | None) -> datetime | None:
    """A time of the database, as `of_project` returns it."""
    return None if text is None else of_project(datetime.fromisoformat(text))


def of_project(when: datetime) -> datetime:
    """The aware time *when*, naive if the project's times are."""
    return when.astimezone(UTC) if settings.USE_TZ else timezone.make_naive(when)


def _last_end(job: Mapping[str, Any]) -> str | None:
    """When the last attempt ended. The database does not keep the start of a short attempt that failed."""
    kept = job["errors"] if isinstance(job["errors"], list) else []
    return next((entry["at"] for entry in reversed(kept) if entry.get("event") in _FAILURES), None)


def _errors(job: Mapping[str, Any]) -> list[TaskError]:
    kept = job["errors"] if isinstance(job["errors"], list) else []
    texts = [str(entry.get("error") or "") for entry in kept if entry.get("event") in _FAILURES]
    last = job["last_error"]
    if texts and last and last.startswith(texts[-1][:KEPT_START_CHARS]):
        texts[-1] = last  # long texts are shortened in the entries
    return [as_error(text) for text in texts if text]


def as_error(text: str) -> TaskError:
    """The error that is stored as *text*, in the form of Python's tracebacks. model/outcome.py writes these texts."""
    head, _, frames = text.partition(f"\n{TRACEBACK_HEADER}\n")
    lines = head.split("\n")
    while len(lines) > 1 and lines[-1].startswith("  "):  # the class and the causes
        lines.pop()
    message = "\n".join(lines)
    name = _NAME.match(message)
    path = _path(name[0] if name else "", head)
    if path.partition(".")[0] != "builtins" and name:
        message = path + message[name.end() :]
    return TaskError(
        exception_class_path=path, traceback=f"{TRACEBACK_HEADER}\n{frames}\n{message}\n" if frames else f"{message}\n"
    )


def _path(name: str, head: str) -> str:
    """The import path of an error's class. A failure without an exception, such as a crash, is a RuntimeError."""
    written = _CLASS.search(head)
    if written:
        return written[1]
    if name == "InvalidResult":  # Django raises this for a value without a JSON form
        return "builtins.TypeError"
    if name == TIMEOUT_PREFIX.removesuffix(":"):
        return "builtins.TimeoutError"
    for place in (builtins, supervisor, errors):
        found = getattr(place, name, None)
        if isinstance(found, type) and issubclass(found, BaseException):
            return f"{place.__name__}.{name}"
    return "builtins.RuntimeError"
