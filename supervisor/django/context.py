"""The context that a task of Django gets."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from supervisor.django import interface
from supervisor.model.job import Job

if TYPE_CHECKING:
    PlainContext = interface.TaskContext[..., Any]
else:
    PlainContext = interface.TaskContext


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskContext(PlainContext):  # type: ignore[misc]  # Django's is frozen too, but not in its stubs
    """What a task with `takes_context=True` gets. `job` offers what handlers have: steps, progress, cancellation.

    Attributes:
        job: The job that runs the task.
    """

    job: Job
