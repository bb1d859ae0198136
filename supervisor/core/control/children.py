"""Summarizes the tree of a workflow's child jobs, for Python and every front end.

    the workflow's child jobs --those that are not done--> their child jobs --> ...

Always true: the cost depends on the jobs that are not done. Nothing is read of a done child job, or below it.

Elsewhere: the statement (core/db/queries/children.sql); all jobs that a job has caused (lineage.py).
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from typing import Final, NamedTuple

from supervisor.core.adapters.operation import Operation
from supervisor.core.db.queries.children import ChildGroup, GatheredCounts, child_groups, unreadable_tables
from supervisor.core.runtime.advice import warn
from supervisor.core.runtime.formatting import clean, first_few, format_duration

MAX_NAMED: Final = 25
STATES: Final = ("dead", "rejected", "cancelled", "running", "waiting", "queued", "done")
"""The states in the order in which lists show them."""
_MAX_NESTED_WORKFLOWS: Final = 2_000
_MAX_NESTED_JOBS: Final = 100_000
_MAX_REASONS_IN_TEXT: Final = 5
_WAIT_TEXTS: Final = {
    "need": "{}",
    "resume": "the paused kind {}",
    "queue": "the paused queue {}",
    "signal": "the signal {}",
    "message": "a message on the topic {}",
    "sleep": "the end of a sleep",
    "jobs": "other child jobs",
    "parents": "prerequisite jobs",
    "order": "an ordering key",
    "concurrency": "a concurrency limit",
    "rate": "a rate limit",
    "handler": "a worker that can run {}",
    "retry": "a retry",
    "later": "a later start",
    "worker": "a worker in the queue {}",
}


@dataclass(frozen=True, slots=True)
class ChildWait:
    """Unfinished child jobs that wait for the same thing, or that are running.

    Attributes:
        reason: A value of `JobInfo.waits_for`, or running, worker (due), queue (the queue is paused), handler (no
            worker can run the kind), retry or later (due at a later time).
        name: The dependency, signal, topic, kind or queue. Signals that differ only after a common prefix, such as
            `review:7` and `review:8`, are counted together as `review:…`.
        jobs: The number of jobs.
        job_id: The oldest of these jobs.
        since: When the dependency became unavailable.
    """

    reason: str
    name: str | None
    jobs: int
    job_id: int
    since: datetime | None = None


@dataclass(frozen=True, slots=True)
class ChildCounts:
    """The number of a workflow's child jobs in each state. `str()` gives a summary in words.

    A job that a `gather` has joined through its unique key is not a child job. If a `gather` was repeated, only its
    latest child jobs count.

    Attributes:
        total: The number of child jobs that the workflow has enqueued so far.
        done: Those that have succeeded, even if they have left the history. A deleted job also counts as done.
        unfinished, dead, cancelled: Those that are queued or running, dead, and cancelled or rejected.
        waits: What the unfinished child jobs wait for, the most common reason first.
        nested: The same for all deeper levels together, below the child jobs that are not done. None if there are none.
        is_partial: Whether the tree is so large that `nested` covers only a part of it.
        joined: The ids of some unfinished jobs that the workflow or its child jobs have joined through unique keys.
    """

    total: int = 0
    done: int = 0
    unfinished: int = 0
    dead: int = 0
    cancelled: int = 0
    waits: tuple[ChildWait, ...] = ()
    nested: ChildCounts | None = None
    is_partial: bool = False
    joined: tuple[int, ...] = ()

    def __str__(self) -> str:
        sentences = [_counts_text(self)] if self.total else []
        if self.nested is not None:
            sentences.append(f"Below {'some of ' * self.is_partial}them, {_counts_text(self.nested)}")
        if self.joined:
            sentences.append(f"Unfinished, and joined through a unique key: job {first_few(self.joined, 5)}")
        return ". ".join(sentences) or "no child jobs"


class NamedChild(NamedTuple):
    """A job in the tree that is not done. *depth* is 1 for the workflow's own child jobs."""

    id: int
    state: str
    depth: int
    waits_for: str | None


class ChildTree(NamedTuple):
    """The summary of one workflow.

    Attributes:
        states: The number of its own child jobs in each of STATES that occurs.
        named: The first MAX_NAMED jobs at any depth that are not done, in the order of STATES.
    """

    counts: ChildCounts = ChildCounts()
    states: Mapping[str, int] = frozendict()
    named: tuple[NamedChild, ...] = ()

    @property
    def text(self) -> str | None:
        """The summary in words. None if the job has gathered nothing."""
        return str(self.counts) if self.counts.total or self.counts.joined else None


def read_trees(schema: str, ids: Sequence[int]) -> Operation[dict[int, ChildTree]]:
    """Summarize each of the workflows *ids*, with one statement for each generation."""
    if ids and (tables := (yield from unreadable_tables(schema))):
        warn(f"child jobs are not counted: grant this role SELECT on {', '.join(tables)} in the schema {schema}")
        return dict.fromkeys(ids, ChildTree())
    found: dict[int, GatheredCounts] = {}
    unread, workflows_left, jobs_left = list(ids), _MAX_NESTED_WORKFLOWS, _MAX_NESTED_JOBS
    while unread and jobs_left > 0:
        generation = yield from child_groups(schema, unread, MAX_NAMED)
        found |= dict.fromkeys(unread, GatheredCounts(0, [])) | generation
        groups = sorted((group for counts in generation.values() for group in counts.groups), key=_is_finished)
        unread = [job_id for group in groups for job_id in group.workflows if job_id not in found][:workflows_left]
        workflows_left -= len(unread)
        jobs_left -= sum(group.jobs for group in groups)
    return {job_id: _tree(job_id, found) for job_id in ids}


def _is_finished(group: ChildGroup) -> bool:
    return group.reason is None


def _tree(root: int, found: Mapping[int, GatheredCounts]) -> ChildTree:
    levels, is_partial = [(1, found[root])], False
    for depth, counts in levels:  # grows in the loop
        below = [job_id for group in counts.groups for job_id in group.workflows]
        levels += [(depth + 1, found[job_id]) for job_id in below if job_id in found]
        is_partial = is_partial or any(job_id not in found for job_id in below)
    deeper = [counts for _, counts in levels[1:] if counts.total]
    groups = [(depth, group) for depth, counts in levels for group in counts.groups]
    named = (child for depth, group in groups if group.is_own for child in _named(group, depth))
    joined = {job_id for _, group in groups if not (group.is_own or _is_finished(group)) for job_id in group.ids}
    own = _counts([found[root]], _counts(deeper) if deeper else None, is_partial=is_partial)
    return ChildTree(
        replace(own, joined=tuple(sorted(joined))),
        _states([found[root]]),
        tuple(sorted(named, key=lambda child: (STATES.index(child.state), child.id))[:MAX_NAMED]),
    )


def _named(group: ChildGroup, depth: int) -> Iterator[NamedChild]:
    for job_id, name in zip(group.ids, group.names, strict=True):
        waits_for = None if group.reason in (None, "running") else _wait_text(group.reason, name, group.since)
        yield NamedChild(job_id, group.state, depth, waits_for)


def _states(workflows: Sequence[GatheredCounts]) -> dict[str, int]:
    states: Counter[str] = Counter()
    for total, groups in workflows:
        own = [group for group in groups if group.is_own]
        for group in own:
            states[group.state] += group.jobs
        states["done"] += max(0, total - sum(group.jobs for group in own))
    return {state: states[state] for state in STATES if states[state]}


def _counts(
    workflows: Sequence[GatheredCounts], nested: ChildCounts | None = None, *, is_partial: bool = False
) -> ChildCounts:
    states = Counter(_states(workflows))
    alike: defaultdict[tuple[str, str | None], list[ChildGroup]] = defaultdict(list)
    for group in (group for counts in workflows for group in counts.groups):
        if group.is_own and group.reason is not None:
            alike[group.reason, group.family].append(group)
    waits = [_merged(reason, family, groups) for (reason, family), groups in alike.items()]
    return ChildCounts(
        total=states.total(),
        done=states["done"],
        unfinished=sum(wait.jobs for wait in waits),
        dead=states["dead"],
        cancelled=states["cancelled"] + states["rejected"],
        waits=tuple(sorted(waits, key=lambda wait: (-wait.jobs, wait.job_id))),
        nested=nested,
        is_partial=is_partial,
    )


def _merged(reason: str, family: str | None, groups: Sequence[ChildGroup]) -> ChildWait:
    name = groups[0].name if all(group.name == groups[0].name for group in groups) else f"{family}…"
    jobs, oldest = sum(group.jobs for group in groups), min(group.ids[0] for group in groups)
    return ChildWait(reason, name, jobs, oldest, groups[0].since)


def _wait_text(reason: str, name: str | None, since: datetime | None) -> str:
    text = _WAIT_TEXTS[reason].format(clean(name or ""))
    if reason == "need" and since is not None:
        text += f", unavailable for {format_duration((datetime.now(UTC) - since).total_seconds())}"
    return text


def _are(jobs: int) -> str:
    return "is" if jobs == 1 else "are"


def _listing(parts: Sequence[str]) -> str:
    return parts[0] if len(parts) == 1 else f"{', '.join(parts[:-1])}, and {parts[-1]}"


def _waits_text(waits: Sequence[ChildWait]) -> str:
    parts = [f"{wait.jobs:,} {_are(wait.jobs)} running" for wait in waits if wait.reason == "running"]
    blocked = [wait for wait in waits if wait.reason != "running"]
    for index, wait in enumerate(blocked[:_MAX_REASONS_IN_TEXT]):
        verb = "" if index else "waits " if wait.jobs == 1 else "wait "
        parts.append(f"{wait.jobs:,} {verb}for {_wait_text(wait.reason, wait.name, wait.since)}")
    if others := sum(wait.jobs for wait in blocked[_MAX_REASONS_IN_TEXT:]):
        parts.append(f"{others:,} for something else")
    return _listing(parts)


def _counts_text(counts: ChildCounts) -> str:
    """For example "2 of 9 child jobs are unfinished: 2 wait for a retry. 1 is dead"."""
    failed = [(jobs, state) for jobs, state in ((counts.dead, "dead"), (counts.cancelled, "cancelled")) if jobs]
    jobs, state = (counts.unfinished, "unfinished") if counts.unfinished else (counts.done, "done")
    text = f"{jobs:,} of {counts.total:,} child job{'s' * (counts.total != 1)} {_are(jobs or counts.total)} {state}"
    if counts.waits:
        text += f": {_waits_text(counts.waits)}"
    if failed:
        text += f". {_listing([f'{jobs:,} {_are(jobs)} {state}' for jobs, state in failed])}"
    return text
