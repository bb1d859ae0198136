"""What all commands for jobs have in common: how they are described, carried out and answered.

    JobCommand + ids or a Selection --carry_out--> batches --apply--> Answer

The command line, MCP, the dashboard and Django's admin make their commands from the classes in job_commands.py.

Always true: an answer counts what the database has done, not what was asked for. On an autocommit connection each batch
is committed by itself. If a command changes other jobs too, it lists the jobs that match before it changes the first.
A command that ends jobs takes those that wait before those that they wait for, so that it does not start them.

Elsewhere: the commands (job_commands.py); the filter (selection.py); the batches (paging.py).
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, ClassVar

from supervisor.control import paging
from supervisor.control.selection import Selection, select
from supervisor.db.schema.constants import GATES

if TYPE_CHECKING:
    from supervisor.adapters.operation import Operation
    from supervisor.db.queries.job_commands import Moved


@dataclass(slots=True)
class Answer:
    """What a command has done so far.

    Attributes:
        done: How many jobs it has changed.
        asked: How many running jobs it has asked to stop.
        left: Jobs that it has found, but left alone.
        missing: Jobs that it has not found with a fitting status.
        moved: The jobs that have a new time.
        added: Jobs that match, but were added after a delete by tag began, such as the follow-ups of deleted jobs.
    """

    done: int = 0
    asked: int = 0
    left: list[int] = field(default_factory=list)
    missing: list[int] = field(default_factory=list)
    moved: dict[int, Moved] = field(default_factory=dict)
    added: list[int] = field(default_factory=list)

    def note(self, batch: list[int], done: Collection[int], left: Collection[int] = (), asked: int = 0) -> None:
        """Add the result of *batch*. *asked* of the jobs *done* were only asked to stop."""
        self.done += len(done) - asked
        self.asked += asked
        self.left += left
        self.missing += sorted(set(batch).difference(done, left))


class JobCommand(ABC):
    """A command for many jobs. An object has the options of one call. The docstring of a class is its help text.

    Attributes:
        name: Its name on the command line. Pages use the first word of it.
        verb: As in "retry 41 jobs?".
        past: As in "Retried: 41". In lower case, it is the name of that count in JSON.
        did: As in "41 jobs requeued".
        effect: What it does to the jobs, for an operator who is asked to confirm.
        statuses: The statuses of the jobs that it can change.
        usual: Those that it reaches if a filter names no status, unless these are all.
        unfit: What jobs are that it cannot change.
        why_left: Why it leaves jobs alone that it has found.
        final: It cannot be undone. Pages then ask before they send it, even for one job.
        permission: The action in the name of Django's permission for it.
        spreads_as: The status that it gives to its jobs, if it also gives that to jobs that belong to them.
        ends_jobs: Jobs that wait for its jobs may go on afterwards.
        spares_running: It finds running jobs, but leaves them alone.
    """

    name: ClassVar[str]
    verb: ClassVar[str]
    past: ClassVar[str]
    did: ClassVar[str]
    effect: ClassVar[str]
    statuses: ClassVar[tuple[str, ...]]
    usual: ClassVar[tuple[str, ...] | None] = None
    unfit: ClassVar[str]
    why_left: ClassVar[str] = ""
    final: ClassVar[bool] = False
    permission: ClassVar[str] = "change"
    spreads_as: ClassVar[str | None] = None
    ends_jobs: ClassVar[bool] = False
    spares_running: ClassVar[bool] = False

    @classmethod
    def select(cls, values: Mapping[str, Any], *, any_name: bool = False) -> Selection:
        """The jobs that this command reaches with the conditions *values*. Raises InvalidJob."""
        return select({**values, "status": values.get("status", cls.usual)}, cls.statuses, any_name=any_name)

    def check(self, schema: str, wanted: Selection) -> Operation[None]:
        """Raise InvalidJob if the filter would miss jobs that the database has."""
        yield from ()

    def disturbs(self, wanted: Selection) -> bool:
        """Whether one batch can change which of the later jobs match and need the command."""
        return False

    def listed(self, wanted: Selection, ids: Iterable[int]) -> Selection:
        """Selects those of *ids* that the command must still reach. They matched *wanted* when it began."""
        statuses = dict.fromkeys("queued" if one in ("scheduled", "waiting") else one for one in wanted.statuses)
        return Selection(tuple(statuses), among=tuple(sorted(set(ids))))

    @abstractmethod
    def apply(self, schema: str, batch: list[int], answer: Answer) -> Operation[None]:
        """Change the jobs of *batch*, and note the result in *answer*."""

    def carry_out(
        self,
        schema: str,
        jobs: Selection | list[int],
        start: paging.Place | None = None,
        watch: Callable[[Answer, int], object] | None = None,
    ) -> Operation[Answer]:
        """Apply the command to *jobs*. After each batch, *watch* gets the answer so far and the size of the batch."""
        answer, unmet = Answer(), set[int]()
        parts: list[Selection] | list[list[int]]
        if isinstance(jobs, Selection):
            yield from self.check(schema, jobs)
            parts = yield from self.parts(schema, jobs, start, listing=self.spreads_as is not None)
            unmet.update(one for part in parts for one in part.among or ())
            parts = parts or [jobs]
        else:
            parts = [(yield from self.in_order(schema, jobs))]
            if self.spreads_as and len(jobs) > paging.BATCH:
                fitting = self.listed(Selection(self.statuses), jobs)
                unmet.update((yield from paging.count(schema, fitting, kept=None)).ids)

        def use(batch: list[int]) -> Operation[None]:
            known = len(answer.missing)
            yield from self.apply(schema, batch, answer)
            unmet.difference_update(set(batch).difference(answer.missing[known:]))
            if watch is not None:
                watch(answer, len(batch))

        for part in parts:
            yield from paging.batches(schema, part, use, start)
        along = yield from self.taken_along(schema, unmet)
        answer.done += len(along)
        answer.left = sorted(set(answer.left))  # both rounds may have met a job
        # With a filter, it is no error if a job ends before its batch.
        answer.missing = [] if isinstance(jobs, Selection) else sorted(set(answer.missing).difference(along))
        return answer

    def parts(
        self, schema: str, wanted: Selection, start: paging.Place | None, *, listing: bool = False
    ) -> Operation[list[Selection]]:
        """List the jobs that match, and divide them into parts that must be taken in this order.

        Unless *listing*, there are no parts if the command can find its jobs as it goes.
        """
        first: list[int] = []
        if self.ends_jobs and not {"queued", "waiting"}.isdisjoint(wanted.statuses):
            first = yield from _waiting_for_jobs(schema, wanted, start)
        if not (first or listing or self.disturbs(wanted)):
            return []
        every = {*first, *(yield from paging.count(schema, wanted, start, kept=None)).ids}
        if len(every) <= paging.BATCH:
            return [self.listed(wanted, every)]
        early = (first[at : at + paging.BATCH] for at in range(0, len(first), paging.BATCH))
        return [self.listed(wanted, ids) for ids in (*early, every.difference(first))]

    def in_order(self, schema: str, ids: list[int]) -> Operation[list[int]]:
        """Put *ids* into the order in which batches must take them."""
        if not self.ends_jobs or len(ids) <= paging.BATCH:
            return ids
        first = yield from _waiting_for_jobs(schema, Selection(("queued",), among=tuple(sorted(set(ids)))), None)
        return list(dict.fromkeys((*first, *ids)))

    def taken_along(self, schema: str, unmet: Collection[int]) -> Operation[list[int]]:
        """Those of the jobs *unmet* that were changed with another job, before their own batch came."""
        if not (self.spreads_as and unmet):
            return []
        along = Selection((self.spreads_as,), among=tuple(sorted(unmet)))
        return (yield from paging.count(schema, along, kept=None)).ids


def _waiting_for_jobs(schema: str, wanted: Selection, start: paging.Place | None) -> Operation[list[int]]:
    """The jobs of *wanted* that the end of another job may start, each before the jobs that it waits for.

    At a gate, a job waits for older jobs, or for jobs that have passed this gate. A job that gathers is older than its
    members and takes them along. So it comes after the jobs at gates, except for those that are members.
    """
    waiting = (yield from paging.count(schema, replace(wanted, statuses=("waiting",)), start, kept=None)).ids
    if not waiting:
        return []

    def those(**conditions: object) -> Operation[list[int]]:
        some = Selection(("queued",), conditions, tuple(waiting))
        return (yield from paging.count(schema, some, start, kept=None)).ids

    gathering, at_gates = (yield from those(waits_for="jobs")), list[int]()
    for gate in GATES:
        at_gates += reversed((yield from those(waits_for=gate)))
    later = {*gathering, *(yield from those(is_gathered=True))}
    return list(dict.fromkeys((*(one for one in at_gates if one not in later), *gathering, *at_gates)))
