"""Reads what a test has passed to name a kind of job: a string, a handler, or a task of Django or Celery."""

from collections.abc import Mapping
from typing import Any, NamedTuple

from supervisor.core.model.annotations import inspect_signature
from supervisor.core.model.finders import find_handler
from supervisor.core.model.handler import BoundHandler, registry
from supervisor.core.model.keys import Arguments, arguments_of_call


class Target(NamedTuple):
    """A kind of job.

    Attributes:
        arguments: Its parameters, if they are known. Those of a task have a position.
        names: The keys that its payload can have, or None if any key is possible.
    """

    kind: str
    arguments: Arguments
    names: frozenset[str] | None = None

    def by_name(self, payload: Mapping[str, Any]) -> dict[str, Any]:
        """Return *payload* and, if it is that of a task, also its `args` and `kwargs` under their parameters' names."""
        args = payload.get("args", [])
        kwargs = payload.get("kwargs", {})
        is_of_handler = any("position" not in argument for argument in self.arguments.values())
        if is_of_handler or not (isinstance(args, list) and isinstance(kwargs, dict)):
            return dict(payload)
        names = [name for name, argument in self.arguments.items() if argument["position"] is not None]
        return {**dict(zip(names, args, strict=False)), **kwargs, **payload}


def target_of(target: Any) -> Target:
    """Return the kind of job that *target* names. Raises TypeError."""
    if isinstance(target, str):
        handler = registry().get(target) or find_handler(target)
        return Target(target, {} if handler is None else handler.arguments)
    if isinstance(target, BoundHandler):
        owner = target._owner
        return Target(owner.kind, owner.arguments, frozenset({*owner.signature.fields, *owner.arguments}) or None)
    if isinstance(getattr(target, "module_path", None), str):
        return _target_of_task(target.module_path, target.func, target.takes_context)
    if hasattr(target, "apply_async") and hasattr(target, "run") and isinstance(target.name, str):
        return _target_of_task(target.name, target.run, 0)
    raise TypeError(f"expected a job's kind, a handler, or a task of Django or Celery, not {type(target).__name__}")


def _target_of_task(kind: str, function: Any, skipped_parameters: int) -> Target:
    arguments = arguments_of_call(function, skipped_parameters)
    takes_any = any(
        parameter.kind is parameter.VAR_KEYWORD for parameter in inspect_signature(function).parameters.values()
    )
    return Target(kind, arguments, None if takes_any else frozenset({"args", "kwargs", *arguments}))
