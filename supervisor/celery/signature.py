"""The signature of a Celery task, for `supervisor check`, edits and filters. Workers leave the call to Celery."""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any, Final

from celery import Task

from supervisor.celery import internals
from supervisor.core.model.annotations import inspect_signature
from supervisor.core.model.job import Job
from supervisor.core.model.signature import Mismatch
from supervisor.core.model.task_parameters import ParameterList, TaskParameters
from supervisor.core.model.task_signature import TaskSignature, call_in

_SIGNALS_WITH_THE_CALL: Final = frozenset({"task_received", "task_prerun"})


@dataclass(frozen=True, slots=True)
class _CelerySignature(TaskSignature):
    task: Any = None
    checked: ParameterList | None = None
    """The parameters with which `delay` compares each call, if it does."""

    def _mismatch_of(self, values: Mapping[str, Any], headers: str) -> Mismatch | None:
        """Compare only calls that the payload shows: message.py hides some, and arguments.py quotes some names."""
        args, kwargs = call_in(values)
        if not (args or kwargs) and '"bytes"' in values["celery"] and '"digests"' not in values["celery"]:
            return None
        call = {"args": args, "kwargs": {name.strip("'"): value for name, value in kwargs.items()}}
        if any("\\" in name for name in kwargs):
            return None
        if (mismatch := TaskSignature._mismatch_of(self, call, headers)) is None:
            return None
        # No class or decorator can be meant to supply an argument that `delay` demands.
        if mismatch.effect == "fails" or (self.checked is not None and self.checked.missing(*call_in(call))):
            has_receiver = not _SIGNALS_WITH_THE_CALL.isdisjoint(internals.connected_signals(self.task))
            return mismatch._replace(effect="likely_fails" if has_receiver else "fails")
        # Decorators often supply arguments, but seldom remove any.
        if reason := self.parameters.written.surplus(*call_in(call)):
            return Mismatch("likely_fails", reason)
        return mismatch


def _envelope(
    job: Job, args: list[Any] | None = None, kwargs: dict[str, Any] | None = None, celery: str = "{}"
) -> None: ...


def signature_of(kind: str, task: Any) -> TaskSignature:
    """The signature of *task*. Its class may change the arguments before the function gets them."""
    checker = internals.argument_checker_of(task)
    is_called_directly = all(
        getattr(task.__class__, method, None) is getattr(Task, method) for method in ("__call__", "before_start")
    )
    header = None if checker is None else inspect_signature(checker)
    outermost = header if is_called_directly else None
    checked = None if header is None else ParameterList(header, 0)
    return replace(
        _CelerySignature.of(kind, _envelope, TaskParameters(task.run, outermost)), task=task, checked=checked
    )
