"""The class of the backend's results: Django's TaskResult, which warns if its return value has expired.

Always true: code cannot tell it from Django's class, except by `type`. It has the same name and the same fields, on
which the digest of a step's arguments depends. It equals Django's results, and is pickled as one.

Elsewhere: filling a result from a job (results.py).
"""

from __future__ import annotations

import logging
from dataclasses import fields
from typing import TYPE_CHECKING, Any, Final, SupportsIndex

from supervisor.django import interface

if TYPE_CHECKING:
    PlainResult = interface.TaskResult[..., Any]
else:
    PlainResult = interface.TaskResult

_FIELD_NAMES: Final = tuple(field.name for field in fields(PlainResult))

logger = logging.getLogger("supervisor.django")


class TaskResult(PlainResult):
    """The result of a task."""

    __slots__ = ("_has_expired",)

    def mark_expired(self) -> None:
        """Note that the task has returned a value which is no longer stored."""
        object.__setattr__(self, "_has_expired", True)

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
        self._adopt(self.task.get_backend().get_result(self.id))

    async def arefresh(self) -> None:
        """Do what `refresh` does, in async code."""
        self._adopt(await self.task.get_backend().aget_result(self.id))

    def _adopt(self, current: PlainResult) -> None:
        for name in interface.TASK_REFRESH_ATTRS:
            object.__setattr__(self, name, getattr(current, name))
        object.__setattr__(self, "_has_expired", getattr(current, "_has_expired", False))

    def _plain(self) -> PlainResult:
        plain = object.__new__(PlainResult)
        for name in _FIELD_NAMES:
            object.__setattr__(plain, name, getattr(self, name))
        return plain

    def __eq__(self, other: object) -> bool:
        return self._plain() == (other._plain() if isinstance(other, TaskResult) else other)

    def __hash__(self) -> int:
        return hash(self._plain())

    def __reduce_ex__(self, protocol: SupportsIndex) -> Any:
        # Caches and sessions outlive a rollback to a release without this class.
        return object.__new__, (PlainResult,), self._plain().__getstate__()
