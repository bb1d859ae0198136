"""The class of the backend's results: Django's TaskResult, which knows if its return value is missing.

Always true: code cannot tell it from Django's class, except by `type`. It has the same name and the same fields, on
which the digest of a step's arguments depends. It equals Django's results, and is pickled as one. Equality ignores
the settings of `task`, because `get_result` cannot restore all that `using` has set.

Elsewhere: filling a result from a job (results.py).
"""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import fields
from typing import TYPE_CHECKING, Any, Final, SupportsIndex, cast

from supervisor.core.model.result_ids import job_id_of
from supervisor.django import interface
from supervisor.errors import ResultGone, ResultNotStored

if TYPE_CHECKING:
    PlainResult = interface.TaskResult[..., Any]
else:
    PlainResult = interface.TaskResult

_FIELD_NAMES: Final = tuple(field.name for field in fields(PlainResult))

EXPIRED: Final = "expired"

_refreshed: Final[ContextVar[list[str]]] = ContextVar("refreshed")
"""Why the value is missing, during a refresh. Django's `refresh` copies only the attributes that it knows."""


class TaskResult(PlainResult):
    """The result of a task."""

    __slots__ = ("_missing",)

    def mark_missing(self, why: str) -> None:
        """Note that the task has returned a value which is not stored. *why* is EXPIRED, or the remedy."""
        object.__setattr__(self, "_missing", why)
        _refreshed.get([]).append(why)

    @property
    def return_value(self) -> Any:
        """What the task has returned. Raises ResultNotStored, or ResultGone."""
        value, missing = super().return_value, getattr(self, "_missing", None)
        if missing is not None:
            job_id = job_id_of(self.id)
            raise ResultGone(job_id) if missing == EXPIRED else ResultNotStored(job_id, missing)
        return value

    def refresh(self) -> None:
        """Read the result again."""
        with self._following_missing_value():
            super().refresh()

    async def arefresh(self) -> None:
        """Do what `refresh` does, in async code."""
        with self._following_missing_value():
            await super().arefresh()

    @contextmanager
    def _following_missing_value(self) -> Generator[None]:
        token = _refreshed.set(missing := list[str]())
        try:
            yield
        finally:
            _refreshed.reset(token)
        object.__setattr__(self, "_missing", missing[-1] if missing else None)

    def _plain(self) -> PlainResult:
        plain = object.__new__(PlainResult)
        for name in _FIELD_NAMES:
            object.__setattr__(plain, name, getattr(self, name))
        return plain

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, interface.TaskResult):
            return NotImplemented
        return _compared(self) == _compared(cast("object", other))

    def __hash__(self) -> int:
        return hash(_compared(self))

    def __reduce_ex__(self, protocol: SupportsIndex) -> Any:
        # Caches and sessions outlive a rollback to a release without this class.
        return object.__new__, (PlainResult,), self._plain().__getstate__()


def _compared(result: Any) -> tuple[Any, ...]:
    return tuple(result.task.module_path if name == "task" else getattr(result, name) for name in _FIELD_NAMES)
