"""Finds out whether `argsrepr` or `kwargsrepr` hide a task's arguments, and what operators see in their place.

Celery writes both headers for every task, so a caller has set one if it differs from what Celery would have written.
Only `before_task_publish` has the arguments as they were before serialization, which that comparison needs.

Always true: a hidden value is stored only inside the message, and no view shows that (core/model/hidden_arguments.py).
"""

import ast
from contextvars import ContextVar
from typing import Any, Final

from supervisor.celery import internals

_MASK: Final = "***"
_MAX_SHOWN_CHARS: Final = 200
_MAX_PARSED_CHARS: Final = 10_000

_usual_headers: Final[ContextVar[tuple[object, dict[str, set[str]]] | None]] = ContextVar("celery_reprs", default=None)


def note_arguments(body: Any, headers: dict[str, Any], **_: Any) -> None:
    """A receiver of `before_task_publish`. Later receivers may still change the headers."""
    if isinstance(body, tuple | list) and (apps := internals.applications()):
        usual = {"argsrepr": internals.usual_reprs(apps, "argsrepr", body[0])}
        usual["kwargsrepr"] = internals.usual_reprs(apps, "kwargsrepr", body[1])
        _usual_headers.set((headers.get("id"), usual))


def hiding_headers(headers: dict[str, Any]) -> list[str]:
    """Which of `argsrepr` and `kwargsrepr` the caller has set, in the message that is being published."""
    task_id, usual = _usual_headers.get() or (None, {})
    if task_id != headers.get("id"):
        return []
    return [name for name, texts in usual.items() if (text := headers.get(name)) is not None and str(text) not in texts]


def shown_args(args: list[Any], text: str) -> list[Any]:
    """One value for each of *args*, taken from the *text* of `argsrepr`."""
    values = _parse(text)
    if isinstance(values, tuple | list) and len(values) == len(args):
        return list(values)
    return [text[:_MAX_SHOWN_CHARS] or _MASK] * len(args)


def shown_kwargs(kwargs: dict[str, Any], text: str) -> dict[str, Any]:
    """One value for each of *kwargs*, taken from the *text* of `kwargsrepr`."""
    values = _parse(text)
    if isinstance(values, dict):
        return {name: values.get(name, _MASK) for name in kwargs}
    return dict.fromkeys(kwargs, text[:_MAX_SHOWN_CHARS] or _MASK)


def _parse(text: str) -> object:
    try:
        return ast.literal_eval(text) if len(text) <= _MAX_PARSED_CHARS else None
    except ValueError, SyntaxError, TypeError, RecursionError, MemoryError:  # any text is allowed
        return None
