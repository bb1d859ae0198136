"""Counts the compensations that wait for a person, for the dashboard, `supervisor doctor` and the metrics.

Elsewhere: when a compensation is held (features/follow_ups/sql/held.sql).
"""

from __future__ import annotations

from typing import Final, NamedTuple

from supervisor.adapters.operation import Operation
from supervisor.db.sending import ask

MOST_HELD: Final = 10_000
"""The most held compensations that are counted."""


class HeldCompensations(NamedTuple):
    """The dead workflows of one kind whose compensation waits for a decision. *first* is the lowest id."""

    kind: str
    jobs: int
    first: int

    @property
    def words(self) -> str:
        """What has happened, as a sentence without its full stop."""
        which = (
            f"Workflow {self.first} ({self.kind}) is"
            if self.jobs == 1
            else f"{self.jobs:,} workflows ({self.kind}) are"
        )
        return f"{which} dead because the code does not match the recorded steps, and nothing has been compensated yet"


def held(schema: str) -> Operation[list[HeldCompensations]]:
    """Count the held compensations by kind."""
    return [HeldCompensations(*row) for row in (yield from ask(schema, "held_compensations", limit=MOST_HELD))]
