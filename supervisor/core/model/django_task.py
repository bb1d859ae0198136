"""The type of a Django task, for functions that accept one without importing Django."""

from typing import Protocol, runtime_checkable

lazy from supervisor.core.model.handler import Handler
lazy from supervisor.core.model.new_job import NewJob


@runtime_checkable
class DjangoTask[**P](Protocol):
    """A task that is declared with `supervisor.django.task`."""

    def new_job(self, *args: P.args, **kwargs: P.kwargs) -> NewJob: ...

    def _as_handler(self) -> Handler[...]: ...
