"""Reads what a test has passed to name a kind of job: a string, a handler, or a task of Django or Celery."""

from collections.abc import Mapping
from typing import Any, NamedTuple

from supervisor.model.annotations import inspected
from supervisor.model.finders import find
from supervisor.model.handler import BoundHandler, registry
from supervisor.model.keys import Arguments, arguments_of_call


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
        args, kwargs = payload.get("args", []), payload.get("kwargs", {})
        is_of_handler = any("position" not in argument for argument in self.arguments.values())
        if is_of_handler or not (isinstance(args, list) and isinstance(kwargs, dict)):
            return dict(payload)
        names = [name for name, argument in self.arguments.items() if argument["position"] is not None]
        return {**dict(zip(names, args, strict=False)), **kwargs, **payload}


def target_of(given: Any) -> Target:
    """Return the kind of job that *given* names. Raises TypeError."""
    if isinstance(given, str):
        handler = registry().get(given) or find(given)
        return Target(given, {} if handler is None else handler.arguments)
    if isinstance(given, BoundHandler):
        owner = given._owner
        return Target(owner.kind, owner.arguments, frozenset({*owner.signature.fields, *owner.arguments}) or None)
    if isinstance(getattr(given, "module_path", None), str):
        return _of_task(given.module_path, given.func, given.takes_context)
    if hasattr(given, "apply_async") and hasattr(given, "run") and isinstance(given.name, str):
        return _of_task(given.name, given.run, 0)
    raise TypeError(f"expected a job's kind, a handler, or a task of Django or Celery, not {type(given).__name__}")


def _of_task(kind: str, function: Any, skipped: int) -> Target:
    arguments = arguments_of_call(function, skipped)
    takes_any = any(parameter.kind is parameter.VAR_KEYWORD for parameter in inspected(function).parameters.values())
    return Target(kind, arguments, None if takes_any else frozenset({"args", "kwargs", *arguments}))
