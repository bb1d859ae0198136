"""What all commands for jobs have in common: how they are described, carried out and answered.

    JobCommand + ids or a Selection --carry_out--> batches --apply--> Answer

The command line, MCP, the dashboard and Django's admin make their commands from the classes in `jobs.COMMANDS`.

Always true: an answer counts what the database has done, not what was asked for. On an autocommit connection each batch
is committed by itself. If a command changes other jobs too, it lists the jobs that match before it changes the first.

Elsewhere: the commands (jobs.py); the filter (selection.py); the batches (paging.py).
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, ClassVar

from supervisor.control import paging
from supervisor.control.selection import Selection, select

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
    """

    done: int = 0
    asked: int = 0
    left: list[int] = field(default_factory=list)
    missing: list[int] = field(default_factory=list)
    moved: dict[int, Moved] = field(default_factory=dict)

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
        did: As in "41 jobs put back into the queue".
        effect: What it does to the jobs, for an operator who is asked to confirm.
        statuses: The statuses of the jobs that it can change.
        usual: Those that it reaches if a filter names no status, unless these are all.
        unfit: What jobs are that it cannot change.
        why_left: Why it leaves jobs alone that it has found.
        final: It cannot be undone. Pages then ask before they send it, even for one job.
        permission: The action in the name of Django's permission for it.
        spreads_as: The status that it gives to its jobs, if it also gives that to jobs that belong to them.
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
        if isinstance(jobs, Selection):
            yield from self.check(schema, jobs)
            if self.spreads_as or self.disturbs(jobs):
                unmet.update((yield from paging.count(schema, jobs, start, kept=None)).ids)
                jobs = self.listed(jobs, unmet)

        def use(batch: list[int]) -> Operation[None]:
            yield from self.apply(schema, batch, answer)
            unmet.difference_update(batch)
            if watch is not None:
                watch(answer, len(batch))

        yield from paging.batches(schema, jobs, use, start)
        if self.spreads_as and unmet:  # earlier batches may have taken them along
            along = Selection((self.spreads_as,), among=tuple(sorted(unmet)))
            answer.done += (yield from paging.count(schema, along)).total
        answer.left = sorted(set(answer.left))  # both rounds may have met a job
        if isinstance(jobs, Selection):
            answer.missing.clear()  # it is no error if a job ends before its batch
        return answer
