"""Compares a job with the oracle.

    right     the same effects, in each branch in the same order, and the same result; dead if the oracle raises
    refused   dead with the reason "step", and no effect that the oracle lacks
    wrong     anything else

A call may be repeated only if its run was killed before the handler got its value. With `find` not even then.
"""

import re
from collections import Counter, defaultdict
from dataclasses import dataclass, field, replace
from itertools import pairwise
from typing import Any, NamedTuple

from tests.workflows.programs import compensations
from tests.workflows.programs.in_memory import expected
from tests.workflows.programs.tree import ALWAYS, ways_of
from tests.workflows.programs.world import Boom, Event


@dataclass
class Observed:
    """What became of a job.

    Attributes:
        rows: The label and x of each committed write.
        chunks: The labels in its stream.
        status: done, dead, or what else it was when nothing happened any more.
        killed: The runs whose process died or lost its lease.
        cuts: What was done to the job, in words.
        refused_before: The error of a refusal, after which the job was retried.
        compensation: The status of its compensation job, if it has one.
    """

    source: str
    events: list[Event]
    rows: list[tuple[str, int]]
    status: str
    result: Any = None
    reason: str | None = None
    error: str | None = None
    killed: set[int] = field(default_factory=set)
    cuts: list[str] = field(default_factory=list)
    refused_before: str | None = None
    chunks: list[str] = field(default_factory=list)
    compensation: str | None = None

    def of(self, *whats):
        """The events of these sorts by label, each list in the order of the runs."""
        found = defaultdict(list)
        for event in sorted(self.events, key=lambda one: one.run):
            if event.what in whats:
                found[event.label].append(event)
        return dict(found)


class Verdict(NamedTuple):
    word: str
    findings: list[str]
    job: Observed

    def text(self):
        job = self.job
        end = f"{job.status}: {job.result}" if job.status == "done" else f"{job.status} ({job.reason}): {job.error}"
        runs = defaultdict(list)
        for one in job.events:
            runs[one.run] += [] if one.what == "run" else [f"{one.what} {one.label}" + _shown(one)]
        return "\n".join(
            [
                job.source,
                *(f"{self.word}: {finding}" for finding in self.findings[:6]),
                f"end: {end.partition('Traceback')[0].strip()[:1000]}",
                f"cuts: {'; '.join(job.cuts) or 'none'}",
                *(f"run {run}{' (killed)' * (run in job.killed)}: {', '.join(did)}" for run, did in runs.items()),
            ]
        )


def _shown(event):
    return "" if event.value is None or (isinstance(event.value, int) and event.value > 9) else f" {event.value}"


def judge(job: Observed) -> Verdict:
    if "compensated" in ways_of(job.source):
        return _judged_saga(job)
    undo = next((place for place, one in enumerate(job.events) if one.what == "undo"), None)
    if undo is None:
        return _judged(job)
    before, after = (replace(job, events=events) for events in (job.events[:undo], job.events[undo:]))
    word, findings, _ = _judged(before)
    harm = [*_repeats(after), *_keys(after), *_after_undo(before, after, job.events[undo].label)]
    return Verdict("wrong" if harm else word, harm + findings, job)


def _judged_saga(job):
    """Up to its end it is judged as any program. One that gives up has a result, and one that is cancelled has none."""
    forward = replace(job, rows=[row for row in job.rows if not row[0].startswith(compensations.REVERSED)])
    if job.compensation:  # which takes the chunks of its steps back
        forward = replace(forward, events=[one for one in job.events if one.what != "said"])
    if gave_up := re.search(r"gives up with (\d+)", job.error or ""):
        forward = replace(forward, status="done", result=int(gave_up[1]))
    word, findings, _ = _judged(forward)
    harm = list(compensations.findings(job, job.compensation))
    return Verdict("wrong" if harm else word, harm + findings, job)


def _after_undo(before, after, undone):
    """The undone call is repeated with a new key. Any other is repeated only if it followed, and keeps its key."""
    first, again = before.of("call"), after.of("call")
    if undone not in again and after.status == "done":
        yield f"{undone} was undone, and not repeated"
    for label, [call, *_] in again.items():
        if label not in first or call.value != first[label][0].value:
            yield f"{label} with {call.value} is an effect too many"
        elif call.key is not None and (call.key == first[label][0].key) == (label == undone):
            yield f"{label} has {'the same' if label == undone else 'another'} key after the undo of {undone}"
        elif before.events.index(first[label][-1]) < before.events.index(first[undone][-1]) or (
            "items" in ways_of(before.source) and _are_siblings(label, undone)
        ):
            yield f"{label} was repeated, though it did not follow from {undone}"


def _are_siblings(*labels):
    one, other = (label.partition(":")[0] for label in labels)
    return one != other and re.sub(r"(?<=\d)[a-d]", "", one) == re.sub(r"(?<=\d)[a-d]", "", other)


def _judged(job):
    seen = {label: events[-1].value for label, events in job.of("saw").items()}
    effects = Counter({(one.label, one.value) for one in job.events if one.what == "call"}) + Counter(job.rows)
    oracle = expected(job.source, seen, {label for label, _ in effects})
    allowed = Counter((one.label, one.x) for one in oracle.effects)
    harm = [
        *(f"{label} with {x} is an effect too many" for label, x in effects - allowed),
        *_repeats(job),
        *_keys(job),
        *_stream(job, seen),
        *_order(job, oracle),
        *_changes(job, seen),
        *_after_the_race(job, oracle),
    ]
    lacks = [f"{one.label} is missing" for one in oracle.effects if not one.optional and one[:2] not in effects]
    lacks = [] if job.status == "cancelled" and job.compensation else [*lacks, *_end(job, oracle)]
    if harm or (lacks and (job.status, job.reason) != ("dead", "step")):
        return Verdict("wrong", harm + lacks, job)
    if job.refused_before and job.status == "done":
        lacks.append(f"it went on only after a retry: {job.refused_before}")
    return Verdict("refused" if lacks else "right", lacks, job)


def _end(job, oracle):
    if oracle.error is None:
        if (job.status, job.result) != ("done", oracle.result):
            yield f"in memory it returns {oracle.result}"
    elif job.status != "dead":
        yield f"in memory it raises {oracle.error!r}"
    elif _was_left_untried(job, oracle.error):
        yield f"{oracle.error!r} was not tried again, though the handler did nothing about it"


def _was_left_untried(job, error):
    """Whether *error* would have passed, and no compensation followed a failure."""
    failures = [index for index, one in enumerate(job.events) if one.what == "failure"]
    if not isinstance(error, Boom) or any(job.events[index].value == ALWAYS for index in failures):
        return False
    if "job.sleep" in job.source and ("finally" in job.source or "raise\n" in job.source):
        return False  # a sleep can be all that the handler did about it, and leaves no event
    return not failures or not any(":undo" in one.label for one in job.events[failures[0] :])


def _repeats(job):
    seen, asked = job.of("saw"), job.of("find")
    for label, calls in job.of("call").items():
        if calls[0].key is not None and calls[0].key.startswith("job "):
            continue  # a gathered job is no step
        for lost, again in pairwise(calls):
            if lost.run == again.run or lost.run not in job.killed:
                yield f"{label} was called again, though run {lost.run} was not killed"
            elif any(one.run < again.run and one.run >= lost.run for one in seen.get(label, ())):
                yield f"{label} was called again, though the handler had got its value"
            elif _has_find(job, label) and not _came_late(job, lost, asked.get(label, ())):
                yield f"{label} was called again, though it has find="


def _has_find(job, label):
    statement = label.partition(":")[2].partition(".")[0]
    calls = re.split(r"job\.step\(|\n", job.source)
    return any("find=" in call and f":{statement}{end}" in call for call in calls for end in '".')


def _came_late(job, call, asked):
    """Whether the call of a run without a lease arrived after `find` was asked: only a key prevents that repetition."""
    return any(one.run > call.run and job.events.index(one) < job.events.index(call) for one in asked)


def _stream(job, seen):
    """The stream has one chunk of each call whose value the handler has got from it, and none of a call that failed."""
    shown, called = Counter(job.chunks), job.of("call")
    yield from (f"the stream has {label} {count} times" for label, count in shown.items() if count > (label in called))
    for label in job.of("said"):
        if isinstance(seen.get(label), int) and label not in shown and label not in job.of("find"):
            yield f"the stream lacks {label}"


def _keys(job):
    owners = {}
    for label, calls in job.of("call", "failure").items():
        keys = {one.key for one in calls} - {None}
        if len(keys) > 1:
            yield f"{label} had {len(keys)} keys"
        for key in keys:
            if owners.setdefault(key, label) != label:
                yield f"{label} had the key of {owners[key]}"


def _order(job, oracle):
    places = {}
    for place, one in enumerate(job.events):
        if one.what in ("call", "write"):
            places.setdefault(one.label, place)
    branches = defaultdict(list)
    for one in oracle.effects:
        if not one.optional and one.label in places and "/" not in one.label:  # gathered jobs have no order
            branches[one.label.partition(":")[0]].append(one.label)
    for labels in branches.values():
        yield from (f"{two} came before {one}" for one, two in pairwise(labels) if places[two] < places[one])


def _changes(job, seen):
    """What a killed run saw may be lost, if no effect followed: the comparison of effects shows whether one did."""
    for label, events in job.of("saw").items():
        for one in events:
            if one.run not in job.killed and one.value != seen[label]:
                yield f"{label} was {one.value} in run {one.run}, and {seen[label]} later"
                break


def _after_the_race(job, oracle):
    seen, calls = job.of("saw"), job.of("call", "write")
    for one in oracle.effects:
        race = one.scope and one.scope.lost
        if race and one.label in calls and ":undo" not in one.label and "/" not in one.label:
            decided = [event.run for event in seen.get(race, ()) if event.run not in job.killed]
            if decided and calls[one.label][0].run > decided[0]:
                yield f"{one.label} ran after its branch was cancelled by {race} in run {decided[0]}"
