"""What identifies a call in all runs of a job: its branch, its turn there, and a digest of its arguments.

Always true: a digest is the same in every process for equal values. It never contains an address, and no text of an
argument can be read from it.

Elsewhere: the names of branches (branches/tree.py); how a call finds its stored step (journal.py).
"""

from __future__ import annotations

from collections.abc import Sequence
from hashlib import blake2b
from typing import Final, NamedTuple

from supervisor.db.queries.steps import StoredStep
from supervisor.db.schema.constants import FORGOTTEN_ORIGIN

NO_DIGEST: Final = "-"
OUT_OF_TURN: Final = "+"
"""Ends the code of a step that a run need not come to in its turn: an earlier one was undone or passed over."""
FORGOTTEN: Final = FORGOTTEN_ORIGIN


class Origin(NamedTuple):
    """Who has asked for a step.

    Attributes:
        turn: Which use of the step's name this was in its branch, from 1.
        digest: Three parts, with dots between them: of the arguments; of the immutable values that the function has
            bound, such as the variables of a lambda; of the other ones. The later a part, the sooner it may differ.
            A call that cannot have arguments has NO_DIGEST as the first part, its item as the second, and
            the block of a transaction as the third.
        code: The handler's version at that time (versions.py), or a digest of its code.
        branch: The name of the branch. That of the handler itself is empty.
    """

    turn: int
    digest: str
    code: str
    branch: str

    @classmethod
    def of(cls, step: StoredStep) -> Origin:
        """That of *step*. Release 0.2.0 has stored none: its steps count as those of the handler itself."""
        turn, digest, code, branch = (step.origin or f"{step.number} - - ").split(" ", 3)
        return cls(int(turn), digest, code, branch)


def digest_of_jobs(salt: int, jobs: list[str]) -> str:
    """The digest of gathered *jobs*. Its parts: of their list; of the same without the order; their number."""
    return f"{part_of(salt, repr(jobs), None)}.{part_of(salt, repr(sorted(jobs)), None)}.{len(jobs)}"


def are_same_jobs(one: str, other: str) -> bool:
    """Whether two digests of gathered jobs mean the same ones, in any order."""
    return one.partition(".")[2] == other.partition(".")[2]


def places_in(have: Sequence[str], wanted: Sequence[str]) -> list[int] | None:
    """Where each digest of *wanted* stands in *have*. None unless the two differ just in their order."""
    if have == wanted or sorted(have) != sorted(wanted):
        return None
    places: dict[str, list[int]] = {}
    for place in reversed(range(len(have))):
        places.setdefault(have[place], []).append(place)
    return [places[one].pop() for one in wanted]


def are_other_places(one: str, other: str) -> bool:
    """Whether two digests of gathered jobs cannot mean the same job in each place."""
    same = [left == right for left, right in zip(one.split("."), other.split("."), strict=True)]
    return not same[0] and (same[1] or not same[2])


def part_of(salt: int, text: str, key: str | None) -> str:
    """One part of a digest. The step's own *key* is left out, because it follows from the origin."""
    return text and hash_of(f"{salt} {text.replace(key, '') if key else text}")


def is_blank(digest: str) -> bool:
    """Whether *digest* is that of a call without any arguments."""
    return digest.startswith(NO_DIGEST) or not digest.strip(".")


def hash_of(text: str) -> str:
    """A short digest of *text*."""
    return blake2b(text.encode("utf-8", "surrogatepass"), digest_size=6).hexdigest()
