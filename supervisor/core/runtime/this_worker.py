"""Process-wide information about the current worker, for integrations that cannot receive it as arguments."""

from collections.abc import Sequence
from typing import Any, NamedTuple, Protocol


class WorkerFacts(NamedTuple):
    """A worker's identity. *shared_dir* belongs to its supervisor, and exists until that supervisor exits."""

    number: int
    database_url: str
    schema: str
    shared_dir: str


class RunOptions(NamedTuple):
    """The settings that are known during the import of the handlers. *concurrency* counts simultaneous Celery tasks."""

    log_level: str = "info"
    concurrency: int = 1
    queues: Sequence[str] = ("*",)
    log_format: str = "auto"
    excluded_queues: Sequence[str] = ()
    is_concurrency_set: bool = False


class Integration(Protocol):
    """A framework whose applications expect a main process that forks its workers: Celery."""

    def prepare(self) -> None:
        """Called after the import of all handlers: before the first fork, or in each process that imports them."""

    def processes(self) -> int | None:
        """The number of worker processes that the application asks for, if it may and does."""

    def refusals(self, settings: Any) -> list[str]:
        """Why a supervisor with these settings must not run the application."""

    def run_companion(self, companion: Any, settings: Any) -> None:
        """The work of the companion process (celery_companion.py). It returns when the supervisor stops."""


integration: Integration | None = None
run_options = RunOptions()
imports_handlers = False
"""Whether this process imports the handlers for workers, and not for a command or a test."""
is_offline = False
"""Whether this process cannot open connections, because it runs a check or a dry run."""
facts: WorkerFacts | None = None
"""None outside of workers."""
