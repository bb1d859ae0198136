"""The payload of a bench's jobs, and the feature that they use. Processes read both from their environment."""

from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True, slots=True)
class Workload:
    """The text in each payload.

    Attributes:
        feature: What the jobs of a peer use: order, limit, unique, or a flow of peers/flows.py. Empty: nothing.
        keys, limit: How many keys the jobs share, and how many jobs of one key may run at once.
    """

    note: str
    feature: str = ""
    keys: int = 1
    limit: int = 0

    @property
    def env(self) -> dict[str, str]:
        """The variables that peers/shell.py and peers/shell.mjs read."""
        return {
            "BENCH_NOTE": self.note,
            "BENCH_FEATURE": self.feature,
            "BENCH_KEYS": str(self.keys),
            "BENCH_LIMIT": str(self.limit),
        }


NOTHING: Final = Workload("x" * 100)

EFFECTS: Final = "create table effect (n bigint not null)"
EFFECT: Final = "insert into effect (n) values (%s)"
"""What a job writes in its transaction."""
