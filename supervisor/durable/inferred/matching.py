"""Matches a call to a recorded step by its arguments, when its branch or turn differs from the recording.

A call with the same branch, name, turn and digest matches immediately. Any other match is made only when the replay is
stuck (`match_loosely`), because until then the exact call may still arrive.

Elsewhere: matching without heuristics (journal/journal.py); a stuck replay (stuck.py).
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from functools import cached_property
from itertools import pairwise
from typing import Final

from supervisor.durable.branches.tree import Tree, lineages_of, upwards
from supervisor.durable.inferred.branch_states import BranchStates
from supervisor.durable.inferred.code_digest import is_same_code
from supervisor.durable.inferred.digests import is_partial, likeness, tell_apart
from supervisor.durable.inferred.marks import BlindSpots
from supervisor.durable.inferred.numbered import NumberedSteps
from supervisor.durable.inferred.pools import exchange, function_names
from supervisor.durable.journal.call import CANCELLED, TIMER, Call, Unsure, label_of
from supervisor.durable.journal.journal import Entry, Journal
from supervisor.durable.journal.origin import FORGOTTEN, OUT_OF_TURN, Origin, is_blank
from supervisor.durable.queries.steps import Identity, StoredStep

_ORDINALS: Final = re.compile(r"#\d+")


class InferredJournal(Journal):
    """The journal for inferred replay."""

    _without_entry = (FORGOTTEN, None)

    def __init__(self, tree: Tree, steps: Sequence[StoredStep], code: str, blind: BlindSpots) -> None:
        super().__init__(tree, steps, code)
        self._blind = blind
        self._numbered = NumberedSteps(tree, steps) if steps and any(one.origin is None for one in steps) else None
        self.out_of_turn = False
        """Whether threads have acquired a `threading.Lock` in a different order than in earlier runs."""
        self._displaced: set[tuple[str, str]] = set()  # (name, digest) of steps matched despite other arguments
        self._displacing: set[tuple[str, str]] = set()

    @property
    def skips(self) -> bool:
        """Whether this run has skipped a recorded step."""
        return self._code.endswith(OUT_OF_TURN)

    def skip(self) -> None:
        """Register that a recorded step was skipped, and flag all steps that are added from now on."""
        self._code += OUT_OF_TURN

    @property
    def has_numbered_left(self) -> bool:
        """Whether this run has not yet reached some steps that release 0.2.0 recorded."""
        return self._numbered is not None and self._numbered.has_left

    def claim(self, call: Call) -> bool:
        """Match *call* to its recorded step, which release 0.2.0 may have recorded. Raises Unsure."""
        if super().claim(call):
            return True
        if self._numbered is not None and self.entry_of(call) is None and self._numbered.count(call):
            # Concurrent runs of one agent could get each other's conversations.
            numbered = self._numbered.claim(call, as_then=self.begun_by_0_2 and not call.in_series)
            return numbered is not None and self._give(call, numbered)
        return False

    def _fits(self, call: Call, entry: Entry) -> bool:
        return entry.origin.digest == call.digest or call.name == TIMER

    def _take_item(self, call: Call, entry: Entry) -> bool:
        if _ORDINALS.sub("", call.lineage.name) == _ORDINALS.sub("", entry.origin.branch):
            self._exchange(call, entry.origin, [call])  # its calls without an item go with it
        return self._take(call, entry)

    def _rename(self, renames: dict[str, str]) -> None:
        super()._rename(renames)
        if self._numbered is not None:
            self._numbered.rename(renames)
        for cached in ("_by_arguments", "_users"):
            vars(self).pop(cached, None)

    def begin(self, call: Call, number: int | None = None) -> Identity:
        """Make *call* a new step. Raises Unsure."""
        if call.item is None and (call.family, call.digest) in self._displaced:
            raise _reordered(StoredStep(call.name, 1, 0, call.kind, "begun", None, 0))
        return super().begin(call, number if self._numbered is None else self._numbered.free_number(call))

    def check_timer(self, timer: Call, dropped: list[Call]) -> None:
        """Raise Unsure if older code recorded that *timer* fired, and may have meant a different timeout.

        Args:
            dropped: The calls that the handler cancelled in earlier runs, and is waiting for now.
        """
        origin = Origin.of(timer.stored)
        if is_same_code(origin.code, self._code) or any(timer.branch in upwards(call.receiver) for call in dropped):
            return
        if origin.digest != timer.digest or timer.branch.call is not None:
            raise Unsure(
                timer.stored,
                "a timeout expired before the code was changed, and the replay cannot tell which timeout it was. "
                "Keep the old timeouts for jobs that are in progress",
            )

    def may_have_had_time(self, timer: Call) -> bool:
        """Return whether an earlier run may have reached *timer*, which has no time left, before it expired."""
        name = timer.lineage.name
        if (entry := self._by_origin.get((name, TIMER, timer.turn))) is not None:
            return entry.origin.digest != timer.digest
        return self.has_numbered_left or any(name in lineages_of(one.origin.branch) for one in self.to_come())

    def _take(self, call: Call, entry: Entry) -> bool:
        if call.is_exact and entry.step.state == "done" and not likeness(call.digest, entry.origin.digest):
            raise Unsure(
                entry.step,
                "the agent now makes another call in its place, which must not get the recorded result. Restore the "
                "agent's tools, model and `stream=` for jobs that are in progress",
            )
        marks = self._blind.marks if call.is_action and entry.item is None else ()
        is_guess = marks and any(mark in entry.origin.branch for mark in marks)
        if is_guess and is_partial(call.digest) and self._has_unequal_twin(entry):
            raise Unsure(
                entry.step,
                "`as_completed` starts its tasks in an arbitrary order, and their arguments do not show which "
                "recorded step belongs to which task. Pass `item=` to the step, or pass a list to `as_completed`",
            )
        if (
            self._blind.sets
            and call.kind == "step"
            and entry.item is None
            and not likeness(call.digest, entry.origin.digest)
            and not self.keeps("task_factory")
        ):
            raise Unsure(
                entry.step,
                "its arguments differ from the recorded call. With the application's task factory, the sets that "
                "`asyncio.wait` returns have a different order in each run. Use `job.spawn` and `job.wait_first` "
                "instead",
            )
        return super()._take(call, entry)

    def _has_unequal_twin(self, entry: Entry) -> bool:
        """Whether another branch has a step that looks like *entry*, and has another outcome."""
        step, origin = entry.step, entry.origin
        return any(
            one.origin[:2] == origin[:2] and (one.step.state, one.step.value) != (step.state, step.value)
            for one in self._by_arguments[_arguments(entry.name, origin.digest)]
        )

    def match_loosely(self, loose: list[Call], entry: Entry) -> bool:
        """Match *entry*, where the replay is stuck, to a *loose* call. Return False if none fits. Raises Unsure."""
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
            if best is own and (self.keeps("changed_arguments") or self._accepts_wording(best, entry.step)):
                return self._take(best, entry)
            raise Unsure(
                entry.step,
                "several branches use this name, and one of them now passes different arguments, so the replay "
                "cannot tell which recorded step belongs to which branch. Compute changing values, such as the time "
                "or a random value, inside a step, or identify each call with `item=`",
            )
        if best is not own:
            self._exchange(best, origin, loose)
        return self._take(best, entry)

    def swapped(self, loose: list[Call], entry: Entry) -> Call | None:
        """Return a call, not yet due for delivery, whose branch may have the item of *entry*.

        If each item of a pool starts with a call that does not identify it, the workers match each other's steps.
        """
        origin, holder = entry.origin, BranchStates(self._tree).leading_to(entry.origin.branch)
        if holder is None or holder is self._tree.root:
            return None
        if _tells(origin.digest) and any(one.family == entry.name and one.digest == origin.digest for one in loose):
            return None
        above = [branch for branch in upwards(holder) if branch.parent is not None]
        used = {name for branch in above for name in branch.lineage.uses}
        alike = [one for one in self._in_line() if one.is_action and one.family in used and not _tells(one.digest)]
        alike = [one for one in alike if one.item is None and one.branch not in upwards(holder)]
        named, own = _named(loose, entry)
        if own is not None and self._has_name_alone(own, named):  # then only a sibling worker can have its item
            functions = {function_names(branch) for branch in above}
            alike = [one for one in alike if function_names(one.branch) in functions]
        return max(alike, key=lambda one: _kinship(one, origin), default=None)

    def _may_have(self, call: Call, entry: Entry) -> bool:
        """Return whether *call* may be the call that recorded *entry* in another branch or turn. Raises Unsure."""
        if not tell_apart(call.digest, entry.origin.digest):
            return False
        if is_partial(call.digest) and (call.lineage.name, call.name, call.turn) in self._repeated:
            return False
        states, blank = BranchStates(self._tree), is_blank(call.digest)
        siblings = call.lineage.name.rpartition("/")[0] == entry.origin.branch.rpartition("/")[0]
        if blank and not siblings and call.digest != entry.origin.digest:
            return False
        if not (blank or is_partial(call.digest)) or not states.queued(entry.origin.branch, for_items=False):
            return True
        # The branch that recorded the step is still to come, and the arguments may not identify its item.
        if blank and states.has_literal(call.branch, call.name):
            return False
        raise Unsure(
            entry.step,
            "a different branch now calls this step, while the branch that recorded it is waiting for a lock or a "
            "pool. The arguments do not show whether both calls are for the same item. Use a different step name for "
            "each item, and start each item with a `job.step` whose arguments are plain values",
        )

    def _is_one_of_several(self, call: Call, entry: Entry, named: list[Call]) -> bool:
        """Return whether only the changed part sets *call* apart. A library picks the arguments of a series."""
        if not call.in_series or call.digest == entry.origin.digest:
            return False
        arguments = _arguments(call.family, call.digest)
        alike = [one for one in named if _arguments(one.family, one.digest) == arguments]
        return len(alike) > 1 or len(self._by_arguments[arguments]) > 1

    def match_any(self, loose: list[Call]) -> bool:
        """Match a *loose* call to any recorded step that fits, before it is treated as new. Raises Unsure."""
        for call in loose:
            own = self.entry_of(call)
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

    @cached_property
    def _repeated(self) -> set[tuple[str, str, int]]:
        """The branch, name and turn of each past step. A call at such a position should have no recorded step."""
        return {(Origin.of(one).branch, one.name, Origin.of(one).turn) for one in self.past}

    @cached_property
    def _users(self) -> Counter[str]:
        """How many branches have used each name."""
        return Counter(name for name, _ in {(one.name, one.origin.branch) for one in self._entries})

    def _has_name_alone(self, call: Call, named: list[Call]) -> bool:
        """Return whether only the branch of *call* uses its name. The turn then suffices, whatever the arguments."""
        if self._users[call.family] > 1 or any(one.lineage is not call.lineage for one in named):
            return False
        if self._tree.alone:
            return True
        states = BranchStates(self._tree)
        return not any(states.others_have_literal(call.branch, name) for name in {call.name, call.family})

    def _displace(self, call: Call, entry: Entry) -> bool:
        if call.waits and is_blank(call.digest):  # in any order, they have no effect
            return self._take(call, entry)
        if self.out_of_turn and not likeness(call.digest, entry.origin.digest):
            raise Unsure(
                entry.step,
                "its arguments differ from the recorded call, after the branches acquired a lock in a different "
                "order. Use a `threading.Semaphore` or an asyncio lock, whose order a replay preserves",
            )
        self._displaced.add((call.family, entry.origin.digest))
        self._displacing.add((call.family, call.digest))
        if (call.family, entry.origin.digest) in self._displacing or (call.family, call.digest) in self._displaced:
            raise _reordered(entry.step)
        return self._take(call, entry)

    def _exchange(self, call: Call, origin: Origin, loose: list[Call]) -> None:
        """Give the branch of *call* the lineage of the branch that had its item in an earlier run."""
        if not origin.branch or call.lineage.name in ("", origin.branch):
            return
        both = (call.branch, self._tree.holder(origin.branch))
        moved = [one for one in loose if one.step is None and one.branch in both and one.lineage is one.branch.lineage]
        for one in moved:
            one.uncount()
        exchange(call.branch, origin.branch)
        for one in moved:
            one.count()

    def see_at_once(self, calls: Sequence[Call], followers: Sequence[Call]) -> None:
        """Give new events the same `seen`. A replay waits for all *calls*, but not for *followers*."""
        for call in calls:
            self._happened(call)
        seen = self.next_count()
        for call in followers:
            self._happened(call)
        for call in (*calls, *followers):
            call.step = call.stored._replace(seen=seen)

    def take_follower(self, call: Call, seen: int) -> bool:
        """Match *call* to its recorded step if it is a follower of the events with this *seen*."""
        entry = self._by_origin.get((call.lineage.name, call.family, call.turn))
        follows = entry is not None and entry.open and 0 < seen == entry.step.seen and entry.step.place > seen
        return entry is not None and follows and self._take(call, entry)

    @property
    def must_repeat(self) -> bool:
        """Whether this run must reach every recorded step.

        It need not if the code has changed, or if an earlier run has already skipped a step. Nor need it if all steps
        ran sequentially and succeeded: the handler then received exactly what it did before, so only its own code can
        have chosen a different path.
        """
        codes = {one.origin.code for one in self._entries}
        if any(code.endswith(OUT_OF_TURN) or not is_same_code(code, self._code) for code in codes):
            return False
        steps = [one.step for one in self._entries]
        if any(one.origin.branch or one.step.state == "failed" or one.step.seen == CANCELLED for one in self._entries):
            return True
        return any(one.seen is None or one.seen > after.place for one, after in pairwise(steps))


def _named(loose: list[Call], entry: Entry) -> tuple[list[Call], Call | None]:
    """The *loose* calls with the name of *entry*, and the one of them that has its branch and turn too."""
    named = [call for call in loose if call.family == entry.name and call.step is None]
    named = [call for call in named if call.item is None or entry.item is None]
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
        f"the replay calls {label_of(step._replace(number=1))!r} with the recorded arguments, but in another order. "
        "Make the order of the loop deterministic: sort a set, and if a list can change, read it in a step",
    )
