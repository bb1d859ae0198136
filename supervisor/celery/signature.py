"""The signature of a Celery task, for `supervisor check`, edits and filters. Workers leave the call to Celery."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any, Final

from celery import Task

from supervisor.celery import internals
from supervisor.model.annotations import inspect_signature
from supervisor.model.hooks import StartHook, hooks
from supervisor.model.job import Job
from supervisor.model.signature import Mismatch
from supervisor.model.task_parameters import TaskParameters
from supervisor.model.task_signature import TaskSignature, call_in

_SIGNALS_WITH_THE_CALL: Final = frozenset({"task_received", "task_prerun"})
_START_SIGNALS: Final = frozenset({"celeryd_init", "worker_init", "celeryd_after_setup", "worker_process_init"})
"""`check` does not send these, so it cannot see which receivers they connect in a worker."""


@dataclass(frozen=True, slots=True)
class _CelerySignature(TaskSignature):
    task: Any = None

    def _mismatch_of(self, values: Mapping[str, Any], headers: str) -> Mismatch | None:
        """Compare only calls that the payload shows: message.py hides some, and arguments.py quotes some names."""
        args, kwargs = call_in(values)
        if not (args or kwargs) and '"bytes"' in values["celery"] and '"digests"' not in values["celery"]:
            return None
        call = {"args": args, "kwargs": {name.strip("'"): value for name, value in kwargs.items()}}
        if any("\\" in name for name in kwargs):
            return None
        mismatch = TaskSignature._mismatch_of(self, call, headers)
        if mismatch and _may_have_receiver(self.task):
            return mismatch._replace(effect="may_fail")
        return mismatch


def _may_have_receiver(task: Any) -> bool:
    """Whether a receiver could change a call of *task* in a worker, where a start hook may have connected it."""
    return not (_SIGNALS_WITH_THE_CALL | _START_SIGNALS).isdisjoint(internals.connected_signals(task)) or any(
        isinstance(hook, StartHook) and not hook.name.startswith("supervisor.") for hook in hooks().life
    )


def _envelope(
    job: Job, args: list[Any] | None = None, kwargs: dict[str, Any] | None = None, celery: str = "{}"
) -> None: ...


def signature_of(kind: str, task: Any) -> TaskSignature:
    """The signature of *task*. Its class may change the arguments before the function gets them."""
    checker = internals.argument_checker_of(task)
    is_called_directly = all(
        getattr(task.__class__, method, None) is getattr(Task, method) for method in ("__call__", "before_start")
    )
    outermost = inspect_signature(checker) if checker is not None and is_called_directly else None
    return replace(_CelerySignature.of(kind, _envelope, TaskParameters(task.run, outermost)), task=task)
