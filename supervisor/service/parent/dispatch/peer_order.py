"""Decides how long a supervisor leaves a single new job to its *peers*, the other supervisors that have room.

All supervisors that serve the job's queue and kind stand in a ring, ordered by id. The job's id says where the line
begins:

    the first          claims at once
    the second         waits 30 ms
    every other one    waits 60 to 75 ms

A supervisor whose workers all compute goes last. It would lose a race too, and the job would share an interpreter.

Always true: no supervisor that serves a job waits longer than LONGEST_WAIT_S, whatever it believes about its peers. So
any number of peers may be full, frozen or gone. Nothing here has an effect or reads a clock.

Elsewhere: what happens after the wait (deferred_jobs.py); who the peers are (peers.py).
"""

from collections.abc import Sequence, Set
from typing import Final, NamedTuple

from supervisor.core.model.claims import ServedQueues

MAX_RACING: Final = 3  # a race of so few supervisors costs no more than their checks would
SECOND_WAIT_S: Final = 0.03
LONGEST_WAIT_S: Final = 0.075
_STAGGER_S: Final = 0.015  # the checks of the others do not all arrive together


class Claimant(NamedTuple):
    """A supervisor, with the queues and kinds that it serves. If *kinds* is None, it takes any kind."""

    id: int
    queues: ServedQueues
    kinds: Set[str] | None = None


def serves(claimant: Claimant, queue: str, kind: str) -> bool:
    """Whether *claimant* claims jobs of *kind* from *queue*."""
    return claimant.queues.include(queue) and (claimant.kinds is None or kind in claimant.kinds)


def seconds_to_wait(
    own: Claimant, peers: Sequence[Claimant], queue: str, kind: str, job_id: int, *, is_computing: bool = False
) -> float | None:
    """How long the supervisor *own* leaves the job to its *peers*. None means that it need not look at the job."""
    if len(peers) < MAX_RACING:
        return 0.0
    if not serves(own, queue, kind):
        return None
    others = [peer.id for peer in peers if serves(peer, queue, kind)]
    if len(others) < MAX_RACING:
        return 0.0
    if is_computing:
        return LONGEST_WAIT_S
    size = len(others) + 1
    # Consecutive jobs go round the ring. Each lap begins one place later, or else every n-th job, which may be the
    # only expensive kind, would always have the same supervisor.
    first = job_id + job_id // size
    place = (sum(other < own.id for other in others) - first) % size
    if place == 0:
        return 0.0
    if place == 1:
        return SECOND_WAIT_S
    return LONGEST_WAIT_S - _STAGGER_S * (size - 1 - place) / (size - 3)
