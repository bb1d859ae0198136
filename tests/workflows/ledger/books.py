"""The ledger: what steps have done, what previews have named, and where the two disagree.

What a preview names stays permitted while the job or one of its ancestors is queued. A reversal
needs no preview if a step of the order has failed by itself, or if the step was not yet recorded when a child was lost.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator
from typing import Any, NamedTuple

_PERMITS = {
    "reverse": {
        "compensated",
        "maybe_compensated",
        "handler",
        "parent_compensated",
        "parent_handler",
        "deadline_compensated",
    },
    "repeat": {"new_key", "same_key", "writes_again", "compensated_and_repeated", "handler_pending", "resumed"},
    "renew": {"new_key", "writes_again", "compensated_and_repeated", "handler_pending", "resumed"},
    "enqueue again": {"new_children", "compensated_and_repeated"},
    "receive again": {"message_again", "handler_pending"},
    "enqueue others": {"new_children", "children_kept", "handler_pending", "compensated_and_repeated"},
    "wake": {"woken"},
    "second key": set(),
}
_CERTAIN_REPEATS = ("new_key", "same_key", "writes_again", "compensated_and_repeated", "resumed")


class Violation(AssertionError):
    """An effect and a preview disagree."""


class Row(NamedTuple):
    """A job as the database has it."""

    id: int
    kind: str
    status: str
    reason: str | None
    claims: int
    parent: int | None
    follows: int | None
    payload: dict[str, Any] | None


class Event(NamedTuple):
    """Something that needs a preview. *by* is the failure handler that did it."""

    what: str
    job: int
    step: str
    by: int | None = None


def _undo_of(step: str) -> str:
    return "reverse child job" if step.startswith("legs") else f"undo {step}"


class Books:
    def __init__(self) -> None:
        self.jobs: dict[int, Row] = {}
        self.history: list[str] = []
        self.totals = Counter[str]()
        self._events: list[Event] = []
        self._named: defaultdict[int, set[tuple[str | None, str]]] = defaultdict(set)
        self._keys: dict[tuple[int, str], str] = {}
        self._owners: defaultdict[str, set[int]] = defaultdict(set)
        self._payments: dict[tuple[object, ...], str] = {}
        self._once: set[object] = set()
        self._attempted_at: dict[tuple[int, str], int] = {}
        self._ran: set[tuple[int, str]] = set()
        self._lost_at: dict[int, int] = {}
        self._failed: set[int] = set()
        self._excused: set[int] = set()
        self._losers: set[int] = set()
        self._received_at: dict[int, object] = {}
        self._leg_keys: dict[int, str] = {}
        self._to_retry: set[int] = set()
        self._lost_children: set[int] = set()
        self.cancelled: set[int] = set()
        """The held workflows whose cancellation was recorded."""

    # ---- what handlers report

    def attempts(self, job: int, step: str) -> None:
        self._ran.add((job, step))
        self._attempted_at.setdefault((job, step), len(self.history))

    def owns(self, job: int, key: str) -> None:
        self.totals["keys"] += key not in self._owners
        self._owners[key].add(job)

    def attempts_leg(self, job: int, key: str) -> None:
        self.owns(job, key)
        self._leg_keys.setdefault(job, key)
        if self._leg_keys[job] != key:
            self._events.append(Event("second key", job, "leg"))

    def check_keys(self) -> None:
        if shared := [jobs for jobs in self._owners.values() if len(jobs) > 1]:
            raise Violation(f"shared key: of the jobs {shared[0]}")

    def does(self, job: int, step: str, where: str, key: str) -> None:
        self.owns(job, key)
        if (earlier := self._keys.get((job, where))) is not None:
            self._events.append(Event("repeat" if earlier == key else "renew", job, step))
        self._keys[job, where] = key

    def reverses(self, job: int, step: str, key: str, by: int) -> None:
        self._events.append(
            Event("repeat", by, _undo_of(step)) if (key, by) in self._once else Event("reverse", job, step, by)
        )
        self._once.add((key, by))

    def wakes(self, job: int, step: str, where: str) -> None:
        if (job, where) not in self._once:
            self._once.add((job, where))
            self._events.append(Event("wake", job, step))

    def received(self, job: int, topic: str, message: int, at: object) -> None:
        if self._received_at.get(message, at) != at:
            self._events.append(Event("receive again", job, topic))
        self._received_at[message] = at

    def fails(self, job: int) -> None:
        self._failed.add(job)
        self.excuse(job)

    def excuse(self, job: int) -> None:
        self._excused.add(job)

    def loses(self, job: int, children: list[int]) -> None:
        self._losers.add(job)
        self._lost_children.update(children)
        if self._failed.intersection(children):
            self.fails(job)

    # ---- previews

    def previewed(self, found: list[Any], retried: list[int]) -> None:
        """Permit what the consequences *found* name, and the retries of the jobs *retried*.

        Most lines for several jobs have only their kind and the first id.
        """
        self._ran.clear()
        self._lost_children.clear()
        self._to_retry.update(retried)
        for one in found:
            if one.effect == "with_workflow":
                self._to_retry.update(one.ids)
                self.totals["children named"] += one.jobs
            self.history.append(f"    says {one.kind} {one.first} x{one.jobs}: {one.step} {one.effect}")
            step = one.step and one.step.partition("#")[0]
            for row in self.jobs.values():
                if row.id == one.first or (one.jobs > 1 and row.kind == one.kind and row.id > one.first):
                    self._named[row.id].add((step, one.effect.removeprefix("child_")))

    def check_promises(self, found: list[Any], events: list[Event], *, refunds_work: bool) -> None:
        """Check that what a preview has named as certain is among the *events* that followed its command."""
        for one in found:
            effect, row = one.effect.removeprefix("child_"), self.jobs[one.first]
            did = {event.what for event in events if row.id in (event.job, event.by) and event.step == one.step}
            has_finished = row.status == "done" and (row.id, one.step) in self._attempted_at
            if (
                (effect == "compensated" and refunds_work and "reverse" not in did)
                or (effect in _CERTAIN_REPEATS and has_finished and (row.id, one.step) not in self._ran)
                or (effect == "new_children" and row.status == "done" and not did)
                or (effect == "with_workflow" and self._lost_children & self._to_retry & {*one.ids})
                or (effect == "lacks_child" and row.status == "done" and not did)
                or (
                    effect in _PERMITS["reverse"]
                    and one.step
                    and (row.follows or row.id, one.step) not in self._attempted_at
                )
            ):
                raise Violation(f"named in vain: {effect} of {one.step} in job {row.id}")

    # ---- the state of the jobs

    def observe(self, rows: list[Row]) -> None:
        """Learn the current *rows*. A second job for the same place in a gather is an event."""
        for row in rows:
            if (old := self.jobs.get(row.id)) and old.status == "dead" and row.parent is not None:
                self._check_retry(old, row)
            if row.id not in self.jobs and row.parent is not None:
                place, payment = (row.parent, row.kind, row.payload["where"]), row.payload["payment"]
                if place in self._payments:
                    what = "enqueue again" if self._payments[place] == payment else "enqueue others"
                    self._events.append(Event(what, row.parent, row.payload["gather"]))
                self._payments[place] = payment
        self.jobs = {one.id: one._replace(status="deleted") for one in self.jobs.values()} | {
            one.id: one for one in rows
        }
        for row in self.jobs.values():
            if row.id in self.cancelled and row.status != "dead":
                self.cancelled.remove(row.id)
                if row.status in ("queued", "done"):
                    raise Violation(f"lost: the cancellation of job {row.id}")
            if row.status in ("queued", "done"):
                self._lost_at.pop(row.id, None)
                self._failed.discard(row.id)
            else:
                self._lost_at.setdefault(row.id, len(self.history))

    def _check_retry(self, old: Row, new: Row) -> None:
        """A dead child job runs again only once for each command that has selected or named it."""
        if (new.status, new.claims) != (old.status, old.claims):
            if new.id not in self._to_retry:
                raise Violation(f"not named: retry of the child job {new.id}")
            self._to_retry.remove(new.id)
            self.totals["children retried"] += 1

    def settle(self) -> list[Event]:
        """Check and return the events since the last call. All due jobs must have run."""
        self.check_keys()
        events, self._events = self._events, []
        self.history += [f"    did {one.what} {one.step} of {one.job}" for one in events]
        for one in events:
            if self._is_named(one):
                self.totals[one.what] += 1
                if one.what == "reverse" and self.jobs[one.job].status == "done":
                    self.totals["reverse in a successful child"] += 1
            elif one.what != "reverse" or not self._is_excused(one, events):
                raise Violation(f"not named: {one.what} of {one.step} in job {one.job}")
        for one in (one for one in events if one.what == "receive again"):
            self._named[one.job].discard((one.step, "message_again"))
        busy = {row.id for row in self.jobs.values() if row.status == "queued"}
        for job in [one for one in self._named if busy.isdisjoint(self._line(one))]:
            # The sleep stays short, and the message stays in the mailbox until a run gets that far.
            self._named[job] = {one for one in self._named[job] if one[1] in ("woken", "message_again")}
        self._failed = {one for one in self._failed if self.jobs[one].parent in busy}
        self._excused, self._losers = set(), set()
        return events

    def _line(self, job: int | None) -> Iterator[int]:
        while job is not None:
            yield job
            job = self.jobs[job].parent

    def _is_named(self, event: Event) -> bool:
        named = (*self._named.get(event.job, ()), *self._named.get(event.by, ()))
        return any(step in (None, event.step) and effect in _PERMITS[event.what] for step, effect in named)

    def _is_excused(self, event: Event, events: list[Event]) -> bool:
        line = list(self._line(event.job))
        replaced = {(one.job, one.step) for one in events if one.what == "enqueue others"}
        if any(
            one in self._excused or (self.jobs[one].parent, self.jobs[one].payload.get("gather")) in replaced
            for one in line
        ):
            return True
        losers, first = self._losers.intersection(line), self._attempted_at[event.job, event.step]
        return any(
            at <= first and not losers.isdisjoint(self._line(self.jobs[one].parent))
            for one, at in self._lost_at.items()
        )
