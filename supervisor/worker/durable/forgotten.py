"""Which key a step gets after its job has forgotten steps: by `retry --from`, `--from-start` or an undo.

The rule: a forgotten step's key goes to the call that repeats this step, unless it was undone, and to no other call.

    a call has the name and the arguments of a forgotten step             it repeats that step
    none that is still to be repeated had its branch and turn             it is new
    it is the only use of its name, outside of loops                      it repeats it, with corrected arguments
    its arguments only name its item                                      it is new
    all repeated steps of other names have returned what they did before  it repeats it: the handler goes the same way
    anything else                                                         it has no key. To ask for one stops the job

Always true: the choice is stored in the step's origin before its function runs, and no two steps hold one key.

Elsewhere: writing the header (`remember_keys` in db/schema/functions/057_steps_repair.sql); the keys (steps.py).
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass, field
from hashlib import sha256
from typing import TYPE_CHECKING, Final, NamedTuple

from supervisor.model.steps import FORGOTTEN_HEADER, MAX_FORGOTTEN
from supervisor.worker.durable.origin import FORGOTTEN, Origin, is_partial, likeness

if TYPE_CHECKING:
    from supervisor.db.queries.steps import StoredStep
    from supervisor.model.claims import ClaimedJob
    from supervisor.worker.durable.branches import Tree
    from supervisor.worker.durable.call import Call

UNDECIDED: Final = "?"
"""As `Origin.key`: the step has no key."""
_ANSWERED: Final = "!"
"""Follows the key of a step that a person has called new, with the count of forgettings at that time."""
_UNDONE: Final = "undone"


class Seat(NamedTuple):
    """What a key is made from: a use of a name in a branch, *after* so many forgettings if it had been used before."""

    branch: str
    turn: int
    after: int = 0

    def __str__(self) -> str:
        return f"{self.turn}/{self.after} {self.branch}"

    @classmethod
    def read(cls, text: str) -> Seat:
        """Read what `str` has written."""
        numbers, _, branch = text.partition(" ")
        return cls(branch, *map(int, numbers.split("/")))

    @classmethod
    def of(cls, step: StoredStep) -> Seat | None:
        """The seat of *step*. None if it is undecided."""
        if step.origin is None:
            return cls("", step.number)
        origin = Origin.read(step.origin)
        if not origin.key:
            return cls(origin.branch, origin.turn)
        return None if origin.key == UNDECIDED else cls.read(bytes.fromhex(origin.key.partition(_ANSWERED)[0]).decode())


class _Use(NamedTuple):
    """The latest step that has held *seat*. `digest` is empty if release 0.2.0 has stored it."""

    noted: int
    outcome: str
    turn: int
    digest: str
    branch: str
    seat: Seat


@dataclass(slots=True)
class _Family:
    """The uses of one name and its former ones."""

    by_seat: dict[Seat, _Use] = field(default_factory=dict)
    by_place: dict[tuple[str, int], _Use] = field(default_factory=dict)
    by_item: dict[str, list[_Use]] = field(default_factory=dict)


class ForgottenKeys:
    """What the header of *job* says about its forgotten steps, and which steps hold their keys now."""

    def __init__(self, job: ClaimedJob, tree: Tree) -> None:
        header = json.loads(job.headers)[FORGOTTEN_HEADER]
        self._job_id = job.id
        self._tree = tree
        self._count: int = header["count"]
        self._too_many = header["steps"] is None
        self._uses = sorted(
            ((_Use._make((*use, Seat.read(seat))), name) for name, uses in (header["steps"] or {}).items()
             for seat, use in uses.items()),
        )  # fmt: skip
        self._families: tuple[int, dict[str, _Family]] = (-1, {})
        self._holders: dict[Seat, dict[str, str]] = {}  # the names and digests of the steps that have each seat
        self._answered: set[str] = set()
        self._unread: list[StoredStep | Call] = []  # repeated steps whose outcomes are still to be compared
        self._changed: set[str] = set()

    @classmethod
    def of(cls, job: ClaimedJob, tree: Tree) -> ForgottenKeys | None:
        """None if *job* has forgotten nothing."""
        return (
            cls(job, tree) if FORGOTTEN_HEADER in job.headers and FORGOTTEN_HEADER in json.loads(job.headers) else None
        )

    def open(self, steps: Sequence[StoredStep]) -> list[StoredStep]:
        """Take note of the stored *steps*. Return them, with the new keys that `jobs answer --again` has given."""
        keyed = {step: Origin.read(step.origin or FORGOTTEN).key for step in steps}
        answer = f"{_ANSWERED}{self._count}"
        for step, key in keyed.items():
            if key.endswith(answer) or (key == UNDECIDED and step.state == "failed" and step.value is None):
                self._answered.add(step.name)
        found = []
        for step, key in keyed.items():
            if key == UNDECIDED and step.state != "done" and self._is_answered(step.name):
                origin = Origin.read(step.origin or "")
                found.append(_with_key(step, _as_key(Seat(origin.branch, origin.turn, self._count)) + answer))
            else:
                found.append(step)
            self._hold(found[-1])
            if key:
                self._unread.append(step)
        return found

    def expected(self, name: str, branch: str, turn: int) -> Seat:
        """The seat that this use of *name* gets if its arguments turn out to be as before."""
        family = self._family(name)
        use = family.by_place.get((branch, turn))
        return self._new(family, branch, turn) if use is None or use.outcome == _UNDONE else use.seat

    def choose(self, call: Call) -> None:
        """Give the new step of *call* its key."""
        if call.is_action and call.kind != "sleep":
            seat = self._seat_for(call)
            if seat is None and self._is_answered(call.name):
                seat = Seat(call.lineage.name, call.turn, self._count)
            call.step = _with_key(call.stored, UNDECIDED if seat is None else _as_key(seat))
            self._hold(call.step)
            self._unread.append(call)

    def why_undecided(self, label: str) -> str:
        """What a person can do about the step *label*, which has no key."""
        cause, others = "its arguments do not show whether it repeats a forgotten step", "calls of its name"
        if self._too_many:
            cause, others = f"the job has forgotten more than {MAX_FORGOTTEN} steps, and their keys", "steps"
        answer = f"supervisor jobs answer {self._job_id} {label!r}"
        return (
            f"{cause}, so its step_key is unknown. If this call has had its effect already: {answer} --value JSON. "
            f"If not, give new keys to it and to later {others} that are in the same doubt: {answer} --again"
        )

    def _seat_for(self, call: Call) -> Seat | None:
        if self._too_many:
            return None
        family, place, item = self._family(call.name), (call.lineage.name, call.turn), call.item
        new, own = self._new(family, *place), family.by_place.get(place)
        if own is not None and not own.digest:
            return own.seat if self._is_free(own, call) else new
        as_before = own is not None and own.digest == call.digest and not is_partial(own.digest)
        if own is not None and as_before and self._is_free(own, call):
            return own.seat
        alike = family.by_item.get(_item_of(call.digest), []) if _item_of(call.digest) else []
        same = [use for use in alike if use.digest == call.digest]
        if not same and item.is_shown:  # what else the function has bound may differ
            same = [use for use in alike if likeness(use.digest, call.digest) > 1]
        free = next((use for use in sorted(same, key=lambda use: use is not own) if self._is_free(use, call)), None)
        if own is not None and as_before and own.outcome == _UNDONE and (free is None or free.noted <= own.noted):
            return new  # `free` is another use with equal arguments, and not this one as it was repeated elsewhere
        shared = sum(use.noted == same[-1].noted for use in same) > 1 or (item.in_loop and not item.is_shown)
        if same and not (shared and is_partial(call.digest)):
            mistaken = any(likeness(self._holder(use, call) or call.digest, call.digest) < 2 for use in same)
            return free.seat if free is not None else None if mistaken else new
        if own is None or not self._is_free(own, call):  # if one is `free`, its arguments hide the item
            return None if free is not None and (own is None or self._has_changed(call)) else new
        in_root = not call.lineage.name
        if len(family.by_place) == 1 and not item.in_loop and (in_root or not item.is_all):
            return own.seat
        is_other = item.is_all and _item_of(own.digest) != _item_of(call.digest)
        if is_other and (item.in_loop or (not in_root and len(family.by_place) > 1)):
            return new
        in_order = self._tree.alone or call.receiver is not call.branch or not item.in_loop
        return own.seat if in_order and not self._has_changed(call) else None

    def _new(self, family: _Family, branch: str, turn: int) -> Seat:
        """A seat that no known step has held. If possible, that of a call which was lost before it was stored."""
        seat = Seat(branch, turn)
        return seat._replace(after=self._count) if self._too_many or seat in family.by_seat else seat

    def _family(self, name: str) -> _Family:
        tree = self._tree
        renamed, families = self._families
        if renamed != len(tree.renames or ()):
            renamed, families = len(tree.renames or ()), {}
            for use, stored_as in self._uses:
                families.setdefault(tree.family_of(stored_as), _Family()).by_seat[use.seat] = use
            for family in families.values():
                for use in sorted(family.by_seat.values(), key=lambda one: (one.noted, one.turn)):
                    family.by_place[use.branch, use.turn] = use
                    family.by_item.setdefault(_item_of(use.digest), []).append(use)
            self._families = renamed, families
        return families.get(tree.family_of(name)) or _Family()

    def _hold(self, step: StoredStep) -> None:
        if (seat := Seat.of(step)) is not None:
            self._holders.setdefault(seat, {})[step.name] = Origin.read(step.origin or FORGOTTEN).digest

    def _holder(self, use: _Use, call: Call) -> str | None:
        """The digest of the step in the family of *call* that has the key of *use* now."""
        holders = self._holders.get(use.seat, {})
        names = (call.family, *(name for name, family in (self._tree.renames or {}).items() if family == call.family))
        return next((holders[name] for name in names if name in holders), None)

    def _is_free(self, use: _Use, call: Call) -> bool:
        return use.outcome != _UNDONE and self._holder(use, call) is None

    def _is_answered(self, name: str) -> bool:
        return name in self._answered or (self._too_many and bool(self._answered))

    def _has_changed(self, call: Call) -> bool:
        """Whether a step of another name has ended otherwise than before it was forgotten."""
        unread, self._unread = self._unread, []
        for one in unread:
            step = one if isinstance(one, tuple) else one.stored
            if step.state not in ("done", "failed"):
                self._unread.append(one)
                continue
            seat = Seat.of(step)
            use = None if seat is None else self._family(step.name).by_seat.get(seat)
            text = f"{self._job_id} {step.value or 'null'}"
            outcome = sha256(text.encode("utf-8", "surrogatepass")).hexdigest()[:8] if step.state == "done" else ""
            if use is None or use.outcome != outcome:
                self._changed.add(step.name)
        return any(self._tree.family_of(name) != call.family for name in self._changed)


def _item_of(digest: str) -> str:
    """The first part of *digest* that says anything."""
    return next((part for part in digest.split(".") if part.strip("-")), "")


def _as_key(seat: Seat) -> str:
    return str(seat).encode().hex()


def _with_key(step: StoredStep, key: str) -> StoredStep:
    return step._replace(origin=str(Origin.read(step.origin or "")._replace(key=key)))
