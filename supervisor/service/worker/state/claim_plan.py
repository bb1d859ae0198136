"""Decides what a worker claims next, from a plain description of its state.

Always true: a worker claims no job that its recycling limits would not let it start. Nothing here has an effect or
reads a clock.

Elsewhere: sending the claim (claimer.py); how large a backlog is useful (claim_size.py).
"""

from dataclasses import dataclass
from typing import NamedTuple


class HeldKinds(NamedTuple):
    """The *kinds* that pacing leaves in the queue, except for jobs with a priority number below *urgent_below*."""

    kinds: frozenset[str]
    urgent_below: int


@dataclass(slots=True)
class PacingAllowance:
    """Pacing lets a claim take *jobs* that are not *held*. The first *starts* of them may start whatever their kind."""

    jobs: int
    starts: int
    held: HeldKinds | None
    may_grow: bool = False
    """Whether the next observation may allow more."""


@dataclass(slots=True)
class WorkerRoom:
    """For how many more jobs a worker has room."""

    jobs: int
    """In its slots and its backlog together."""
    startable_now: int
    """To start at once. Jobs that form a batch share a slot."""
    max_from_limited_queues: int
    """Of queues with a limit, whose jobs hold a permit and so must start promptly."""
    starts_left: int
    """Before the worker is recycled."""
    pacing: PacingAllowance
    keeps_order: bool = False
    """Whether no job may pass an older one. A claim by id can, because not every job is announced."""
    per_slot: int = 1
    """How many of the *startable_now* jobs are expected to share a slot."""


@dataclass(slots=True)
class ClaimPlan:
    """A claim of up to *limit* jobs. Pacing has *admitted* the first ones. `WorkerRoom` explains the other fields."""

    limit: int
    startable_now: int
    max_from_limited_queues: int
    admitted: int = 0
    held: HeldKinds | None = None
    by_id: bool = False
    slots: int = 0
    """How many slots are free."""
    pacing: PacingAllowance | None = None
    fills_batch: bool = False
    """Whether the claim only takes the rest of a batch."""


def plan_claim(room: WorkerRoom, *, only_by_id: bool = False, expiring: int = 0) -> ClaimPlan | None:
    """The claim to make if jobs may be due, or None.

    Args:
        only_by_id: Whether nothing is pending except for one job whose id is known.
        expiring: How many held jobs must start now, so that none misses its deadline.
    """
    limit = min(room.jobs, room.starts_left, expiring or room.pacing.jobs)
    if limit <= 0 or (room.pacing.held is not None and not room.startable_now):
        return None
    by_id = only_by_id and room.startable_now > 0 and room.pacing.held is None and not room.keeps_order
    admitted = min(expiring or room.pacing.starts, room.startable_now)
    slots = room.startable_now // room.per_slot
    return ClaimPlan(
        1 if by_id else limit,
        room.startable_now,
        room.max_from_limited_queues,
        admitted,
        room.pacing.held,
        by_id,
        slots,
        room.pacing,
    )
