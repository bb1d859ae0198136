"""The payload of a bench's jobs and the wait of their handlers. Processes read both from their environment."""

import random
from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True, slots=True)
class Workload:
    """The text in each payload, and the milliseconds for which each handler waits.

    Attributes:
        feature: What the jobs of a peer use: order, limit or unique. Empty: nothing.
        keys, limit: How many keys the jobs share, and how many jobs of one key may run at once.
    """

    note: str
    wait_ms: float
    feature: str = ""
    keys: int = 1
    limit: int = 0

    @property
    def env(self) -> dict[str, str]:
        """The variables that peers/shell.py and peers/shell.mjs read."""
        return {
            "BENCH_NOTE": self.note,
            "BENCH_WAIT_MS": str(self.wait_ms),
            "BENCH_FEATURE": self.feature,
            "BENCH_KEYS": str(self.keys),
            "BENCH_LIMIT": str(self.limit),
        }


NOTHING: Final = Workload("x" * 100, 0)
CALLS: Final = Workload(random.Random(0).randbytes(1_000).hex(), 5)
"""Like calls of another service. The server cannot compress this text."""

EFFECTS: Final = "create table effect (n bigint not null)"
EFFECT: Final = "insert into effect (n) values (%s)"
"""What a job writes in its transaction."""
