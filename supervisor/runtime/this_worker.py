"""What a worker tells integrations that run in it, which get no arguments from it."""

from __future__ import annotations

from typing import NamedTuple


class WorkerFacts(NamedTuple):
    """A worker. *shared_dir* belongs to its supervisor, and lasts as long as that."""

    number: int
    database_url: str
    schema: str
    shared_dir: str


imports_handlers = False
"""Whether this process imports the handlers for workers, and not for a command or a test."""
facts: WorkerFacts | None = None
"""None outside of workers."""
