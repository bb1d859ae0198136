"""The configuration that a worker receives at startup."""

from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from supervisor.core.settings import Settings

COMPANION: Final = "companion"
"""The name of the companion process in logs and metrics files."""


class Role(StrEnum):
    """What a worker is for. All but the first are extra workers (README.md)."""

    REGULAR = "regular"
    RETIRED = "retired"
    QUARANTINE = "quarantine"
    SUSPECT = "suspect"
    ISOLATED = "isolated"

    @property
    def runs_alone(self) -> bool:
        """Whether the worker runs one call of a handler at a time, and is recycled only between two calls."""
        return self in (Role.SUSPECT, Role.ISOLATED)


@dataclass(frozen=True, slots=True)
class WorkerConfig:
    """What the parent passes to a new worker."""

    number: int
    name: str
    parent: int
    settings: Settings
    database_url: str
    metrics_dir: str
    is_companion: bool = False
    """Whether it is the companion process (service/worker/lifecycle/celery_companion.py), which runs no jobs."""
    is_first_start: bool = False
    """Whether no worker has been ready yet, so that the application may still change or refuse the settings."""
    role: Role = Role.REGULAR
    alias: int | None = None
    """A number that no living worker has, if a retired worker still uses `number`."""
    kind: str = ""
    """The kind for which an extra worker is started, if that is known."""
    timed_out_hook: str = ""
    """A lazy hook that has timed out in the previous worker for `kind`. This one only fails a job with that error."""
    working_patches: tuple[str, ...] = ()
    """The patches that have passed their probes in a regular worker."""

    @property
    def identity(self) -> int:
        """The number of its metrics files and of its process tags. No two living workers share it."""
        return self.number if self.alias is None else self.alias
