"""The stored steps of a job as one run reads them: which one belongs to which call, and whose turn it is.

One count orders all that has happened in a job: `place` says when a step was asked for, `seen` when the handler got its
outcome. A later run gets an outcome only when it has asked for all steps that were asked for before. So it passes
through the same states.

A call takes the stored step with its branch, name and turn.

Always true: each stored step is given to one call at most. This module sends no statement, and waits for nothing.

Elsewhere: origins (origin.py); acting on all this (branches/conductor.py).
"""

from __future__ import annotations

import heapq
import re
import time
from collections.abc import Iterator, Sequence
from itertools import product

from supervisor import compatibility
from supervisor.db.queries.steps import Identity, StoredStep, step_of
from supervisor.durable.branches.tree import Tree
from supervisor.durable.journal.call import CANCELLED, TIMER, Call, Unsure, label_of
from supervisor.durable.journal.origin import (
    FORGOTTEN,
    OUT_OF_TURN,
    Origin,
    are_other_places,
    are_same_jobs,
    is_blank,
    places_in,
)
from supervisor.durable.journal.outdated import has_other_arguments, is_shared, may_depend_on
from supervisor.durable.journal.versions import is_version
from supervisor.durable.values.stored_errors import ONLY_TEXT
from supervisor.model.items import wholes_of
from supervisor.model.new_job import NewJob
from supervisor.runtime.log import get_logger

log = get_logger("worker")


def item_text(item: int | str | None) -> str | None:
    """What items are compared by. An id is the same as a number and as a text."""
    return None if item is None else str(item)


def _marks(branch: str) -> str:
    """What the name of a branch says about the items that it and its parents were started for."""
    return "".join(re.findall(r"~\w+", branch))


class Entry:
    """A stored step that a call can take."""

    __slots__ = ("item", "name", "open", "origin", "passed", "step", "use")

    def __init__(self, step: StoredStep) -> None:
        self.step = step
        self.name = step.name
        """The family of the calls that may take it (`Tree.family_of`)."""
        self.origin = Origin.of(step)
        self.item = item_text(None if step.identity is None else step.identity.get("item"))
        self.use = (step.identity or {}).get("use", 0)
        self.open = True
        """Whether no call has taken it."""
        self.passed = False
        """Whether this run did not come to it in its turn."""

    @property
    def is_out_of_turn(self) -> bool:
        """Whether new steps may come before it, because an earlier one was undone or passed over."""
        return self.origin.code.endswith(OUT_OF_TURN)

    @property
    def had_effect(self) -> bool:
        """Whether it stands for something that the handler did, and not only for the order of events."""
        step = self.step
        return step.kind != "branch" and step.name != TIMER and not (step.seen == CANCELLED and step.state == "woken")


class Journal:
    """What earlier runs have stored, and what this one adds.

    Args:
        steps: In the order of their places.
        code: Names the handler's code in the steps that this run adds.
    """

    begun_by_0_2 = False
    """Whether the job goes on as in that release, also where a later one would stop it."""
    kind: str | None = None
    """That of the job."""
    past: Sequence[StoredStep] = ()
    """The steps that an undo or an operator has taken out of the journal, so that they are repeated."""
    _without_entry: tuple[str | None, ...] = (FORGOTTEN,)

    def __init__(self, tree: Tree, steps: Sequence[StoredStep], code: str) -> None:
        self._tree = tree
        self._code = code
        self.read_at = time.monotonic()
        self.size = len(steps)
        self.count = 0
        self.last_place = 0
        """The place of the latest step that the handler has asked for."""
        self._numbers: dict[str, int] = {}
        self._entries: list[Entry] = []
        self._by_origin: dict[tuple[str, str, int], Entry] = {}
        self._with_other_arguments: dict[tuple[str, str | None, str], StoredStep] = {}
        self._item_numbers: dict[tuple[str, ...], str] = {}
        self._in_clear = False
        self._time = 0.0
        for step in steps:
            self._learn(step)
        self._index_items()
        self.read_upto = self.count
        """The last event of earlier runs."""
        self.taken: set[tuple[str, int]] = set()
        """The names and numbers of the stored steps that calls have got."""
        self.former_name: str | None = None
        """The name of a stored step that a call with another name has got."""
        self._renamed = 0  # how many of the tree's renames are applied
        self._first = 0  # no entry before this one is waited for
        self._due: list[tuple[float, int, int, Call]] = []

    def _learn(self, step: StoredStep) -> None:
        self.count = max(self.count, step.place, step.seen or 0)
        if step.kind != "branch" and step.name != TIMER:
            self.last_place = step.place
        self._numbers[step.name] = max(step.number, self._numbers.get(step.name, 0))
        if step.origin not in self._without_entry:
            self._entries.append(entry := Entry(step))
            self._by_origin[entry.origin.branch, entry.name, entry.origin.turn] = entry
            if step.origin and step.identity is None:
                self._in_clear = True
        if known := step.identity:
            self._time = max(self._time, known.get("at", 0.0))
            if "item" in known:
                self._item_numbers.update(zip(wholes_of(known["item"]), known["item_path"].split("."), strict=False))

    def keeps(self, point: str) -> bool:
        """Whether this job has the old behaviour in a *point* of compatibility.py."""
        return self.begun_by_0_2 or compatibility.keeps(point, self.kind)

    @property
    def lacks_version(self) -> bool:
        """Whether the handler has a version, and no step has stored it."""
        return not self.size and is_version(self._code)

    # ---- which step belongs to which call

    def claim(self, call: Call) -> bool:
        """Give *call* its stored step, if that is certain now. Raises Unsure."""
        if self._tree.renames is not None and len(self._tree.renames) > self._renamed:
            self._rename(dict(self._tree.renames))
        entry = self.entry_of(call)
        if self.past and (call.replaces or (entry is not None and self._drop_outdated(call, entry))):
            return False
        taken = (
            None if call.item is None else self._with_other_arguments.get((call.family, str(call.item), call.digest))
        )
        if taken is not None and (entry is None or entry.origin.digest != call.digest):
            raise Unsure(
                taken,
                "this step is called several times for the same item, and the replay makes those calls in a "
                "different order. Give each call its own item, such as `item=(order, article)`",
            )
        if entry is not None and entry.item is not None and call.item is not None:
            if not call.waits and call.digest.partition(".")[0] != entry.origin.digest.partition(".")[0]:
                self._note_other_arguments(entry)
            return self._take_item(call, entry)
        if entry is None or not entry.open:
            return False
        same_jobs = call.kind == "jobs" and are_same_jobs(call.digest, entry.origin.digest)
        return (same_jobs or self._fits(call, entry)) and self._take(call, entry)

    def _drop_outdated(self, call: Call, entry: Entry) -> bool:
        """Let *call* take the place of *entry* as a new step, if an undo has changed its arguments."""
        step, branch = entry.step, entry.origin.branch
        if not (entry.open and has_other_arguments(call, step) and may_depend_on(step, self.past)):
            return False
        if not call.waits and is_shared(step, [*self.past, *(one.step for one in self._entries)]):
            return False
        for one in (entry, *self.to_come()):
            if one.origin.branch == branch and not one.is_out_of_turn:  # a run since the undo has gone on from it
                return False
            if call.item is None and (one.name, one.origin.digest) == (call.family, call.digest):  # only reordered
                return False
        entry.open, call.replaces, call.announced = False, step, True
        del self._by_origin[branch, entry.name, entry.origin.turn]
        self._item_uses.discard((entry.name, str(entry.item), entry.use))
        return True

    def _note_other_arguments(self, entry: Entry) -> None:
        """Name and item decide. Whether the data of the item has changed, or it stands for two things, shows later."""
        if not self._with_other_arguments and entry.step.state == "done" and entry.origin.code == self._code:
            remedy = "if this call is meant to do different work, give it its own item"
            log.warning(
                "step.other_arguments",
                step=label_of(entry.step),
                did="returns the step's recorded result",
                remedy=remedy,
            )
        self._with_other_arguments[entry.name, entry.item, entry.origin.digest] = entry.step

    def entry_of(self, call: Call) -> Entry | None:
        """The stored step with the name and the item of *call*. Where either has no item, branch and turn count."""
        if call.item is not None and (entry := self._entry_of_item(call)):
            return entry
        entry = self._by_origin.get((call.lineage.name, call.family, call.turn))
        return entry if entry is None or entry.item is None or call.item is None else None

    def _entry_of_item(self, call: Call) -> Entry | None:
        """Of several uses of a name and an item, that with the same arguments, or in the branch for the same item."""
        marks, item = _marks(call.lineage.name), str(call.item)
        for alike in ((call.digest, marks), (None, marks or "none"), (call.digest, None), (None, None)):
            entries = self._by_item.get((call.family, item, *alike), [])
            while entries and not entries[-1].open:
                entries.pop()
            if not entries:
                continue
            if self._was_cut_off(call, entry := entries[-1]):
                return None
            if alike[1] is None and (alike[0] is None or is_blank(call.digest)):
                branch = entry.origin.branch
                if entry.use > call.use or (_marks(branch) not in ("", marks) and self._tree.holder(branch)):
                    return None  # its own call is still to come
            return entry
        return None

    def _was_cut_off(self, call: Call, entry: Entry) -> bool:
        """Whether *entry* is a later use than *call*, which an earlier run has counted and never begun."""
        branch = call.lineage.name
        if entry.use <= call.use or (entry.origin.branch, entry.origin.turn) == (branch, call.turn):
            return False
        lacks_turn = entry.origin.branch == branch and (branch, call.family, call.turn) not in self._by_origin
        return lacks_turn or (call.family, str(call.item), call.use) not in self._item_uses

    def _index_items(self) -> None:
        self._by_item: dict[tuple[str | None, ...], list[Entry]] = {}
        self._item_uses: set[tuple[str, str, int]] = set()
        for one in reversed(self._entries):
            if one.item is not None:
                self._item_uses.add((one.name, one.item, one.use))
                for alike in product((one.origin.digest, None), (_marks(one.origin.branch), None)):
                    self._by_item.setdefault((one.name, one.item, *alike), []).append(one)

    def _take_item(self, call: Call, entry: Entry) -> bool:
        return self._take(call, entry)

    def _fits(self, call: Call, entry: Entry) -> bool:
        """Whether *call* is that of *entry*, whose branch, name and turn it has. Raises Unsure."""
        step, origin = entry.step, entry.origin
        if step.origin is None and step.state == "begun" and step.failures and step.place < self.last_place:
            raise Unsure(step, ONLY_TEXT)
        is_retried = step.state == "failed" and step.again == "next"
        bound = call.bound and (step.identity or {}).get("bound", call.bound)
        differs = origin.digest != call.digest or bound != call.bound
        if differs and call.is_action and origin.code == self._code and not is_retried:
            raise Unsure(
                step,
                "the replay calls this step with different arguments than the recorded call. In a loop, pass "
                "`item=`. Get the time and random values from `job`. If the code was changed, raise the handler's "
                "`version`. If the job was edited, restore its arguments, or preview a retry from this step with "
                "`--dry-run --from`",
            )
        return True

    def match_any(self, loose: list[Call]) -> bool:
        """Give one of the *loose* calls the stored step of another branch or turn. A strict run never does."""
        return False

    def _rename(self, renames: dict[str, str]) -> None:
        """Let the stored steps answer to the calls of their families. Their rows keep their names."""
        self._renamed = len(renames)
        for one in self._entries:
            key = (one.origin.branch, renames.get(one.name, one.name), one.origin.turn)
            if (other := self._by_origin.setdefault(key, one)) is not one:
                raise Unsure(
                    one.step,
                    f"the job has recorded both this step and {label_of(other.step)!r}, and `formerly=` renames both "
                    f"to {key[1]!r}, so their results cannot be told apart. Give each step a name of its own",
                )
            if one.name != key[1]:
                del self._by_origin[one.origin.branch, one.name, one.origin.turn]
                one.name = key[1]
        self._index_items()

    def _take(self, call: Call, entry: Entry) -> bool:
        if call.jobs is not None and entry.step.kind == "jobs" and entry.step.origin:
            self._order_jobs(call, call.jobs, entry)
        entry.open = False
        late = entry.passed and call.kind == "branch"  # as after a retry of its last step: it gets a new place
        return self._give(call, entry.step._replace(seen=None) if late else entry.step)

    def _order_jobs(self, call: Call, jobs: Sequence[NewJob], entry: Entry) -> None:
        """Put the *jobs* of a gather into the order in which they are stored. Raises Unsure."""
        if places := places_in(call.job_digests, (entry.step.identity or {}).get("jobs", ())):
            call.jobs = [jobs[place] for place in places]
        elif are_other_places(call.digest, entry.origin.digest) and not self.keeps("changed_gather"):
            raise Unsure(
                entry.step,
                "the number of child jobs has changed since the step was recorded, or release 0.3.0 recorded them in "
                "a different order, so their results would be returned in the wrong places. If the list can change, "
                "read it in a step",
            )

    def _give(self, call: Call, step: StoredStep) -> bool:
        if step.kind != call.kind:
            raise Unsure(
                step,
                f"this name was recorded for a different type of step (recorded: {step.kind}, now: {call.kind}). "
                "Rename the new step",
            )
        call.step, call.has_row = step, True
        self.taken.add((step.name, step.number))
        if step.name != call.name:
            self.former_name = self.former_name or step.name
        if call.is_action:
            call.branch.last_place = max(call.branch.last_place, step.place)
        return True

    def begin(self, call: Call, number: int | None = None) -> Identity:
        """Make *call* a new step, and return its identity. Raises Unsure."""
        name, lineage = call.name, call.lineage
        while (lineage.name, call.family, call.turn) in self._by_origin:  # another branch has that step, and its key
            call.turn = lineage.use(call.family)
        number = number or self._numbers.get(name, 0) + 1
        self._numbers[name] = max(number, self._numbers.get(name, 0))
        self.size += 1
        self.next_count()
        if call.is_action:
            self.last_place = call.branch.last_place = self.count
        origin = f"{call.turn} {call.digest} {self._code} {lineage.name}"
        identity: Identity = {"in_clear": True} if self._in_clear else {}
        if call.item is not None:
            while (call.family, str(call.item), call.use) in self._item_uses:
                call.use += 1
            self._item_uses.add((call.family, str(call.item), call.use))
            path = "".join(f"{self._item_numbers.setdefault(one, str(self.count))}." for one in wholes_of(call.item))
            identity |= {"item": call.item, "use": call.use, "item_path": path}
        if call.compensation is not None:
            identity["compensation"] = True
        if call.bound is not None:
            identity["bound"] = call.bound
        if call.job_digests:
            identity["jobs"] = list(call.job_digests)
        call.step = step_of(name, number, self.count, call.kind, "begun", None, 0, origin, identity=identity)
        return identity

    def now(self) -> float:
        """The time, in seconds since 1970. It never goes back, whichever machine has run the job before."""
        self._time = max(self._time, round(time.time() * 1e6) / 1e6)
        return self._time

    # ---- whose turn it is

    @property
    def wanted(self) -> Entry | None:
        """The first stored step that this run has not asked for yet. None if it has caught up with earlier runs."""
        entries = self._entries
        while self._first < len(entries) and not entries[self._first].open:
            self._first += 1
        return entries[self._first] if self._first < len(entries) else None

    def to_come(self) -> Iterator[Entry]:
        """`wanted`, and the other stored steps that this run is still to ask for."""
        entries = self._entries
        return (entries[index] for index in range(self._first, len(entries)) if entries[index].open)

    def first_left_out(self) -> StoredStep | None:
        """The first step with an effect that this run has not asked for."""
        left = (one for one in self.to_come() if one.had_effect)
        return next((one.step for one in left if one.step.seen != CANCELLED), None)

    def lacks_steps_of(self, item: int | str) -> bool:
        """Whether this run is still to ask for a step of *item*."""
        text, is_known = str(item), wholes_of(item)[-1] in self._item_numbers
        return is_known and any(one.item == text and one.had_effect for one in self.to_come())

    def pass_over(self) -> None:
        """Wait no longer for `wanted`. A call may still take it."""
        self._entries[self._first].passed = True
        self._first += 1

    def next_count(self) -> int:
        """Take the next place in the order of events."""
        self.count += 1
        return self.count

    def see(self, call: Call) -> None:
        """Give the outcome of *call* the next place in the order in which the handler sees outcomes."""
        step = self._happened(call) if call.step is None else call.step
        again = None if step.again == "next" else step.again
        if call.kind == "branch":
            step = step._replace(place=self.next_count())
        if (identity := step.identity) is not None and (call.is_action or "at" not in identity):
            if "due" in identity and (call.kind == "sleep" or step.state == "failed"):
                self._time = max(self._time, identity["due"])
            identity = identity | {"at": self.now()}
        call.step = step_of(*step[:8], self.next_count(), again, identity=identity)

    def _happened(self, call: Call) -> StoredStep:
        """Make a new step of the end of a branch, or of a time limit that has fired."""
        self.begin(call)
        call.ends("failed" if call.name == TIMER else "done", None, 0.0)
        return call.stored

    def line_up(self, call: Call) -> None:
        """Let *call*, which has its outcome, wait for its turn."""
        step = call.stored  # release 0.2.0 has stored only when it ended, and that was before all others
        heapq.heappush(self._due, (step.seen or -(step.ago_s or 0.0), step.place, id(call), call))

    def next_due(self, *, any_: bool = False) -> Call | None:
        """The call whose turn it is. With *any_*, even if the run has skipped a step before it."""
        while self._due:
            seen, _, _, call = self._due[0]
            if call.cancelled_at is None and not call.delivered:
                return call if any_ or (wanted := self.wanted) is None or wanted.step.place >= seen else None
            heapq.heappop(self._due)
        return None

    def due_ends(self) -> list[Call]:
        """The ends of branches that wait for their turn, the earliest first.

        If the workers of a pool got other items in the run that has stored one, its place may be after steps that
        follow from it.
        """
        return [call for call in self._in_line() if call.kind == "branch"]

    def _in_line(self) -> list[Call]:
        return [call for *_, call in sorted(self._due) if call.cancelled_at is None and not call.delivered]

    @property
    def has_due(self) -> bool:
        """Whether any call waits for its turn."""
        return self.next_due(any_=True) is not None

    @property
    def must_repeat(self) -> bool:
        """Whether this run has to come to each stored step."""
        return True
