"""The base class of bulk job commands, which selects the jobs, processes them in batches, and collects the result.

    JobCommand + ids or a Selection --carry_out--> batches --apply--> JobCommandResult

The command line, MCP, the dashboard and Django's admin build their commands from the classes in job_commands.py.

Always true: a result counts what the database did, not what was requested. On an autocommit connection, each batch
commits separately. A command that also affects other jobs lists all matching jobs before it changes any. A command that
cancels or deletes jobs handles waiting jobs before the jobs that they wait for, so that it does not unblock them.

Elsewhere: the commands (job_commands.py); the filter (selection.py); the batches (paging.py).
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, ClassVar, Self

from supervisor.core.adapters.operation import Operation, Rows
from supervisor.core.control import paging
from supervisor.core.control.selection import QUEUED_SORTS, Selection, select
from supervisor.core.db.queries import job_commands
from supervisor.core.db.queries.job_commands import RescheduledJob
from supervisor.core.db.schema.constants import GATES
lazy from supervisor.core.control.bindings import Binding


@dataclass(slots=True)
class JobCommandResult:
    """The result of a command so far.

    Attributes:
        done: How many jobs it has changed.
        asked_to_stop: How many jobs it has asked to stop. They are running, except for those that are
            `cancellations_recorded`.
        skipped: Jobs that it found but skipped.
        missing: Jobs that do not exist or have the wrong status.
        rescheduled: The jobs that were rescheduled.
        enqueued_meanwhile: Matching jobs enqueued after a delete by tag began, such as the failure handlers of deleted
            jobs.
        cancellations_recorded: How many held workflows have had their cancellation recorded.
        orphans: How many child jobs it has left out, because their workflow has been compensated.
        orphan_ids: Those of them that were in a batch.
        seen: The jobs of a retry's batches so far.
        signals: How many signals it has deleted.
        changed: The jobs that it has left alone because they have changed since its confirmation, each with the reason.
    """

    done: int = 0
    asked_to_stop: int = 0
    skipped: list[int] = field(default_factory=list)
    missing: list[int] = field(default_factory=list)
    rescheduled: dict[int, RescheduledJob] = field(default_factory=dict)
    enqueued_meanwhile: list[int] = field(default_factory=list)
    cancellations_recorded: int = 0
    orphans: int = 0
    orphan_ids: list[int] = field(default_factory=list)
    seen: set[int] = field(default_factory=set, compare=False)
    signals: int = 0
    changed: dict[int, str] = field(default_factory=dict)

    def add_batch(
        self, batch: list[int], done: Collection[int], left: Collection[int] = (), asked_to_stop: int = 0
    ) -> None:
        """Add the result of *batch*. *asked_to_stop* of the jobs *done* were only asked to stop."""
        self.done += len(done) - asked_to_stop
        self.asked_to_stop += asked_to_stop
        self.skipped += left
        self.missing += sorted(set(batch).difference(done, left))


class JobCommand(ABC):
    """A bulk command. An instance holds the options of one call. A subclass's docstring is its help text.

    Attributes:
        name: Its name on the command line. Pages use the first word of it.
        verb: As in "retry 41 jobs?".
        past_tense: As in "Retried: 41". In lower case, it is the name of that count in JSON.
        result_phrase: As in "41 jobs requeued".
        effect: What it does to the jobs, for an operator who is asked to confirm.
        statuses: The statuses of the jobs that it can change.
        default_statuses: The default statuses for a filter without one. None means all of `statuses`.
        ineligible_phrase: Describes the jobs that it cannot change, as in "not queued".
        skip_reason: Why it skips jobs that it has found.
        final: It cannot be undone, so pages ask for confirmation even for one job.
        permission: The action in the name of Django's permission for it.
        cascade_status: The status that it sets, if the change cascades to related jobs such as child jobs.
        ends_jobs: It can unblock jobs that wait for the jobs that it changes.
        skips_running: It finds running jobs, but skips them.
        affects_steps: It can reverse, repeat or bring forward the steps of workflows, which `consequences` finds.
    """

    name: ClassVar[str]
    verb: ClassVar[str]
    past_tense: ClassVar[str]
    result_phrase: ClassVar[str]
    effect: ClassVar[str]
    statuses: ClassVar[tuple[str, ...]]
    default_statuses: ClassVar[tuple[str, ...] | None] = None
    ineligible_phrase: ClassVar[str]
    skip_reason: ClassVar[str] = ""
    final: ClassVar[bool] = False
    permission: ClassVar[str] = "change"
    cascade_status: ClassVar[str | None] = None
    ends_jobs: ClassVar[bool] = False
    skips_running: ClassVar[bool] = False
    affects_steps: ClassVar[bool] = False

    @classmethod
    def select(cls, values: Mapping[str, Any], *, any_name: bool = False) -> Selection:
        """Build this command's Selection from the filter *values*. Raises InvalidJob."""
        return select({**values, "status": values.get("status", cls.default_statuses)}, cls.statuses, any_name=any_name)

    def for_filter(self, *, by_tag: bool = False) -> Self:
        """This command as it applies to jobs that a filter has found. It then undoes no decision about a job."""
        return self

    def check(self, schema: str, selection: Selection) -> Operation[None]:
        """Raise InvalidJob if the filter would miss jobs that the database has."""
        yield from ()

    def consequences(self, schema: str, batch: list[int]) -> Operation[Rows]:
        """Read which steps the command would reverse, repeat or bring forward, for consequences.py."""
        return job_commands.affected_steps(schema, self.name, batch)

    def changes_matches(self, selection: Selection) -> bool:
        """Whether processing one batch can change which of the remaining jobs match the filter."""
        return False

    def restrict_to_ids(self, selection: Selection, ids: Iterable[int]) -> Selection:
        """Select those of *ids* that still need the command. They matched *selection* when it began."""
        statuses = dict.fromkeys("queued" if status in QUEUED_SORTS else status for status in selection.statuses)
        # A workflow that moves on during a long command must be left alone, such as an order that is approved.
        position = {name: value for name, value in selection.conditions.items() if name == "step"}
        return Selection(tuple(statuses), position, tuple(sorted(set(ids))), with_held=selection.with_held)

    def narrow_selection(self, schema: str, selection: Selection) -> Operation[Selection]:
        """Return *selection* without the jobs that the options leave out, for callers that do not `apply` it."""
        yield from ()
        return selection

    @abstractmethod
    def apply(self, schema: str, batch: list[int], answer: JobCommandResult) -> Operation[None]:
        """Change the jobs of *batch*, and note the result in *answer*."""

    def carry_out(
        self,
        schema: str,
        jobs: Selection | list[int],
        start: paging.BatchCursor | None = None,
        on_batch: Callable[[JobCommandResult, int], object] | None = None,
        binding: Binding | None = None,
    ) -> Operation[JobCommandResult]:
        """Apply the command to *jobs*. After each batch, *on_batch* gets the answer so far and the batch size.

        With the *binding* of a confirmation, the jobs that have changed since are left alone.
        """
        answer = JobCommandResult()
        unprocessed = set[int]()
        parts: list[Selection] | list[list[int]]
        if isinstance(jobs, Selection):
            yield from self.check(schema, jobs)
            parts = yield from self.parts(schema, jobs, start, always_list=self.cascade_status is not None)
            unprocessed.update(job_id for part in parts for job_id in part.only_ids or ())
            parts = parts or [jobs]
        else:
            parts = [(yield from self.dependents_first(schema, jobs))]
            if self.cascade_status and len(jobs) > paging.BATCH:
                eligible = self.restrict_to_ids(Selection(self.statuses), jobs)
                # With `kept=None`, the count also returns all matching ids.
                unprocessed.update((yield from paging.count(schema, eligible, kept=None)).ids)

        def apply_batch(batch: list[int]) -> Operation[None]:
            missing_before = len(answer.missing)
            yield from (binding.apply(schema, self, batch, answer) if binding else self.apply(schema, batch, answer))
            unprocessed.difference_update(set(batch).difference(answer.missing[missing_before:]))
            if on_batch is not None:
                on_batch(answer, len(batch))

        for part in parts:
            yield from paging.batches(schema, part, apply_batch, start)
        cascaded = yield from self.changed_by_cascade(schema, unprocessed)
        answer.done += len(cascaded)
        answer.skipped = sorted(set(answer.skipped))  # both rounds may have seen the same job
        # With a filter, it is no error if a job ends before its batch.
        answer.missing = [] if isinstance(jobs, Selection) else sorted(set(answer.missing).difference(cascaded))
        return answer

    def parts(
        self, schema: str, selection: Selection, start: paging.BatchCursor | None, *, always_list: bool = False
    ) -> Operation[list[Selection]]:
        """List the matching jobs, and divide them into parts that must be processed in order.

        Unless *always_list* is set, this returns no parts if the command can simply page through the filter.
        """
        blocked_ids: list[int] = []
        if self.ends_jobs and not {"queued", "waiting"}.isdisjoint(selection.statuses):
            blocked_ids = yield from _waiting_for_jobs(schema, selection, start)
        if not (blocked_ids or always_list or self.changes_matches(selection)):
            return []
        all_ids = {*blocked_ids, *(yield from paging.count(schema, selection, start, kept=None)).ids}
        if len(all_ids) <= paging.BATCH:
            return [self.restrict_to_ids(selection, all_ids)]
        blocked_batches = paging.split_ids(blocked_ids)
        return [self.restrict_to_ids(selection, ids) for ids in (*blocked_batches, all_ids.difference(blocked_ids))]

    def dependents_first(self, schema: str, ids: list[int]) -> Operation[list[int]]:
        """Order *ids* so that waiting jobs are processed before the jobs that they wait for."""
        if not self.ends_jobs or len(ids) <= paging.BATCH:
            return ids
        blocked_ids = yield from _waiting_for_jobs(
            schema, Selection(("queued",), only_ids=tuple(sorted(set(ids)))), None
        )
        return list(dict.fromkeys((*blocked_ids, *ids)))

    def changed_by_cascade(self, schema: str, unprocessed: Collection[int]) -> Operation[list[int]]:
        """Return those of the jobs *unprocessed* that a cascade changed before their own batch was reached."""
        if not (self.cascade_status and unprocessed):
            return []
        cascaded = Selection((self.cascade_status,), only_ids=tuple(sorted(unprocessed)))
        return (yield from paging.count(schema, cascaded, kept=None)).ids


def _waiting_for_jobs(schema: str, selection: Selection, start: paging.BatchCursor | None) -> Operation[list[int]]:
    """Return the jobs of *selection* that another job could unblock, each ordered before the jobs that it waits for.

    A job at a gate waits for older jobs, or for jobs that have passed that gate. A workflow that gathers is older than
    its child jobs, and changes cascade to them. So it comes after the jobs at gates, but before those that are
    children.
    """
    waiting = (yield from paging.count(schema, replace(selection, statuses=("waiting",)), start, kept=None)).ids
    if not waiting:
        return []

    def waiting_ids_with(**conditions: object) -> Operation[list[int]]:
        subset = Selection(("queued",), conditions, tuple(waiting))
        return (yield from paging.count(schema, subset, start, kept=None)).ids

    gathering = yield from waiting_ids_with(waits_for="jobs")
    at_gates = list[int]()
    for gate in GATES:
        at_gates += reversed((yield from waiting_ids_with(waits_for=gate)))
    deferred = {*gathering, *(yield from waiting_ids_with(is_gathered=True))}
    return list(dict.fromkeys((*(job_id for job_id in at_gates if job_id not in deferred), *gathering, *at_gates)))
