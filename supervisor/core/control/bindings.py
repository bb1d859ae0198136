"""What a confirmation has named, so that its command reaches nothing else.

    question   preview --> Binding --encode--> a form's field
    command    for each batch: lock the jobs, read their facts again, and leave out the jobs that have a new one

A job with compensations is bound by its id and its progress. Any job is bound by the steps that the command reverses or
repeats, also in related workflows, and by its kind. Otherwise only the filter and its highest id limit a command.

Always true: a bound command has no consequence that its question did not list. Fewer consequences are no change.
The exception is a step that a running workflow or child job begins before its cancellation has reached it.

Elsewhere: the consequences and their words (consequences.py); the batches (commands.py).
"""

import base64
import json
import zlib
from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import cached_property
from itertools import accumulate, pairwise
from typing import TYPE_CHECKING, Final, NamedTuple

from supervisor.core.adapters.operation import Operation, Row, Rows, RunAtomically
from supervisor.core.control import consequences, paging
from supervisor.core.db.queries import job_commands
from supervisor.core.db.queries.job_commands import JobProgress

if TYPE_CHECKING:
    from supervisor.core.control.commands import JobCommand, JobCommandResult

FINISHED: Final = "it has finished"
LEFT_THE_FILTER: Final = "it no longer matches the filter"
_ADVANCED: Final = "it has advanced"
_STATE_REASONS: Final = {
    "counted": "it was not among the jobs that you confirmed",
    "progress": _ADVANCED,
    "running": _ADVANCED,
}
_MAX_KINDS: Final = 200
_MAX_REASONS: Final = 5  # for one job
_MAX_ENCODED_CHARS: Final = 150_000  # a form has at most 256 KiB
_MAX_DECODED_BYTES: Final = 16 * 1024 * 1024


class Fact(NamedTuple):
    """One thing that a question says about a job.

    Attributes:
        effect: One of consequences.py, with the name and the place of its step. Or one of three states: `counted` for a
            selected job with compensations, `progress` with its number of finished steps and what it waits for, and
            `running` with its number of claims.
    """

    job: int
    effect: str
    step: str | None = None
    number: int | None = None


@dataclass(frozen=True)
class Binding:
    """The *facts* of a question. *kinds* is None unless the question has read all jobs, and could name their kinds."""

    facts: frozenset[Fact]
    kinds: frozenset[str] | None = None
    is_complete: bool = False

    def encode(self) -> str:
        """The binding as a text for a form. If that would be too long, it binds only the older jobs."""
        ids = defaultdict[tuple[object, ...], list[int]](list)
        for fact in self.facts:
            ids[fact[1:]].append(fact.job)
        groups = [[*key, [b - a for a, b in pairwise([0, *sorted(jobs)])]] for key, jobs in ids.items()]
        document = [groups, None if self.kinds is None else sorted(self.kinds), self.is_complete]
        text = base64.urlsafe_b64encode(zlib.compress(json.dumps(document).encode())).decode()
        if len(text) <= _MAX_ENCODED_CHARS:
            return text
        jobs = sorted({fact.job for fact in self.facts})
        return Binding(frozenset(fact for fact in self.facts if fact.job < jobs[len(jobs) // 2])).encode()

    @classmethod
    def decode(cls, text: str) -> Binding:
        """The binding that `encode` has made *text* of. Raises ValueError."""
        try:
            document = zlib.decompressobj().decompress(base64.urlsafe_b64decode(text), _MAX_DECODED_BYTES)
            groups, kinds, is_complete = json.loads(document)
            facts = frozenset(
                Fact(int(job), str(effect), step, number)
                for effect, step, number, gaps in groups
                for job in accumulate(gaps)
            )
            return cls(facts, None if kinds is None else frozenset(kinds), bool(is_complete))
        except (zlib.error, TypeError, OverflowError, RecursionError) as error:
            raise ValueError("not a binding") from error

    def apply(self, schema: str, command: JobCommand, batch: list[int], answer: JobCommandResult) -> Operation[None]:
        """Apply *command* to the unchanged jobs of *batch*. They are locked, so none advances after the comparison."""

        def compare_and_apply() -> Operation[None]:
            yield from job_commands.call(schema, "lock_jobs", batch)
            changed = yield from self.changed_among(schema, command, batch)
            if unchanged := [job_id for job_id in batch if job_id not in changed]:
                yield from command.apply(schema, unchanged, answer)
            for job_id in unchanged:  # an earlier round may have left it alone
                answer.changed.pop(job_id, None)
            answer.changed |= changed

        yield RunAtomically(compare_and_apply())

    def changed_among(self, schema: str, command: JobCommand, ids: list[int]) -> Operation[dict[int, str]]:
        """The jobs that a command for the batch *ids* must leave alone, each with the reason."""
        if not ids:
            return {}
        facts, kinds = yield from _read_facts(schema, command, ids, (yield from _effects(schema, command, ids)))
        new_facts = self._new_among(facts)
        changed = {
            job_id: f"the confirmation did not name its kind, {kind}"
            for job_id, kind in kinds.items()
            if self.kinds is not None and kind not in self.kinds
        }
        changed |= {job_id: _reason(job_id, new_facts[job_id]) for job_id in ids if job_id in new_facts}
        if new_facts and not changed and len(ids) > 1:  # a related job has changed: find out whose
            for half in (ids[: len(ids) // 2], ids[len(ids) // 2 :]):
                changed |= yield from self.changed_among(schema, command, half)
        if new_facts and not changed:
            related = [fact for job_facts in new_facts.values() for fact in job_facts]
            return {job_id: _reason(job_id, related) for job_id in ids}
        if new_facts:  # leaving a job out can change the consequences of the others
            changed |= yield from self.changed_among(schema, command, [one for one in ids if one not in changed])
        return changed

    @cached_property
    def _known(self) -> dict[int, set[Fact]]:
        known = defaultdict[int, set[Fact]](set)
        for fact in self.facts:
            known[fact.job].add(_comparable(fact))
        return dict(known)

    def _new_among(self, facts: Iterable[Fact]) -> dict[int, list[Fact]]:
        """Those of *facts* that the question did not have, by job. Of an unread job, only the consequences count."""
        new_facts = defaultdict[int, list[Fact]](list)
        for fact in facts:
            counts = self.is_complete or fact.job in self._known or fact.effect not in _STATE_REASONS
            if counts and _comparable(fact) not in self._known.get(fact.job, ()):
                new_facts[fact.job].append(fact)
        return new_facts

    def missed(self, schema: str, command: JobCommand) -> Operation[dict[int, str]]:
        """After a command by filter: the unfinished workflows of the question that had left the filter, and why."""
        counted = {fact.job for fact in self.facts if fact.effect == "counted"}
        ids = sorted(counted.intersection(fact.job for fact in self.facts if fact.effect == "progress"))
        missed: dict[int, str] = {}
        for job in (yield from _progress(schema, ids)):
            was_skipped = command.skip_reason and self.facts.issuperset(_progress_facts(job))
            if job.status in ("done", "dead"):
                missed[job.id] = FINISHED
            elif job.status != "cancelled" and not (job.is_asked_to_stop or was_skipped):
                missed[job.id] = LEFT_THE_FILTER
        return missed


def preview(
    schema: str, command: JobCommand, ids: list[int], *, more: bool = False
) -> Operation[tuple[consequences.Preview, Binding]]:
    """The consequences of *command* for the jobs *ids*, and their binding. With *more*, it may reach other jobs too."""
    all_rows, all_facts, all_kinds = list[Row](), set[Fact](), set[str]()
    for batch in paging.split_ids(ids):
        rows = yield from _effects(schema, command, batch)
        facts, kinds = yield from _read_facts(schema, command, batch, rows)
        all_rows.extend(rows)
        all_facts.update(facts)
        all_kinds.update(kinds.values())
    named_kinds = None if more or len(all_kinds) > _MAX_KINDS else frozenset(all_kinds)
    shown = consequences.summarize(all_rows, len(ids) if more and command.affects_steps else None)
    return shown, Binding(frozenset(all_facts), named_kinds, not more)


def _effects(schema: str, command: JobCommand, batch: list[int]) -> Operation[Rows]:
    return (yield from command.consequences(schema, batch)) if command.affects_steps else []


def _read_facts(
    schema: str, command: JobCommand, batch: list[int], effects: Rows
) -> Operation[tuple[list[Fact], dict[int, str]]]:
    """The facts of *command* for *batch*, which has these *effects*, and the kind of each job of the batch."""
    facts = [
        Fact(job_id, effect, step, place)
        for _, step, effect, places in effects
        if consequences.is_binding(effect)
        for job_id, place in json.loads(places)
    ]
    selected, kinds = set(batch), dict[int, str]()
    for job in (yield from _progress(schema, sorted(selected.union(fact.job for fact in facts)))):
        if job.id in selected:
            kinds[job.id] = job.kind
        if job.steps is not None and job.status != "done":
            facts += [Fact(job.id, "counted")] if job.id in selected else []
            facts += _progress_facts(job) if command.ends_jobs else ()
    return facts, kinds


def _progress(schema: str, ids: list[int]) -> Operation[list[JobProgress]]:
    jobs: list[JobProgress] = []
    for batch in paging.split_ids(ids):
        jobs += yield from job_commands.progress(schema, batch)
    return jobs


def _progress_facts(job: JobProgress) -> Iterator[Fact]:
    if job.status in ("queued", "running"):
        yield Fact(job.id, "progress", job.waits_for if job.waits_for in ("signal", "message") else None, job.steps)
    if job.status == "running":  # a new run may be in a step that is not recorded yet
        yield Fact(job.id, "running", None, job.claims)


def _comparable(fact: Fact) -> Fact:
    return fact._replace(effect=consequences.outcome_of(fact.effect))


def _reason(job_id: int, facts: Iterable[Fact]) -> str:
    """Why the job is left alone, for people. It quotes the user's names."""
    texts: dict[str, None] = {}
    for fact in facts:
        subject = "" if fact.job == job_id else f"related job {fact.job}: "
        if fact.effect in _STATE_REASONS:
            texts[subject + _STATE_REASONS[fact.effect]] = None
        else:
            texts[f"{subject}now {consequences.describe(fact.effect, fact.step, fact.job)}"] = None
    if _STATE_REASONS["counted"] in texts:
        return _STATE_REASONS["counted"]
    reasons = list(texts)
    return "; ".join(reasons[:_MAX_REASONS]) + "; and more" * (len(reasons) > _MAX_REASONS)
