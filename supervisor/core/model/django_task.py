"""The type of a Django task, for functions that accept one without importing Django."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol, runtime_checkable

if TYPE_CHECKING:
    from supervisor.core.model.handler import Handler
    from supervisor.core.model.new_job import NewJob


@runtime_checkable
class DjangoTask[**P](Protocol):
    """A task that is declared with `supervisor.django.task`."""

    def new_job(self, *args: P.args, **kwargs: P.kwargs) -> NewJob: ...

    def _as_handler(self) -> Handler[...]: ...
