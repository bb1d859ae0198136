"""The stored steps of a job as one run reads them: which one belongs to which call, and whose turn it is.

One count orders all that has happened in a job: `place` says when a step was asked for, `seen` when the handler got its
outcome. A later run gets an outcome only when it has asked for all steps that were asked for before. So it passes
through the same states.

A call takes the stored step with its branch, name, turn and digest at once. Any other match is made only when the run
is stuck (`match_loosely`), because until then the step's own call may still come.

Always true: each stored step is given to one call at most. This module sends no statement, and waits for nothing.

Elsewhere: origins (origin.py); steps that release 0.2.0 has stored (inferred/numbered.py); acting on all this
(branches/conductor.py).
"""

from __future__ import annotations

import heapq
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from functools import cached_property
from itertools import pairwise

from supervisor.db.queries.steps import StoredStep, step_of
from supervisor.durable.branches.tree import Tree, lineages_of, upwards
from supervisor.durable.inferred.branch_states import BranchStates
from supervisor.durable.inferred.code_digest import SKIPPING, is_same_code
from supervisor.durable.inferred.numbered import NumberedSteps
from supervisor.durable.journal.call import CANCELLED, TIMER, Call, Unsure, label_of
from supervisor.durable.journal.origin import (
    FORGOTTEN,
    Origin,
    are_other_places,
    is_blank,
    is_partial,
    item_of,
    likeness,
    tell_apart,
)


class Entry:
    """A stored step that has an origin."""

    __slots__ = ("name", "open", "origin", "passed", "step")

    def __init__(self, step: StoredStep, origin: Origin) -> None:
        self.step = step
        self.name = step.name
        """The family of the calls that may take it (`Tree.family_of`)."""
        self.origin = origin
        self.open = True
        """Whether no call has taken it."""
        self.passed = False
        """Whether this run did not come to it in its turn."""

    @property
    def had_effect(self) -> bool:
        """Whether it stands for something that the handler did, and not only for the order of events."""
        step = self.step
        return step.kind != "branch" and step.name != TIMER and not (step.seen == CANCELLED and step.state == "woken")


class Journal:
    """What earlier runs have stored, and what this one adds.

    Args:
        steps: In the order of their places.
        code: The digest of the handler's code.
    """

    def __init__(self, tree: Tree, steps: Sequence[StoredStep], code: str) -> None:
        self._tree = tree
        self._code = code
        self.skips = False
        """Whether this run goes on without a stored step."""
        self.read_at = time.monotonic()
        self.size = len(steps)
        self.count = max((max(step.place, step.seen or 0) for step in steps), default=0)
        self.last_place = next((one.place for one in reversed(steps) if one.kind != "branch" and one.name != TIMER), 0)
        """The place of the latest step that the handler has asked for."""
        self._numbers: dict[str, int] = {}
        for step in steps:
            self._numbers[step.name] = max(step.number, self._numbers.get(step.name, 0))
        self._entries = [
            Entry(step, Origin.read(step.origin or "")) for step in steps if step.origin not in (None, FORGOTTEN)
        ]
        self._by_origin = {(one.origin.branch, one.name, one.origin.turn): one for one in self._entries}
        self.taken: set[tuple[str, int]] = set()
        """The names and numbers of the stored steps that calls have got."""
        self.former_name: str | None = None
        """The name of a stored step that a call with another name has got."""
        self._renamed = 0  # how many of the tree's renames are applied
        self._first = 0  # no entry before this one is waited for
        self._numbered = NumberedSteps(tree, steps) if any(step.origin is None for step in steps) else None
        self.out_of_turn = False
        """Whether threads have passed a `threading.Lock` in another order than in earlier runs."""
        self._due: list[tuple[float, int, int, Call]] = []
        self._displaced: set[tuple[str, str]] = set()  # names and digests of steps that calls with others have taken
        self._displacing: set[tuple[str, str]] = set()

    # ---- which step belongs to which call

    def claim(self, call: Call) -> bool:
        """Give *call* its stored step, if that is certain now. Raises Unsure."""
        if self._tree.renames is not None and len(self._tree.renames) > self._renamed:
            self._rename(dict(self._tree.renames))
        entry = self._by_origin.get((call.lineage.name, call.family, call.turn))
        if self._numbered is not None and self._numbered.count(call) and entry is None:
            numbered = self._numbered.claim(call)
            return numbered is not None and self._give(call, numbered)
        fits = entry is not None and entry.open and (entry.origin.digest == call.digest or call.name == TIMER)
        return entry is not None and fits and self._take(call, entry)

    def _rename(self, renames: dict[str, str]) -> None:
        """Let the stored steps answer to the calls of their families. Their rows keep their names."""
        self._renamed = len(renames)
        for one in self._entries:
            key = (one.origin.branch, renames.get(one.name, one.name), one.origin.turn)
            if (other := self._by_origin.setdefault(key, one)) is not one:
                raise Unsure(
                    one.step,
                    f"it is stored beside {label_of(other.step)!r}, and both are now called {key[1]!r}, so it is "
                    "unknown which use is which. Give each of them a name of its own",
                )
            if one.name != key[1]:
                del self._by_origin[one.origin.branch, one.name, one.origin.turn]
                one.name = key[1]
        for cached in ("_by_arguments", "_first_places", "_users"):
            vars(self).pop(cached, None)
        if self._numbered is not None:
            self._numbered.rename(renames)

    def check_timer(self, timer: Call, dropped: list[Call]) -> None:
        """Raise Unsure if other code has stored that *timer* fired, and may have meant another time limit.

        Args:
            dropped: The calls that the handler has cancelled in earlier runs, and waits for now.
        """
        origin = Origin.read(timer.stored.origin or FORGOTTEN)
        if is_same_code(origin.code, self._code) or any(timer.branch in upwards(call.receiver) for call in dropped):
            return
        if origin.digest != timer.digest or timer.branch.call is not None:
            raise Unsure(
                timer.stored, "a time limit has fired before the code was changed, and it is unknown which one"
            )

    def may_have_had_time(self, timer: Call) -> bool:
        """Whether an earlier run may have come to *timer*, which has no time left, before its time was up."""
        name = timer.lineage.name
        if (entry := self._by_origin.get((name, TIMER, timer.turn))) is not None:
            return entry.origin.digest != timer.digest
        return self.has_numbered_left or any(name in lineages_of(one.origin.branch) for one in self.to_come())

    @property
    def has_numbered_left(self) -> bool:
        """Whether release 0.2.0 has stored steps that this run has not come to."""
        return self._numbered is not None and self._numbered.has_left

    def match_loosely(self, loose: list[Call], entry: Entry) -> bool:
        """Give *entry*, which the run is stuck at, to one of the *loose* calls; False if none fits. Raises Unsure."""
        origin, (named, own) = entry.origin, _named(loose, entry)
        if own is not None and self._has_name_alone(own, named):
            return self._displace(own, entry)
        fitting = [one for one in named if one is own or self._may_have(one, entry)]
        best = max(
            fitting,
            key=lambda one: (likeness(one.digest, origin.digest), one is own, _kinship(one, origin)),
            default=None,
        )
        if best is None:
            return False
        if not likeness(best.digest, origin.digest) or self._is_one_of_several(best, entry, named):
            raise Unsure(
                entry.step,
                "several branches use this name, and one of them now passes other arguments than before, so it is "
                "unknown which stored step is whose. Make what changes, such as a time or a random value, inside of a "
                "step; or give each branch a name of its own",
            )
        if best is not own:
            self._exchange(best, origin, loose)
        return self._take(best, entry)

    def swapped(self, loose: list[Call], entry: Entry) -> Call | None:
        """A call whose turn has not come, and whose branch may have the item of *entry*.

        If the items of a pool begin with a call that does not show them, their workers take each other's stored steps.
        """
        origin, holder = entry.origin, BranchStates(self._tree).leading_to(entry.origin.branch)
        if holder is None or holder is self._tree.root:
            return None
        if _tells(origin.digest) and any(one.family == entry.name and one.digest == origin.digest for one in loose):
            return None
        above = [branch for branch in upwards(holder) if branch.parent is not None]
        used = {name for branch in above for name in branch.lineage.uses}
        alike = [one for one in self._in_line() if one.is_action and one.family in used and not _tells(one.digest)]
        alike = [one for one in alike if one.branch not in upwards(holder)]
        named, own = _named(loose, entry)
        if own is not None and self._has_name_alone(own, named):  # only a worker beside it can have its item then
            functions = {branch.function_names for branch in above}
            alike = [one for one in alike if one.branch.function_names in functions]
        return max(alike, key=lambda one: _kinship(one, origin), default=None)

    def _may_have(self, call: Call, entry: Entry) -> bool:
        """Whether *call* may be the one of *entry*, in another branch or turn. Raises Unsure."""
        if not tell_apart(call.digest, entry.origin.digest):
            return False
        states, blank = BranchStates(self._tree), is_blank(call.digest)
        siblings = call.lineage.name.rpartition("/")[0] == entry.origin.branch.rpartition("/")[0]
        if blank and not siblings and call.digest != entry.origin.digest:
            return False
        if not (blank or is_partial(call.digest)) or not states.queued(entry.origin.branch, for_items=False):
            return True
        # The branch that has stored the step is still to come, and the arguments may not say that this is its item.
        if blank and states.has_literal(call.branch, call.name):
            return False
        raise Unsure(
            entry.step,
            "another branch now asks for it, while the one that began it waits for its turn at a lock or a pool. Its "
            "arguments do not show whether both mean the same. Give each item a name of its own, and begin each item "
            "with a `job.step` whose arguments are plain values",
        )

    def _is_one_of_several(self, call: Call, entry: Entry, named: list[Call]) -> bool:
        """Whether only what has changed tells *call* from others. The user has not chosen the arguments of a series."""
        if not call.in_series or call.digest == entry.origin.digest:
            return False
        arguments = _arguments(call.family, call.digest)
        alike = [one for one in named if _arguments(one.family, one.digest) == arguments]
        return len(alike) > 1 or len(self._by_arguments[arguments]) > 1

    def match_any(self, loose: list[Call]) -> bool:
        """Give one of the *loose* calls any stored step that fits it, before it counts as new. Raises Unsure."""
        for call in loose:
            own = self._by_origin.get((call.lineage.name, call.family, call.turn))
            for entry in (
                [own]
                if own is not None and own.open
                else self._by_arguments.get(_arguments(call.family, call.digest), ())
            ):
                if entry.open and self.match_loosely(loose, entry):
                    return True
        return False

    @cached_property
    def _by_arguments(self) -> dict[tuple[str, str], list[Entry]]:
        found: dict[tuple[str, str], list[Entry]] = {}
        for one in self._entries:
            found.setdefault(_arguments(one.name, one.origin.digest), []).append(one)
        return found

    def is_first_for_item(self, call: Call, item: str) -> bool:
        """Whether no other step of the family of *call* was for *item* before it."""
        return self._first_places.setdefault((call.family, item), call.stored.place) == call.stored.place

    @cached_property
    def _first_places(self) -> dict[tuple[str, str], int]:
        return {(one.name, item_of(one.origin.digest)): one.step.place for one in reversed(self._entries)}

    @cached_property
    def _users(self) -> Counter[str]:
        """How many branches have used each name."""
        return Counter(name for name, _ in {(one.name, one.origin.branch) for one in self._entries})

    def _has_name_alone(self, call: Call, named: list[Call]) -> bool:
        """Whether only the branch of *call* uses its name. Then the turn says enough, whatever the arguments are."""
        if self._users[call.family] > 1 or any(one.lineage is not call.lineage for one in named):
            return False
        if self._tree.alone:
            return True
        states = BranchStates(self._tree)
        return not any(states.others_have_literal(call.branch, name) for name in {call.name, call.family})

    def _displace(self, call: Call, entry: Entry) -> bool:
        if call.waits and is_blank(call.digest):  # in any order, they have no effect
            return self._take(call, entry)
        if call.kind == entry.step.kind == "jobs" and are_other_places(call.digest, entry.origin.digest):
            raise Unsure(
                entry.step,
                "it now has its jobs in another order, or another number of them, so their results would go to the "
                "wrong places. Sort a set, and read a list that may change inside of a step",
            )
        if self.out_of_turn and not likeness(call.digest, entry.origin.digest):
            raise Unsure(
                entry.step,
                "its arguments have changed, after branches have passed a lock in another order than before. Use a "
                "`threading.Semaphore` or a lock of asyncio, whose order later runs keep",
            )
        self._displaced.add((call.family, entry.origin.digest))
        self._displacing.add((call.family, call.digest))
        if (call.family, entry.origin.digest) in self._displacing or (call.family, call.digest) in self._displaced:
            raise _reordered(entry.step)
        return self._take(call, entry)

    def _exchange(self, call: Call, origin: Origin, loose: list[Call]) -> None:
        """The branch of *call* has the item that another one had before: let it go on as that one."""
        if not origin.branch or call.lineage.name in ("", origin.branch):
            return
        both = (call.branch, self._tree.holder(origin.branch))
        moved = [one for one in loose if one.step is None and one.branch in both and one.lineage is one.branch.lineage]
        for one in moved:
            one.uncount()
        self._tree.exchange(call.branch, origin.branch)
        for one in moved:
            one.count()

    def _take(self, call: Call, entry: Entry) -> bool:
        entry.open = False
        late = entry.passed and call.kind == "branch"  # as after a retry of its last step: it gets a new place
        return self._give(call, entry.step._replace(seen=None) if late else entry.step)

    def _give(self, call: Call, step: StoredStep) -> bool:
        if step.kind != call.kind:
            raise Unsure(
                step, f"it is stored as another sort of step ({step.kind}, now {call.kind}): rename the new one"
            )
        call.step, call.has_row = step, True
        self.taken.add((step.name, step.number))
        if step.name != call.name:
            self.former_name = self.former_name or step.name
        if call.is_action:
            call.branch.last_place = max(call.branch.last_place, step.place)
        return True

    def begin(self, call: Call) -> None:
        """Make *call* a new step. Raises Unsure."""
        name, lineage = call.name, call.lineage
        if (call.family, call.digest) in self._displaced:
            raise _reordered(StoredStep(name, 1, 0, call.kind, "begun", None, 0))
        while (lineage.name, call.family, call.turn) in self._by_origin:  # another branch has that step, and its key
            call.turn = lineage.use(call.family)
        number = None if self._numbered is None else self._numbered.free_number(call)
        number = number or self._numbers.get(name, 0) + 1
        self._numbers[name] = max(number, self._numbers.get(name, 0))
        self.size += 1
        self.next_count()
        if call.is_action:
            self.last_place = call.branch.last_place = self.count
        origin = f"{call.turn} {call.digest} {self._code}{SKIPPING if self.skips else ''} {lineage.name}"
        call.step = step_of(name, number, self.count, call.kind, "begun", None, 0, origin)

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
        call.step = step_of(*step[:8], self.next_count(), again)

    def see_at_once(self, calls: Sequence[Call], followers: Sequence[Call]) -> None:
        """Give new events one place in that order. A later run waits for all *calls*, and not for *followers*."""
        for call in calls:
            self._happened(call)
        seen = self.next_count()
        for call in followers:
            self._happened(call)
        for call in (*calls, *followers):
            call.step = call.stored._replace(seen=seen)

    def _happened(self, call: Call) -> StoredStep:
        """Make a new step of the end of a branch, or of a time limit that has fired."""
        self.begin(call)
        call.ends("failed" if call.name == TIMER else "done", None, 0.0)
        return call.stored

    def take_follower(self, call: Call, seen: int) -> bool:
        """Give *call* its stored step if it is a follower of the events with this *seen*."""
        entry = self._by_origin.get((call.lineage.name, call.family, call.turn))
        follows = entry is not None and entry.open and 0 < seen == entry.step.seen and entry.step.place > seen
        return entry is not None and follows and self._take(call, entry)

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
        """Whether this run has to come to each stored step.

        It need not if the code has changed. Nor if all steps came one after the other and returned values: then the
        journal has given the handler just what it had before, and only its own code can have chosen another way. Nor
        if an earlier run has gone on without a step, whatever has come of that since.
        """
        codes = {one.origin.code for one in self._entries}
        if any(code.endswith(SKIPPING) or not is_same_code(code, self._code) for code in codes):
            return False
        steps = [one.step for one in self._entries]
        if any(one.origin.branch or one.step.state == "failed" or one.step.seen == CANCELLED for one in self._entries):
            return True
        return any(one.seen is None or one.seen > after.place for one, after in pairwise(steps))


def _named(loose: list[Call], entry: Entry) -> tuple[list[Call], Call | None]:
    """The *loose* calls with the name of *entry*, and the one of them that has its branch and turn too."""
    named = [call for call in loose if call.family == entry.name and call.step is None]
    place = entry.origin.branch, entry.origin.turn
    return named, next((one for one in named if (one.lineage.name, one.turn) == place), None)


def _arguments(name: str, digest: str) -> tuple[str, str]:
    return name, digest.partition(".")[0]


def _tells(digest: str) -> bool:
    """Whether calls for different items would have different digests."""
    return not (is_blank(digest) or is_partial(digest))


def _kinship(call: Call, origin: Origin) -> int:
    """How many ancestors the branch of *call* shares with that of *origin*."""
    return len(set(lineages_of(call.lineage.name)).intersection(lineages_of(origin.branch)))


def _reordered(step: StoredStep) -> Unsure:
    return Unsure(
        step,
        f"the uses of {label_of(step._replace(number=1))!r} come with their arguments in another order than before. "
        "Loop over something with a fixed order: sort a set, and read a list that may change inside of a step",
    )
