"""Compares the ledger with what the producer has asked for and what operators have commanded.

Each rule yields one entry for each case that it has looked at: None if the case is right, else what is wrong.
"""

import math
from collections import Counter, defaultdict
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from itertools import pairwise

from tests.mixer.commands import NARROW
from tests.mixer.handlers import DECLARED
from tests.mixer.ledger import Claim, Ledger
from tests.mixer.producer import KEYS, Asked

Cases = Iterator[str | None]
_ROUNDING_S = 0.001


def _grouped[T](items: Iterable[T], key: Callable[[T], Hashable]) -> dict[Hashable, list[T]]:
    groups = defaultdict(list)
    for item in items:
        if (found := key(item)) is not None:
            groups[found].append(item)
    return groups


def _unless(right: bool, *what: object) -> str | None:
    return None if right else " ".join(map(str, what))


def _at_most(limit: int, claims: Sequence[Claim]) -> Cases:
    running: list[Claim] = []
    for claim in claims:
        running = [*(one for one in running if one.ended > claim.began), claim]
        yield _unless(len(running) <= limit, f"more than {limit} at a time:", running)


class Checker:
    """The rules. Times are those of one machine, so the producer's clock is the database's."""

    RULES = ("ends", "keys", "order", "limits", "rates", "times", "parents", "unique", "replaced", "when_dead")

    def __init__(self, asked: Sequence[Asked], commands: Mapping[str, Mapping[int, float]], ledger: Ledger) -> None:
        self._asked, self._ledger = asked, ledger
        self._cancelled, self._moved, self._retried, self._released = (
            commands.get(name, {}) for name in ("cancel", "reschedule", "retry", "release")
        )
        self._deleted = commands.get("delete", {})
        self._cancelled, self._released = {**self._deleted, **self._cancelled}, {**self._deleted, **self._released}
        self._ends = {end.job: end for end in ledger.ends}
        self._claims = _grouped(ledger.claims, lambda claim: claim.job)
        replaced = {one.id for one in asked if not one.created and one.option("on_conflict") == "replace"}
        # Jobs that have had one life, as they were first asked for.
        self._simple = {
            one.id: one
            for one in asked
            if one.id in self._ends and one.created and one.id not in replaced and one.id not in self._retried
        }

    def verdict(self) -> tuple[list[str], Counter[str]]:
        """What is wrong, and how many cases each rule has looked at."""
        cases = [(rule, case) for rule in self.RULES for case in getattr(self, rule)()]
        return [f"{rule}: {case}" for rule, case in cases if case], Counter(rule for rule, _ in cases)

    def ends(self) -> Cases:
        """Each job has ended once, with its tags and for a reason that it has given. If done, it has written once."""
        times = Counter(end.job for end in self._ledger.ends)
        for one in self._asked:
            if one.id is not None:
                yield _unless(times[one.id] == 1, f"has ended {times[one.id]} times:", one)
        for end in self._ledger.ends:
            if end.n is None:
                continue
            one = self._asked[end.n]
            act = one.payload["act"]
            reasons = {
                None: act not in ("fail", "cancel"),
                "operator": end.job in self._cancelled,
                "expired": one.option("start_within") is not None,
                "deadline": one.option("finish_within") is not None,
                "parent": (bool(one.option("after")) and one.option("after_failed") == "cancel")
                or (
                    one.option("after_failed") != "run"
                    and any(job in self._deleted for job in one.option("after") or ())
                ),
                "attempts": act in ("fail", "flaky", "refused", "away")
                or bool(one.option("timeout") or one.option("progress_timeout")),
                "no_retry": act in ("fail", "flaky"),
                "cancel": act == "cancel",
                "crashes": True,
                "jobs": one.kind in ("mix.steps", "mix.versioned"),
            }
            writes = end.status == "done" and act == "write" and one.kind != "mix.batch"
            right = reasons.get(end.reason, False) and end.attempts <= end.max_attempts and end.written == writes
            yield _unless(right, end, "is no end for", one)
            written = (*one.options.get("tags", ()), *DECLARED[one.kind].get("tags", ()))
            tags = sorted({tag.format(**one.payload) for tag in written})
            yield _unless(end.tags == (tags or None), end, "has other tags than", one)

    def keys(self) -> Cases:
        """Each claim has the keys of its job. A unique key may be held in another table, or by a successor."""
        for claim, one in self._claimed():
            for name in KEYS:
                found = getattr(claim, name)
                elsewhere = name == "unique_key" and (one.option("unique_states") or claim.job in self._retried)
                yield _unless(found == one.option(name) or (found is None and bool(elsewhere)), name, claim, one)

    def order(self) -> Cases:
        """The jobs of an ordering key run one at a time, and each only after the one before has let go of the key."""
        for claims in _grouped(self._ledger.claims, lambda claim: claim.ordering_key).values():
            yield from _at_most(1, claims)
        in_line = [(job, one) for job, one in sorted(self._simple.items()) if not one.option("after")]
        for line in _grouped(in_line, lambda pair: pair[1].option("ordering_key")).values():
            free_at, holder = 0.0, None
            for job, one in line:
                if job in self._claims:
                    first = self._claims[job][0]
                    yield _unless(first.began >= free_at, first, "came before the end of job", holder)
                end = self._ends[job]
                holds = end.status == "dead" and one.option("on_dead") == "hold"
                at = self._released.get(job, math.inf) if holds else self._let_go(job)
                if at > free_at:
                    free_at, holder = at, job

    def limits(self) -> Cases:
        """No more jobs run at a time than their concurrency key or their queue allows."""
        for pairs in _grouped(self._claimed(), lambda pair: pair[0].concurrency_key).values():
            yield from _at_most(pairs[0][1].option("concurrency_limit"), [claim for claim, _ in pairs])
        yield from _at_most(NARROW, [claim for claim in self._ledger.claims if claim.queue == "narrow"])

    def rates(self) -> Cases:
        """After a start, the next one of its rate key waits for what the first has cost."""
        for pairs in _grouped(self._claimed(), lambda pair: pair[0].rate_key).values():
            for (first, one), (second, _) in pairwise(pairs):
                gap = one.option("rate_period") * one.option("rate_cost") / one.option("rate_limit")
                apart = second.began - (first.began - first.took)
                yield _unless(apart >= gap - _ROUNDING_S, second, "came too soon after", first)

    def times(self) -> Cases:
        """No job is claimed before it is due, and none is done that was first claimed after its deadline."""
        for job, one in self._simple.items():
            if job in self._claims and job not in self._moved:
                first, at = self._claims[job][0], one.option("run_at")
                delay = one.option("in_") or 0.0
                due = at.timestamp() if at else one.at + delay
                latest_due = max(due, one.answered_at + delay)
                if (window := one.option("batch_window")) and not at and one.option("in_") is None:
                    latest_due = (latest_due // window + 1) * window
                yield _unless(first.began >= due - _ROUNDING_S, first, "came before its time:", one)
                if one.option("start_within") and self._ends[job].status == "done":
                    latest = latest_due + one.option("start_within")
                    yield _unless(first.began - first.took <= latest, first, "came after its deadline:", one)
                if one.option("finish_within") and self._ends[job].status == "done":
                    last = self._claims[job][-1]
                    latest = latest_due + one.option("finish_within")
                    yield _unless(last.began - last.took <= latest, last, "ran after its deadline:", one)

    def parents(self) -> Cases:
        """A job is claimed only after its parents have ended, and are done unless it says otherwise."""
        for job, one in self._simple.items():
            for parent in one.option("after") or ():
                known = self._deleted.get(parent, math.inf) > one.answered_at  # else it counts as done
                if job in self._claims and parent in self._simple and known:
                    first, end = self._claims[job][0], self._ends[parent]
                    allowed = end.status == "done" or one.option("after_failed") == "run"
                    yield _unless(allowed and first.began >= self._let_go(parent), first, "ran in spite of", end)

    def unique(self) -> Cases:
        """A key that is held in every state admits one job in its time."""
        once = [one for one in self._asked if one.kind == "mix.once" and one.created]
        for jobs in _grouped(once, lambda one: one.option("unique_key")).values():
            for first, second in pairwise(jobs):
                freed = self._deleted.get(first.id or 0, math.inf) <= second.answered_at
                yield _unless(
                    freed or second.answered_at - first.at >= first.option("unique_for"), second, "beside", first
                )

    def replaced(self) -> Cases:
        """A job ends with its last replacement, unless a worker had claimed the job before that arrived."""
        replacing = [one for one in self._asked if one.option("on_conflict") == "replace"]
        for job, (*_, last) in _grouped(replacing, lambda one: one.id if one.id in self._ends else None).items():
            end, claims = self._ends[last.id or 0], self._claims.get(job, ())
            was_held = any(claim.began - claim.took <= last.answered_at for claim in claims)
            if not was_held and end.at > last.answered_at and job not in self._retried:
                yield _unless(end.n is not None and self._asked[end.n].at >= last.at, end, "has dropped", last)

    def when_dead(self) -> Cases:
        """A job whose handler declares one has one `when_dead` job if it has ended badly, and else none."""
        followed = Counter(end.follows for end in self._ledger.ends)
        for job, one in self._simple.items():
            has_failed = self._ends[job].status != "done" and self._ends[job].reason != "replaced"
            wanted = has_failed and one.option("when_dead") is not None
            yield _unless(followed[job] == wanted, self._ends[job], f"has {followed[job]} `when_dead` jobs:", one)

    def _claimed(self) -> list[tuple[Claim, Asked]]:
        return [(claim, self._asked[claim.n]) for claim in self._ledger.claims if claim.n is not None]

    def _let_go(self, job: int) -> float:
        """When a job was over. The history has the worker's time, so for a done job its last claim counts."""
        end = self._ends[job]
        return self._claims[job][-1].ended if end.status == "done" else end.at
