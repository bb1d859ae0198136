"""Divides the room in extra workers among the regular workers, so that two do not claim jobs for one process.

The workers with the most free slots get the room. But any worker may be woken for a new job. So once the room of a kind
has gone unused for a moment, each worker may claim one of its jobs.

Elsewhere: how much room there is (extra_workers.py); keeping a claim within it (service/worker/state/offered_room.py).
"""

import asyncio
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from typing import Final

from supervisor.service.parent.workers.isolation.loans import Loans
from supervisor.service.parent.workers.processes.fleet import Fleet
from supervisor.service.parent.workers.processes.worker_process import WorkerProcess
from supervisor.service.wire.hand_over_messages import Offer

_UNUSED_S: Final = 0.1


class Offers:
    """What each regular worker has been offered. *on_more_room* is called when `distribute` would offer more."""

    def __init__(self, fleet: Fleet, loans: Loans, on_more_room: Callable[[], None]) -> None:
        self._fleet = fleet
        self._loans = loans
        self._on_more_room = on_more_room
        self._sent_offers: dict[WorkerProcess, Offer] = {}
        self._hand_over_counts: Counter[WorkerProcess] = Counter()
        self._unused_since: dict[str, float] = {}
        self._timer: asyncio.TimerHandle | None = None
        fleet.on_gone.add(self._on_worker_exit)

    def note_hand_over(self, worker: WorkerProcess, kind: str) -> None:
        """Note that *worker* has handed over a call of *kind*."""
        self._hand_over_counts[worker] += 1
        self._unused_since.pop(kind, None)
        if (last_offer := self._sent_offers.get(worker)) is not None and last_offer.room.get(kind):
            self._sent_offers[worker] = replace(last_offer, room={**last_offer.room, kind: last_offer.room[kind] - 1})

    def distribute(self, total: Offer) -> None:
        """Send each worker its share of the *total* room, if that has changed."""
        now, room = time.monotonic(), total.room
        self._unused_since = {kind: self._unused_since.get(kind, now) for kind, calls in room.items() if calls}
        workers = [worker for worker in self._fleet.ready() if not worker.retiring]
        loads = {worker: worker.load + self._loans.slots_lent_by(worker.number) for worker in workers}
        workers.sort(key=loads.__getitem__)
        coming = {kind: level(calls, [loads[worker] for worker in workers]) for kind, calls in total.coming.items()}
        shares: dict[str, list[int]] = {}
        for kind, calls in room.items():
            held = [
                self._sent_offers[worker].room.get(kind, 0) if worker in self._sent_offers else 0 for worker in workers
            ]
            is_unused = now - self._unused_since.get(kind, now) >= _UNUSED_S
            shares[kind] = [-(-calls // len(workers)) for _ in workers] if is_unused else divide(calls, held)
            if calls and 0 in shares[kind] and self._timer is None:
                self._timer = asyncio.get_running_loop().call_later(_UNUSED_S, self._timed_out)
        for index, worker in enumerate(workers):
            offer = replace(
                total,
                room={kind: shares[kind][index] for kind in room},
                coming={kind: coming[kind][index] for kind in coming},
                seen=self._hand_over_counts[worker],
            )
            if offer != self._sent_offers.get(worker, Offer()):
                self._sent_offers[worker] = offer
                worker.send(offer)

    def _timed_out(self) -> None:
        self._timer = None
        self._on_more_room()

    def _on_worker_exit(self, worker: WorkerProcess) -> None:
        self._sent_offers.pop(worker, None)
        self._hand_over_counts.pop(worker, None)


def divide(calls: int, held: list[int]) -> list[int]:
    """Divide *calls* among workers, the first ones first. They keep what they have *held*: a claim may be under way."""
    shares = []
    for count in held:
        shares.append(min(count, calls))
        calls -= shares[-1]
    for _ in range(calls if shares else 0):
        shares[shares.index(min(shares))] += 1
    return shares


def level(calls: int, loads: list[int]) -> list[int]:
    """Divide *calls* among workers with these ascending *loads*, so that the loads become as even as possible."""
    shares = [0] * len(loads)
    for index in reversed(range(len(loads))):
        even_load = (calls + sum(loads[: index + 1])) // (index + 1)
        shares[index] = max(0, even_load - loads[index])
        calls -= shares[index]
    return shares
