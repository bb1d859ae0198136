"""The bulk job commands. Every front end builds its own commands from these classes.

To add a command, write its class here, list it in COMMANDS, and give it a function in jobs.py.

Elsewhere: the base class (commands.py); the Python API (jobs.py); the statements (core/db/queries/job_commands.py).
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Any, Final, Self

from supervisor.core.adapters.operation import Operation, Rows
from supervisor.core.control import paging
from supervisor.core.control.commands import JobCommand, JobCommandResult
from supervisor.core.control.selection import STATUSES, Selection
from supervisor.core.db.queries import job_commands as commands
from supervisor.core.db.queries import signals as signals_sql
from supervisor.errors import InvalidJob
lazy from supervisor.core.control.bindings import Binding

DEPENDENT_WORK_CHOICES: Final = {"keep": "Keep the dependent work", "repeat": "Repeat the dependent work"}
"""What a retry can do with work that may depend on a compensated step, and the label of each button."""
_STABLE_CONDITIONS: Final = frozenset({"queue", "kind", "tags", "older_than", "payload_contains", "arguments"})


@dataclass(frozen=True)
class RetryJobs(JobCommand):
    """Requeue dead or cancelled jobs, and reset their attempt and crash counts.

    A workflow resumes after its finished steps, and retries the dead child jobs that it waits for again.
    A filter takes only dead jobs, unless you give a status. It skips jobs
    that were rejected on purpose (Reject), and child jobs whose workflow has replaced them or has been compensated.
    A job that is dead with the reason `committed` cannot be retried.
    """

    name = verb = "retry"
    past_tense = "Retried"
    result_phrase = "requeued"
    effect = "The jobs are requeued, and their attempt counts are reset."
    statuses = ("dead", "cancelled")
    default_statuses = ("dead",)
    ineligible_phrase = "neither dead nor cancelled"
    skip_reason = "a queued or running job holds the same unique key; cancel that job first"
    affects_steps = True

    from_step: str | None = None
    from_start: bool = False
    all_or_none: bool = False  # a unique key conflict raises instead of skipping the job
    new_keys: bool = False
    dependent: str | None = None
    skip_orphans: bool = False  # leave out the child jobs of compensated workflows that are not retried too

    def __post_init__(self) -> None:
        if self.dependent not in (None, *DEPENDENT_WORK_CHOICES):
            raise InvalidJob("dependent", "must be keep or repeat")

    @classmethod
    def select(cls, values: Mapping[str, Any], *, any_name: bool = False) -> Selection:
        selection = replace(super().select(values, any_name=any_name), no_committed=True, no_replaced=True)
        if "failure" not in selection.conditions:
            return replace(selection, no_rejected="cancelled" in selection.statuses)
        if "dead" not in selection.statuses:
            raise InvalidJob("failure", "applies only to dead jobs, not to cancelled jobs")
        # The error of a child job is no reason to repeat a refunded order, unless the filter names its kind.
        return replace(selection, statuses=("dead",), no_compensated="kind" not in selection.conditions)

    def for_filter(self, *, by_tag: bool = False) -> Self:
        return replace(self, skip_orphans=True)

    @property
    def repeats_work(self) -> bool:
        """Whether it makes workflows repeat finished steps."""
        return self.from_step is not None or self.from_start

    @property
    def start(self) -> commands.RestartPoint:
        """The options that decide where a workflow begins again."""
        return commands.RestartPoint(self.from_step, self.from_start, self.new_keys, self.dependent)

    def consequences(self, schema: str, batch: list[int]) -> Operation[Rows]:
        return commands.affected_steps(schema, self.name, batch, **self.start._asdict(), skip_orphans=self.skip_orphans)

    def narrow_selection(self, schema: str, selection: Selection) -> Operation[Selection]:
        if not self.skip_orphans:
            return selection
        ids = (yield from paging.count(schema, selection, kept=None)).ids
        orphans = yield from self.orphans_among(schema, ids)
        return replace(selection, only_ids=tuple(sorted(set(ids) - orphans))) if orphans else selection

    def orphans_among(self, schema: str, ids: list[int]) -> Operation[set[int]]:
        """Return the jobs that `skip_orphans` leaves out of a retry of *ids*."""
        retried_ids = set(ids)
        for batch in paging.split_ids(ids):
            rows = yield from commands.orphaned_child_jobs(schema, batch, self.start)
            if outside_workflows := retried_ids.intersection(workflow for _, workflow in rows).difference(batch):
                rows = yield from commands.orphaned_child_jobs(schema, [*outside_workflows, *batch], self.start)
            retried_ids.difference_update(job_id for job_id, _ in rows)
        return set(ids) - retried_ids

    def apply(self, schema: str, batch: list[int], answer: JobCommandResult) -> Operation[None]:
        if self.skip_orphans:
            orphans = yield from self.orphans_among(schema, batch)
            answer.orphans += len(orphans)
            answer.orphan_ids += orphans
            batch = [job_id for job_id in batch if job_id not in orphans]
        ids = yield from commands.without_children_of_failed(schema, batch, answer.seen)
        answer.seen.update(batch)
        if self.all_or_none:
            answer.add_batch(batch, (yield from commands.retry_all_or_none(schema, ids, self.start)))
        else:
            answer.add_batch(batch, *(yield from commands.retry(schema, ids, self.start)))


@dataclass(frozen=True)
class CancelJobs(JobCommand):
    """Cancel queued jobs, and ask the handlers of running jobs to stop.

    A filter skips failure handlers (when_dead), unless it selects them by kind. If you give the id or key of a held
    workflow, the cancellation is recorded, and takes effect when the workflow is retried.
    """

    name = verb = "cancel"
    past_tense = "Cancelled"
    result_phrase = "cancelled"
    effect = "Queued jobs are cancelled at once, and running ones are asked to stop. You can retry a cancelled job."
    statuses = ("queued", "running")
    ineligible_phrase = "neither queued nor running"
    cascade_status = "cancelled"
    ends_jobs = affects_steps = True

    kill_s: float | None = None
    skip_compensation: bool = False

    def consequences(self, schema: str, batch: list[int]) -> Operation[Rows]:
        return commands.affected_steps(schema, self.name, batch, skip_compensation=self.skip_compensation)

    @classmethod
    def select(cls, values: Mapping[str, Any], *, any_name: bool = False) -> Selection:
        selection = super().select(values, any_name=any_name)
        with_held = "key" in selection.conditions and set(cls.statuses) <= set(selection.statuses)
        return replace(selection, no_follow_ups="kind" not in selection.conditions, with_held=with_held)

    def changes_matches(self, selection: Selection) -> bool:
        return "waiting" in selection.statuses or not {"waits_for", "step", "need"}.isdisjoint(selection.conditions)

    def apply(self, schema: str, batch: list[int], answer: JobCommandResult) -> Operation[None]:
        outcomes = yield from commands.cancel(
            schema, batch, kill_s=self.kill_s, skip_compensation=self.skip_compensation
        )
        answer.add_batch(batch, outcomes, asked_to_stop=sum(outcome != "cancelled" for outcome in outcomes.values()))
        answer.cancellations_recorded += sum(outcome == "recorded" for outcome in outcomes.values())


class CompensateJobs(JobCommand):
    """Run the held compensations of dead workflows, which reverses their steps.

    The compensations of a workflow are held if it is dead because the deployed code cannot continue it. To resume
    the workflow instead, deploy the right code and retry it.
    """

    name = verb = "compensate"
    past_tense = "Compensated"
    result_phrase = "handed over for compensation"
    effect = "The finished steps of the workflows are reversed, and their child jobs are cancelled."
    statuses = ("dead",)
    ineligible_phrase = "not dead, or without a held compensation"
    final = affects_steps = True

    @classmethod
    def select(cls, values: Mapping[str, Any], *, any_name: bool = False) -> Selection:
        return super().select({**values, "compensation": values.get("compensation") or "held"}, any_name=any_name)

    def apply(self, schema: str, batch: list[int], answer: JobCommandResult) -> Operation[None]:
        answer.add_batch(batch, [row[0] for row in (yield from commands.call(schema, "compensate_job", batch))])


@dataclass(frozen=True)
class RescheduleJobs(JobCommand):
    """Change when queued jobs are due. Sleeping workflows wake up at the new time. Running jobs are skipped."""

    name = verb = "reschedule"
    past_tense = "Rescheduled"
    result_phrase = "rescheduled"
    effect = (
        "The jobs become due now, or at the time that you give. Sleeping workflows wake up at that time. A waiting "
        "workflow does not resume before that time, even if its signal or message arrives or its child jobs finish."
    )
    statuses = ("queued",)
    ineligible_phrase = "not queued"
    affects_steps = True

    at: datetime | None = None
    delay_s: float | None = None

    def consequences(self, schema: str, batch: list[int]) -> Operation[Rows]:
        return commands.affected_steps(
            schema, self.name, batch, at=self.at and self.at.isoformat(), delay_s=self.delay_s
        )

    def apply(self, schema: str, batch: list[int], answer: JobCommandResult) -> Operation[None]:
        moved = yield from commands.reschedule(schema, batch, at=self.at, delay_s=self.delay_s)
        answer.rescheduled |= moved
        answer.add_batch(batch, moved)


class ReleaseOrder(JobCommand):
    """Release the ordering keys held by dead jobs (on_dead="hold"), so that the next jobs can run."""

    name = "release-order"
    verb = "release the keys of"
    past_tense = "Released"
    result_phrase = "released: the next job with the same ordering key can run"
    effect = "The next job with each ordering key will run, even though the job before it is dead."
    statuses = ("dead",)
    ineligible_phrase = "not dead, or not holding an ordering key"
    final = True

    @classmethod
    def select(cls, values: Mapping[str, Any], *, any_name: bool = False) -> Selection:
        selection = super().select(values, any_name=any_name)
        return replace(selection, conditions={**selection.conditions, "holds_order": True})

    def apply(self, schema: str, batch: list[int], answer: JobCommandResult) -> Operation[None]:
        answer.add_batch(batch, [row[0] for row in (yield from commands.call(schema, "release_order", batch))])


@dataclass(frozen=True)
class DeleteJobs(JobCommand):
    """Permanently erase jobs with their payloads, steps, logs, results and errors, including from the history.

    Running jobs are skipped. A filter also skips compensations and failure handlers that are queued or dead, and the
    jobs that they need. A filter without a tag skips the child jobs of a queued or running workflow, unless it deletes
    that workflow too. If a deleted job had not succeeded, the jobs that wait for it are cancelled.

    A filter that has only tags also deletes the data of jobs that have left the history, and the signals with these
    tags. If it skips a job, the signals stay until you delete again.
    """

    name = verb = permission = "delete"
    past_tense = "Deleted"
    result_phrase = "deleted"
    effect = (
        "The jobs are erased with their payloads, steps, logs, results and errors. Running jobs are skipped. If a "
        "deleted job had not succeeded, the jobs that wait for it are cancelled."
    )
    statuses = STATUSES
    ineligible_phrase = "not in the queue or its history"
    skip_reason = (
        "still running, or part of an unfinished compensation or failure handler, or a child job of an unfinished "
        "workflow; cancel a running job, let a compensation or workflow finish (retry a dead compensation), and then "
        "delete again"
    )
    final = ends_jobs = skips_running = affects_steps = True

    skip_compensation: bool = False
    keep_cleanups: bool = False  # skip unfinished compensations and failure handlers, and the jobs that they need
    keep_children: bool = False  # skip the descendants of unfinished workflows that are not deleted too

    @classmethod
    def select(cls, values: Mapping[str, Any], *, any_name: bool = False) -> Selection:
        selection = super().select(values, any_name=any_name)
        return replace(selection, with_gone=selection.conditions.keys() == {"tags"})

    def for_filter(self, *, by_tag: bool = False) -> Self:
        return replace(self, keep_cleanups=True, keep_children=not by_tag)

    @staticmethod
    def count_signals(schema: str, selection: Selection) -> Operation[int]:
        """Count the signals that a deletion of *selection* takes too."""
        return (yield from signals_sql.count_tagged(schema, tags)) if (tags := _signal_tags(selection)) else 0

    @staticmethod
    def delete_signals(schema: str, selection: Selection) -> Operation[int]:
        """Delete those signals. Call this only if no job was skipped, because a compensation may still need them."""
        tags = _signal_tags(selection)
        return (yield from signals_sql.remove_tagged(schema, tags, paging.BATCH)) if tags else 0

    def kept_among(self, schema: str, ids: list[int]) -> Operation[set[int]]:
        """Return the jobs that `keep_cleanups` and `keep_children` leave out of a deletion of *ids*."""
        if not self.keep_cleanups:
            return set()
        kept_ids, ancestors = set[int](), list[Sequence[Any]]()
        for batch in paging.split_ids(ids):
            kept_ids.update((yield from commands.needed_by_cleanups(schema, batch)))
            if self.keep_children:
                ancestors.extend((yield from commands.workflows_above(schema, batch)))
        taken_ids = set(ids) - kept_ids
        return kept_ids.union(
            job_id
            for job_id, workflow, status in ancestors
            if status == "running" or (status == "queued" and workflow not in taken_ids)
        )

    def narrow_selection(self, schema: str, selection: Selection) -> Operation[Selection]:
        ids = (yield from paging.count(schema, selection, kept=None)).ids
        kept_ids = yield from self.kept_among(schema, ids)
        return replace(selection, only_ids=tuple(sorted(set(ids) - kept_ids))) if kept_ids else selection

    def consequences(self, schema: str, batch: list[int]) -> Operation[Rows]:
        kept_ids = yield from self.kept_among(schema, batch)
        ids = [job_id for job_id in batch if job_id not in kept_ids]
        return (yield from commands.affected_steps(schema, self.name, ids, skip_compensation=self.skip_compensation))

    def check(self, schema: str, selection: Selection) -> Operation[None]:
        if not (searches := selection.conditions.keys() & {"payload_contains", "arguments"}):
            return
        if encrypted_ids := (yield from paging.count(schema, selection.encrypted_only(), max_count=0, kept=1)).ids:
            raise InvalidJob(
                min(searches),
                f"cannot search encrypted payloads, such as that of job {encrypted_ids[0]}, so jobs would be missed: "
                "select the jobs by tag, by key or by id",
            )

    def changes_matches(self, selection: Selection) -> bool:
        # Deleting wakes or cancels other queued jobs, which changes their status, waits, last error and finish time.
        if set(selection.statuses) <= {"done", "dead"}:
            return False
        return not (set(selection.statuses) >= set(STATUSES) and selection.conditions.keys() <= _STABLE_CONDITIONS)

    def restrict_to_ids(self, selection: Selection, ids: Iterable[int]) -> Selection:
        return replace(super().restrict_to_ids(selection, ids), statuses=STATUSES, with_gone=selection.with_gone)

    def carry_out(
        self,
        schema: str,
        jobs: Selection | list[int],
        start: paging.BatchCursor | None = None,
        on_batch: Callable[[JobCommandResult, int], object] | None = None,
        binding: Binding | None = None,
    ) -> Operation[JobCommandResult]:
        if isinstance(jobs, list):
            return (yield from super().carry_out(schema, jobs, start, on_batch, binding))
        # Jobs that a deleted job has started inherit its tags, so one round can make more jobs match.
        repeats = "tags" in jobs.conditions and jobs.only_ids is None and not self.changes_matches(jobs)
        start = start or (yield from paging.initial_cursor(schema))
        done = 0

        def report_total(answer: JobCommandResult, size: int) -> None:
            if on_batch is not None:
                on_batch(replace(answer, done=done + answer.done), size)

        while (answer := (yield from super().carry_out(schema, jobs, start, report_total, binding))).done and repeats:
            done += answer.done
        current_place = yield from paging.initial_cursor(schema)
        added = (yield from paging.count(schema, jobs, current_place._replace(after=start.upto), kept=None)).ids
        cleanups = yield from self.kept_among(schema, added)
        return replace(
            answer,
            done=done + answer.done,
            signals=0
            if answer.skipped or answer.changed or cleanups
            else (yield from self.delete_signals(schema, jobs)),
            skipped=sorted({*answer.skipped, *cleanups}),
            enqueued_meanwhile=added if repeats else [],
        )

    def apply(self, schema: str, batch: list[int], answer: JobCommandResult) -> Operation[None]:
        function = "delete_without_cleanup" if self.skip_compensation else "delete_job"
        ordered = yield from self.dependents_first(schema, batch)  # the Python API may pass any number of ids
        for ids in paging.split_ids(ordered):
            kept_ids = yield from self.kept_among(schema, ids)
            rows = yield from commands.call(schema, function, [job_id for job_id in ids if job_id not in kept_ids])
            skipped = sorted(kept_ids.union(row[0] for row in rows if not row[1]))
            answer.add_batch(ids, [row[0] for row in rows if row[1]], skipped)


def _signal_tags(selection: Selection) -> list[str]:
    """The tags of *selection*, if it selects everything that has them. Signals have no status, kind or queue."""
    is_erasure = selection.with_gone and set(selection.statuses) >= set(STATUSES)
    return list(selection.conditions["tags"]) if is_erasure else []


COMMANDS: Final[tuple[type[JobCommand], ...]] = (
    RetryJobs,
    CancelJobs,
    RescheduleJobs,
    CompensateJobs,
    ReleaseOrder,
    DeleteJobs,
)
