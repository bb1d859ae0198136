"""The payload of a bench's jobs and the wait of their handlers. Processes read both from their environment."""

import random
from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True, slots=True)
class Workload:
    """The text in each payload, and the milliseconds for which each handler waits."""

    note: str
    wait_ms: float

    @property
    def env(self) -> dict[str, str]:
        """The variables that peers/shell.py and peers/shell.mjs read."""
        return {"BENCH_NOTE": self.note, "BENCH_WAIT_MS": str(self.wait_ms)}


NOTHING: Final = Workload("x" * 100, 0)
CALLS: Final = Workload(random.Random(0).randbytes(1_000).hex(), 5)
"""Like calls of another service. The server cannot compress this text."""

EFFECTS: Final = "create table effect (n bigint not null)"
EFFECT: Final = "insert into effect (n) values (%s)"
"""What a job writes in its transaction."""
