"""Pacing for connections: while jobs of a kind wait for the worker's pool, further jobs of that kind stay in the queue.

A kind's limit is the number of its jobs that do not wait, plus one, so that no connection is idle during a claim. The
limit doubles whenever it is reached and none of the kind's jobs is waiting.

A job may call a service before it asks for a connection. That time is its *lead time*. Holding such a job shortens the
line only one lead time later, and an empty line takes as long to fill again. Therefore:

* A wait counts only once it is longer than the lead time. The shorter waits are the pool's reserve of work.
* The limit follows the line gradually, as a moving average over several lead times.

Always true: pacing does not leave the pool idle (tests/unit/test_connection_pacing.py). Nothing here reads a clock.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Final

LONG_WAIT_S: Final = 0.1
"""A shorter wait for a connection limits nothing: short transactions run fastest if several wait in line."""
_MAX_RESERVE_S: Final = 5.0  # far below the timeout of a wait
_SMOOTHING_LEADS: Final = 6.0  # the time constant of the limit, in lead times


class ConnectionRule:
    """How many jobs of each kind one worker's pool can serve."""

    def __init__(self) -> None:
        self.limits: dict[str, int] = {}
        self._fractions: dict[str, float] = {}  # by how much each limit has fallen towards the next lower number

    def held_kinds(self, running: Counter[str]) -> set[str]:
        """The kinds that have reached their limits."""
        return {kind for kind, limit in self.limits.items() if running[kind] >= limit}

    def observed(
        self,
        running: Counter[str],
        waits_s: Mapping[str, Sequence[float]],
        slots: int,
        leads_s: Mapping[str, float] | None = None,
        elapsed_s: float = 0.0,
    ) -> None:
        """Note for how long each waiting job of each kind has waited.

        Args:
            leads_s: The mean lead time of each kind's waiting jobs.
            elapsed_s: The time since the last observation.
        """
        for kind in self.held_kinds(running) - waits_s.keys():
            self.limits[kind] *= 2
            if self.limits[kind] >= slots:
                del self.limits[kind]
        for kind, kind_waits_s in waits_s.items():
            lead_s = leads_s[kind] if leads_s else 0.0
            reserve_s = min(lead_s, _MAX_RESERVE_S)
            if kind in self.limits or max(kind_waits_s) >= max(LONG_WAIT_S, reserve_s):
                target = running[kind] - sum(wait_s >= reserve_s for wait_s in kind_waits_s) + 1
                share = min(1.0, elapsed_s / (_SMOOTHING_LEADS * lead_s)) if lead_s > 0 else 1.0
                self._move_limit(kind, running[kind], target, share)

    def _move_limit(self, kind: str, running: int, target: int, share: float) -> None:
        """Move the limit by a *share* of its distance from *target*."""
        limit = self.limits.get(kind, running)
        if share < 1 and target < limit < running:  # no job starts anyway, so a further fall would only overshoot
            return
        fall, self._fractions[kind] = divmod(self._fractions.get(kind, 0.0) + share * (limit - target), 1)
        self.limits[kind] = limit - int(fall)
