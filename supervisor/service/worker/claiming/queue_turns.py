"""Keeps the weights of queues while the jobs of some of them are held (claim_route.py).

A claim that passes a held queue owes it the turns that its weight would have given it. Ordinary claims then read that
queue first. Until they have, only queues with a higher weight may pass it again.

Always true: nothing is owed if all weights are 1, or to a queue that is paused or has a limit.
"""

from collections.abc import Iterable, Mapping, Sequence, Set

from supervisor.core.model.claims import Lane, WorkAnswer


class QueueTurns:
    """The turns that one worker owes. *weights* has "*" for all unlisted queues."""

    def __init__(self, weights: Mapping[str, int]) -> None:
        self._weights = weights
        self.has_weights = any(weight != 1 for weight in weights.values())
        """Whether the queues have weights, so that turns must be counted."""
        self._owed: dict[tuple[str, str], float] = {}  # by the held queue and the one that has passed it
        self._restricted: Set[str] = frozenset()

    def weight(self, queue: str) -> int:
        """The weight of *queue*."""
        return self._weights.get(queue) or self._weights.get("*", 1)

    def owed_queues(self) -> set[str]:
        """The queues that are owed a turn."""
        return {held for (held, _), turns in self._owed.items() if turns >= 1}

    def allowed_to_overtake(self, held: Iterable[str], queue: str, wanted: int) -> int:
        """How many of the *wanted* jobs of *queue* may start before those of the *held* queues."""
        blocking_queues = [
            held_queue for held_queue in self._weighted(held) if self.weight(held_queue) >= self.weight(queue)
        ]
        return (
            int(all(self._owed.get((held_queue, queue), 0) < 1 for held_queue in blocking_queues))
            if blocking_queues
            else wanted
        )

    def note_overtaken(self, held: Iterable[str], queue: str, count: int) -> None:
        """Note that *count* jobs of *queue* have started before those of the *held* queues."""
        for held_queue in self._weighted(held):
            turns = self._owed.get((held_queue, queue), 0) + count * self.weight(held_queue) / self.weight(queue)
            # One round, so that no debt piles up.
            self._owed[held_queue, queue] = min(turns, sum(self._weights.values()))

    def note_claim(self, lanes: Sequence[Lane], answer: WorkAnswer) -> None:
        """Note an ordinary claim. If it read a queue first and found nothing there, that queue has had its turns."""
        self._restricted = answer.limited | {lanes[index].queue for index in answer.unread}
        queue = lanes[0].queue
        self.repay(queue, sum(job.queue == queue for job in answer.jobs))

    def repay(self, queue: str, count: int) -> None:
        """Note that *queue* was read first, and has yielded *count* jobs."""
        for pair in [pair for pair, turns in self._owed.items() if pair[0] == queue and turns >= 1]:
            self._owed[pair] -= count
            if not count or self._owed[pair] <= 0:
                del self._owed[pair]

    def _weighted(self, queues: Iterable[str]) -> list[str]:
        return [queue for queue in queues if self.has_weights and queue not in self._restricted]
