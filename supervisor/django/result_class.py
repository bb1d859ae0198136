"""The class of the backend's results: Django's TaskResult, which warns if its return value has expired.

Always true: code cannot tell it from Django's class, except by `type`. It has the same name and the same fields, on
which the digest of a step's arguments depends. It equals Django's results, and is pickled as one. Equality ignores
the settings of `task`, because `get_result` cannot restore all that `using` has set.

Elsewhere: filling a result from a job (results.py).
"""

from __future__ import annotations

import logging
from collections.abc import Generator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import fields
from typing import TYPE_CHECKING, Any, Final, SupportsIndex, cast

from supervisor.django import interface

if TYPE_CHECKING:
    PlainResult = interface.TaskResult[..., Any]
else:
    PlainResult = interface.TaskResult

_FIELD_NAMES: Final = tuple(field.name for field in fields(PlainResult))

_expired_ids: Final[ContextVar[set[str]]] = ContextVar("expired_ids")
"""The expired results that were read during a refresh. Django's `refresh` copies only the attributes that it knows."""

logger = logging.getLogger("supervisor.django")


class TaskResult(PlainResult):
    """The result of a task."""

    __slots__ = ("_has_expired",)

    def mark_expired(self) -> None:
        """Note that the task has returned a value which is no longer stored."""
        object.__setattr__(self, "_has_expired", True)
        _expired_ids.get(set()).add(self.id)

    @property
    def return_value(self) -> Any:
        """What the task has returned. None, with a warning, if that has expired."""
        value = super().return_value
        if getattr(self, "_has_expired", False):
            logger.warning(
                "The return value of the task %s (id %s) has expired, so return_value is None. To keep return values "
                "longer, raise result_for in @task or in the backend's OPTIONS.",
                self.task.module_path,
                self.id,
            )
        return value

    def refresh(self) -> None:
        """Read the result again."""
        with self._following_expiry():
            super().refresh()

    async def arefresh(self) -> None:
        """Do what `refresh` does, in async code."""
        with self._following_expiry():
            await super().arefresh()

    @contextmanager
    def _following_expiry(self) -> Generator[None]:
        token = _expired_ids.set(expired_ids := set[str]())
        try:
            yield
        finally:
            _expired_ids.reset(token)
        object.__setattr__(self, "_has_expired", bool(expired_ids))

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
