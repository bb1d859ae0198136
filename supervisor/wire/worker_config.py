"""The configuration that a worker receives at startup."""

from dataclasses import dataclass
from typing import Final

from supervisor.settings import Settings

COMPANION: Final = "companion"
"""The name of the companion process in logs and metrics files."""


@dataclass(frozen=True, slots=True)
class WorkerConfig:
    """What the parent passes to a new worker."""

    number: int
    name: str
    parent: int
    settings: Settings
    database_url: str
    metrics_dir: str
    as_release: str
    is_companion: bool = False
    """Whether it is the companion process (worker/celery_companion.py), which runs no jobs."""
