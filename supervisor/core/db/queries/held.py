"""Counts the workflows that wait for other code, for the dashboard, `supervisor doctor` and the metrics.

Elsewhere: when a compensation is held (core/features/failure_handlers/sql/held.sql).
"""

from typing import Final, NamedTuple

from supervisor.core.adapters.operation import Operation
from supervisor.core.db.sending import ask

MAX_HELD: Final = 10_000
"""The most workflows that a count reads."""


class HeldCompensations(NamedTuple):
    """The dead workflows of one kind whose compensation waits for a decision. *first* is the lowest id."""

    kind: str
    jobs: int
    first: int

    @property
    def words(self) -> str:
        """What has happened, as a sentence without its full stop."""
        subject = (
            f"Workflow {self.first} ({self.kind}) is"
            if self.jobs == 1
            else f"{self.jobs:,} workflows ({self.kind}) are"
        )
        return f"{subject} dead because the deployed code cannot continue, and nothing has been compensated yet"


def count_held_compensations(schema: str) -> Operation[list[HeldCompensations]]:
    """Count the held compensations by kind."""
    return [HeldCompensations(*row) for row in (yield from ask(schema, "held_compensations", limit=MAX_HELD))]


class StrandedWorkflows(NamedTuple):
    """The workflows of one kind that need a newer *version* than the deployed one. *first* is the lowest id."""

    kind: str
    jobs: int
    first: int
    version: int

    @property
    def words(self) -> str:
        """What has happened, as a sentence without its full stop."""
        subject = f"Workflow {self.first}" if self.jobs == 1 else f"{self.jobs:,} workflows such as job {self.first}"
        return f"{subject} ({self.kind}) started under version {self.version}, and cannot resume on older code"


def count_stranded_workflows(schema: str) -> Operation[list[StrandedWorkflows]]:
    """Count the workflows that a rollback has stranded, by kind."""
    return [StrandedWorkflows(*row) for row in (yield from ask(schema, "stranded_workflows", limit=MAX_HELD))]
