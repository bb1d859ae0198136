"""What a worker knows from its start."""

from dataclasses import dataclass

from supervisor.settings import Settings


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
