"""The commands of Celery's remote control that change something. Only those that revoke are supported.

A revoke cancels jobs, and remembers ids and stamps for the tasks that are sent later.

Elsewhere: the commands that only read (inspection.py).
"""

import signal
import time
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any, Final

from celery import states

from supervisor.celery import internals, store
from supervisor.celery.backend import Backend
from supervisor.celery.message import unique_key_of
from supervisor.core.db.sending import array
from supervisor.core.runtime import this_worker

_REVOKED_STEP_TTL_S: Final = 30 * 86_400.0
_REVOKED_TTL_S: Final = 3 * 3600.0  # as in Celery; after that, a caller can use the id again
_CLEAN_UP_S: Final = 30.0  # between the signal of a revoke and the kill of the worker
_CACHE_TTL_S: Final = 0.02
_has_revokes_cache: Final[dict[str, tuple[bool, float, float]]] = {}


def execute_command(method: str, arguments: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Carry out a command, and return the replies. Raises NotImplementedError for all other commands."""
    if method == "revoke":
        signal_name = _signal_name(arguments.get("signal") or "SIGTERM") if arguments.get("terminate") else ""
        _revoke([str(task_id) for task_id in _as_list(arguments["task_id"])], signal_name)
    elif method != "revoke_by_stamped_headers":
        raise NotImplementedError(
            f"pg-supervisor does not support the remote control command {method!r}: see `supervisor status`, "
            "`supervisor jobs` and `supervisor queues`"
        )
    elif arguments.get("terminate"):
        raise NotImplementedError("pg-supervisor cannot find a running task by its stamps: terminate it by its id")
    else:
        for key in _stamp_keys(arguments["headers"]):
            store.put(key, "", _REVOKED_TTL_S)
    return [{"supervisor": {"ok": "revoked"}}]


def cancel(task_ids: Sequence[str]) -> list[str]:
    """Cancel the jobs of these tasks, also running ones, and return the ids that no worker holds."""
    return _cancel_jobs(task_ids, "celery_cancel", kill=False)


def termination_signal(task_id: str) -> int | None:
    """The signal with which this task was revoked while a worker held it. None if there is none."""
    key = f"revoked:{task_id}"
    name = dict(store.read([key])).get(key)
    return int(signal.Signals.__members__.get(name, signal.SIGTERM)) if name else None


def is_revoked(request: Mapping[str, Any], sent_at: datetime | None) -> bool:
    """Whether a task was revoked although its job is not cancelled."""
    prefix = "revoked step" if request["parent_id"] else "revoked"
    stamps = _stamp_keys(request.get("stamps") or {})
    return bool((stamps or _has_revokes(prefix, sent_at)) and store.read([f"{prefix}:{request['id']}", *stamps]))


def _has_revokes(prefix: str, sent_at: datetime | None) -> bool:
    """Whether any id may be revoked. For a moment, one answer serves all tasks that were sent before it."""
    if sent_at is None or this_worker.facts is None:
        return True
    has_revokes, queried_at, expires_at = _has_revokes_cache.get(prefix, (True, 0.0, 0.0))
    if (now := time.monotonic()) >= expires_at or sent_at.timestamp() >= queried_at:
        [(has_revokes, queried_at)] = store.execute("celery_has", key=prefix)
        _has_revokes_cache[prefix] = has_revokes, queried_at, now + _CACHE_TTL_S
    return has_revokes


def _signal_name(name_or_number: str | int) -> str:
    """Celery takes a number, or a name with or without SIG."""
    if isinstance(name_or_number, int):
        return next((member.name for member in signal.Signals if member == name_or_number), "SIGTERM")
    return "SIG" + name_or_number.upper().removeprefix("SIG")


def _cancel_jobs(task_ids: Sequence[str], statement: str, **arguments: Any) -> list[str]:
    """Cancel the jobs of these tasks with *statement*, and return the ids that no worker holds."""
    claimed_labels = {
        label for [label] in store.execute(statement, keys=array(map(unique_key_of, task_ids)), **arguments)
    }
    return [task_id for task_id in task_ids if unique_key_of(task_id) not in claimed_labels]


def _revoke(task_ids: Sequence[str], signal_name: str) -> None:
    """Revoke these tasks. Running ones get the signal *signal_name*, or finish if it is empty."""
    for task_id in task_ids:
        store.put(f"revoked:{task_id}", signal_name, _REVOKED_TTL_S)
        store.put(f"revoked step:{task_id}", "", _REVOKED_STEP_TTL_S)
    kill_after_s = 0 if signal_name == "SIGKILL" else _CLEAN_UP_S
    unclaimed_ids = _cancel_jobs(task_ids, "celery_revoke", kill=bool(signal_name), kill_after_s=kill_after_s)
    for task_id in unclaimed_ids if signal_name else ():  # they were not terminated
        store.put(f"revoked:{task_id}", "", _REVOKED_TTL_S)
    if isinstance(backend := internals.applications()[0].backend, Backend):  # `when_dead` tells the others
        for task_id in unclaimed_ids:
            if backend.get_state(task_id) in (states.PENDING, states.RETRY):
                backend.mark_as_revoked(task_id, "revoked")


def _stamp_keys(stamps: Mapping[str, Any]) -> list[str]:
    return [
        f"revoked stamp:{unique_key_of((name, value))}" for name, values in stamps.items() for value in _as_list(values)
    ]


def _as_list(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]
