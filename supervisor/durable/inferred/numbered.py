"""Matches the steps that release 0.2.0 recorded. They have no origin, and are numbered per name in order of arrival.

Always true: such a step is matched to the call that release 0.2.0 would have given its number. Release 0.3.0 fails a
job if that order may have changed, and this still applies to jobs enqueued after 0.3.0 migrated the database.

Elsewhere: all other steps (journal/journal.py).
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence

from supervisor.durable.branches.tree import Branch, Tree, upwards
from supervisor.durable.journal.call import Call, Unsure
from supervisor.durable.queries.steps import StoredStep


class NumberedSteps:
    """The steps without an origin, among all *steps* of a job."""

    def __init__(self, tree: Tree, steps: Sequence[StoredStep]) -> None:
        self._tree = tree
        self._taken = {(step.name, step.number) for step in steps}
        self._by_name: dict[str, dict[int, StoredStep]] = {}
        for step in steps:
            if step.origin is None:
                self._by_name.setdefault(step.name, {})[step.number] = step
        self._last_place = max(step.place for step in steps if step.origin is None)
        self._numbers: dict[Call, int] = {}
        self._left = {(step.name, step.number) for step in steps if step.origin is None and step.state == "done"}
        self._uses: Counter[str] = Counter()
        self._users: defaultdict[str, set[Branch]] = defaultdict(set)

    def rename(self, renames: Mapping[str, str]) -> None:
        """Make calls match the steps that were recorded under their former names."""
        for former, name in renames.items():
            if former in self._by_name and name in self._by_name:
                stored = next(iter(self._by_name[former].values()))
                raise Unsure(stored, f"another recorded step is also named {name!r}. Give each step a name of its own")
            if former in self._by_name:
                self._by_name[name] = self._by_name.pop(former)

    def count(self, call: Call) -> bool:
        """Number *call*, which matched no step with an origin. Return False if it needs no number or has one."""
        if call.family not in self._by_name or call in self._numbers:
            return False
        users = self._users[call.family]
        users.add(call.branch)
        self._uses[call.family] += 1
        while (call.name, use := self._uses[call.family]) in self._taken and use not in self._by_name[call.family]:
            self._uses[call.family] += 1  # a step with an origin has it
        self._numbers[call] = call.turn if users == {self._tree.root} else use
        return True

    def claim(self, call: Call, *, as_then: bool) -> StoredStep | None:
        """Return the step with the number of *call*, or None. Raises Unsure, unless *as_then* asks for 0.2.0 rules."""
        steps, users, number = self._by_name[call.family], self._users[call.family], self._numbers[call]
        step = steps.get(number)
        if step is not None:
            self._left.discard((step.name, number))
        if not as_then and len(users) > 1 and not call.waits and self._races(call):
            done = [one.value for one in steps.values() if one.state == "done"]
            if step is None or step.state != "done" or len(set(done)) > 1:
                raise Unsure(
                    next(iter(steps.values())),
                    "several branches use this name, and release 0.2.0 did not record which call belongs to which "
                    "branch",
                )
        if any((one.own or one.pool) and not one.serves for one in list(self._tree.others)):
            return step
        if not as_then and step is None and call.kind == "transaction" and number < max(steps):
            raise Unsure(
                steps[min(later for later in steps if later > number)],
                "the previous transaction with this name was rolled back, and release 0.2.0 did not record its "
                "error, so it cannot be replayed",
            )
        if step is not None and step.state == "begun" and step.failures and step.place < self._last_place:
            call.handled = True  # the handler went on after the error
            return step._replace(state="failed")
        return step

    @property
    def has_left(self) -> bool:
        """Whether some finished steps have not been matched."""
        return bool(self._left)

    def _races(self, call: Call) -> bool:
        """Return whether another branch may have raced with *call* to use its name."""
        if call.lineage.calls == 1 and not self._tree.strayed and call.branch.task is not None:
            return False  # tasks begin in the order in which they were made
        others = self._users[call.family] - {call.branch}
        return any(not one.ended or one.ended_at > call.branch.began_at for one in others)

    def free_number(self, call: Call) -> int | None:
        """Return the number of *call*, if a crashed run left that number unused."""
        number = self._numbers.get(call)
        if number is None or (call.name, number) in self._taken or number > max(self._by_name[call.family]):
            return None
        return number


def refuse_under_time_limit(call: Call, timers: Iterable[Call]) -> None:
    """Raise Unsure if the new *call* precedes recorded steps, and one of the open *timers* may have cancelled it."""
    if any(one.branch in upwards(call.receiver) for one in timers):
        raise Unsure(
            call.stored,
            "release 0.2.0 continued without this step, and did not record whether the timeout around it expired, so "
            "it cannot be replayed",
        )
