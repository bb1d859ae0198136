"""Keeps a worker from prefetching jobs whose handler has `max_crashes=0`.

When a machine is lost, nobody can tell which of its jobs had started, so all of its jobs with `max_crashes=0` are dead.
A worker therefore claims one only if it can start it at once.

A claim cannot know in advance which kinds it will find. If it finds a guarded job beyond the free slots, it releases
that job again before it commits (`work_guarded` in db/queries/worker.sql). That is correct but wasteful, so the worker
prefetches only after it has seen a number of other jobs in a row.
"""

from collections.abc import Iterable, Mapping
from typing import Final

from supervisor.model.claims import ClaimedJob
from supervisor.model.handler import Handler

_PREFETCH_AFTER: Final = 16


def guarded_kinds(handlers: Mapping[str, Handler[...]]) -> frozenset[str]:
    """The kinds whose jobs must not wait in a worker. The jobs of a batch handler have to, to form a batch."""
    return frozenset(kind for kind, handler in handlers.items() if handler.max_crashes == 0 and not handler.batch)


class PrefetchGuard:
    """The guarded kinds of one worker, and how long ago it last claimed one."""

    def __init__(self, kinds: frozenset[str]) -> None:
        self.kinds = kinds
        self._others_in_a_row = 0

    @property
    def prefetch(self) -> int:
        """How many jobs the next claim may ask for beyond those that can start at once."""
        return max(0, self._others_in_a_row - _PREFETCH_AFTER)

    def claimed(self, jobs: Iterable[ClaimedJob]) -> None:
        """Record the kinds that a claim has found."""
        for job in jobs:
            self._others_in_a_row = 0 if job.kind in self.kinds else self._others_in_a_row + 1
