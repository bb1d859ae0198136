"""Pacing for connections: while jobs of a kind wait for the worker's pool, further jobs of that kind stay in the queue.

Always true: one job of the kind may wait, so that no connection is idle during a claim. The limit of a kind doubles
whenever it is reached and none of the kind's jobs is waiting.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Final

LONG_WAIT_S: Final = 0.1
"""A shorter wait for a connection limits nothing: short transactions run fastest if several wait in line."""


class ConnectionRule:
    """How many jobs of each kind one worker's pool can serve."""

    def __init__(self) -> None:
        self.limits: dict[str, int] = {}

    def held_kinds(self, running: Counter[str]) -> set[str]:
        """The kinds that have reached their limits."""
        return {kind for kind, limit in self.limits.items() if running[kind] >= limit}

    def observed(self, running: Counter[str], waits_s: Mapping[str, Sequence[float]], slots: int) -> None:
        """Note for how long each waiting job of each kind has waited."""
        for kind in self.held_kinds(running) - waits_s.keys():
            self.limits[kind] *= 2
            if self.limits[kind] >= slots:
                del self.limits[kind]
        for kind, kind_waits_s in waits_s.items():
            if kind in self.limits or max(kind_waits_s) >= LONG_WAIT_S:
                self.limits[kind] = running[kind] - len(kind_waits_s) + 1
