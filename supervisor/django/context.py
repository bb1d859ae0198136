"""The context that a task of Django gets."""

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from supervisor.core.model.job import Job
from supervisor.django import interface

if TYPE_CHECKING:
    PlainContext = interface.TaskContext[..., Any]
else:
    PlainContext = interface.TaskContext


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskContext(PlainContext):  # type: ignore[misc]  # Django's is frozen too, but not in its stubs
    """The context passed to a task with `takes_context=True`.

    Use `job` for the features that handlers have, such as steps, progress and cancellation.

    Attributes:
        job: The job that is running the task.
    """

    job: Job
