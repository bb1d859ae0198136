"""Runs one job in a test, and simulates the death of its process, or of those of its child jobs.

    handler --stores a step, commits, ends--> Process.at(point) --the planned one?--> Died --> the job runs again

Always true: a dead process stores nothing more, whatever its handler catches. Died is not a subclass of Exception, so
it passes through `except Exception`. One thing differs from a real death: code in `finally`, and at the end of `with`,
runs.

Elsewhere: what is compared after a death (survives.py).
"""

import json
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass, field
from typing import Any, Final

from supervisor.core.adapters import Adapter
from supervisor.core.db.queries.streams import StreamChange
from supervisor.core.model.claims import ClaimedJob
from supervisor.core.model.handler import registry
from supervisor.core.model.new_job import NewJob
from supervisor.core.model.outcome import Outcome
from supervisor.core.model.steps import PARENT_HEADER, WHEN_DEAD_SOURCE_JOB_HEADER, current_step
from supervisor.core.model.transitions import JobEvent
from supervisor.service.inline.due_jobs import Runs
from supervisor.service.inline.job_services import ConnectionStore, services_on_connection
from supervisor.service.inline.perform import InlineRun
from supervisor.service.worker.services.shared_services import SharedServices
from supervisor.workflows.host import HostedRun
from supervisor.workflows.journal.call import CANCELLED
from supervisor.workflows.queries.steps import StepNote, StoredStep, Wait, WaitAnswer

AT_THE_END: Final = "after the end of the handler, before that is stored"


class Died(BaseException):
    """The process of the run has died."""


@dataclass(slots=True)
class DeathPlan:
    """When a process of the job dies.

    Attributes:
        dies_at: The number of the point, from 1. None: never.
        points: The points that the runs of the job have passed. The last one may be that of the death.
        waits: The names and numbers of the waits that have begun.
    """

    dies_at: int | None = None
    points: list[str] = field(default_factory=list)
    waits: set[tuple[str, str, int]] = field(default_factory=set)

    @property
    def death(self) -> str | None:
        """The point at which a process has died. None if none has."""
        died = self.dies_at is not None and len(self.points) >= self.dies_at
        return self.points[self.dies_at - 1] if died and self.dies_at else None


@dataclass(slots=True)
class ChildDeaths:
    """When the processes of child jobs die, at any depth. Their failure handlers count as child jobs here.

    All chosen jobs die in the same trial, each once. So the number of trials does not grow with a fan-out.

    Attributes:
        kind, dies_at: The jobs of this kind die at the point with this number. None: none dies.
        among: Only the jobs with these positions die. Those of a kind count from 0, in the order of their first runs.
        plans: For each kind, the plan of each job that has run, by its id.
    """

    kind: str | None = None
    dies_at: int | None = None
    among: range = range(0)
    plans: dict[str, dict[int, DeathPlan]] = field(default_factory=dict)

    def plan_of(self, job: ClaimedJob) -> DeathPlan:
        """The plan of the child *job*, which is about to run."""
        if job.max_attempts == 1 and (handler := registry().get(job.kind)) and handler.max_crashes == 0:
            return DeathPlan()  # it is meant to be dead after a crash, so no workflow could pass
        plans = self.plans.setdefault(job.kind, {})
        is_chosen = job.kind == self.kind and len(plans) in self.among
        return plans.setdefault(job.id, DeathPlan(self.dies_at if is_chosen else None))

    @property
    def deaths(self) -> list[str]:
        """The points at which processes have died, each once."""
        plans = self.plans.get(self.kind or "", {}).values()
        return [*dict.fromkeys(plan.death for plan in plans if plan.death is not None)]


class Process:
    """The process of one run. *suffix* ends the names of its points."""

    def __init__(self, plan: DeathPlan, suffix: str = "") -> None:
        self._plan = plan
        self._suffix = suffix
        self.dead = False

    def check_alive(self) -> None:
        """Raise Died if the process is dead."""
        if self.dead:
            raise Died

    def is_new_start(self, wait: Wait) -> bool:
        """Whether *wait* is new. A run may ask about it any number of times."""
        is_new = (self._suffix, *wait[:2]) not in self._plan.waits
        self._plan.waits.add((self._suffix, *wait[:2]))
        return is_new

    def forget_waits(self) -> None:
        """The job has forgotten its steps."""
        self._plan.waits.clear()

    def at(self, point: str) -> None:
        """The process has come to *point*. Raise Died if it dies there, or is dead."""
        self.check_alive()
        self._plan.points.append(point + self._suffix)
        if len(self._plan.points) == self._plan.dies_at:
            self.dead = True
            raise Died


class MortalRuns(Runs):
    """Runs due jobs as a drain does. The processes of one tree of jobs, and of its failure handlers, die as planned.

    Attributes:
        job_id: The job. None as long as it is not enqueued.
    """

    def __init__(self, conn: object, adapter: Adapter, schema: str, plan: DeathPlan, children: ChildDeaths) -> None:
        super().__init__(conn, adapter, schema)
        self.job_id: int | None = None
        self._plan = plan
        self._children = children
        self._tree_ids = set[int]()  # those that have run
        self._process: Process | None = None

    def is_job_or_cleanup(self, job_id: int, headers: str) -> bool:
        """Whether this is the job or its failure handler. *headers* is JSON text."""
        return self.job_id in (job_id, json.loads(headers).get(WHEN_DEAD_SOURCE_JOB_HEADER))

    def is_cleanup_in_tree(self, headers: str) -> bool:
        """Whether a job with these *headers* is the failure handler of a job of the tree."""
        return json.loads(headers).get(WHEN_DEAD_SOURCE_JOB_HEADER) in self._tree_ids

    @property
    def has_just_died(self) -> bool:
        """Whether the process of the latest run has died."""
        return self._process is not None and self._process.dead

    def _process_of(self, job: ClaimedJob) -> Process | None:
        """The process of the next run of *job*. None if the job does not belong to the tree."""
        parent_id = str(json.loads(job.headers).get(PARENT_HEADER))
        if self.is_job_or_cleanup(job.id, job.headers):
            process = Process(self._plan, "" if job.id == self.job_id else ", in its failure handler")
        elif parent_id.isdecimal() and int(parent_id) in self._tree_ids:
            process = Process(self._children.plan_of(job), f", in the child job {job.kind}")
        elif self.is_cleanup_in_tree(job.headers):
            process = Process(self._children.plan_of(job), f", in the failure handler {job.kind} of a child job")
        else:
            return None
        self._tree_ids.add(job.id)
        return process

    def shared_services(self, job: ClaimedJob) -> SharedServices:
        """The surroundings of the next run of *job*."""
        process = self._process = self._process_of(job)
        if process is None:
            return super().shared_services(job)

        def session() -> int:
            # A transaction asks for the session right before its last statement and the commit.
            process.at(f"before the commit of {_transaction_label()}")
            return self.session

        return services_on_connection(
            _CrashingStore(self.adapter, self.conn, self.schema, self.session, process), session
        )

    def ended(self, inline_run: InlineRun) -> None:
        """A handler has ended. If its process is dead, the job goes back as after a deploy."""
        run, process = inline_run.run, self._process
        if process is None:
            return
        outcome = run.outcome
        if not process.dead and not run.finished and outcome is not None and outcome.event != JobEvent.WAITING:
            with suppress(Died):
                process.at(AT_THE_END)
        if process.dead:
            run.outcome = Outcome(JobEvent.INTERRUPTED)


class _CrashingStore(ConnectionStore):
    """The steps and transactions of one run, whose process can die before and after each write."""

    def __init__(self, adapter: Adapter, conn: object, schema: str, session: int, process: Process) -> None:
        super().__init__(adapter, conn, schema, session)
        self._process = process

    async def store(self, run: HostedRun, notes: Sequence[StepNote]) -> None:
        self._process.check_alive()
        for note in notes:
            if note.step.kind == "step" and note.ran_s is not None:
                self._process.at(f"after the call of {_step_label(note.step)}, before that is stored")
            elif note.step.kind == "jobs" and note.ran_s is not None:
                self._process.at(f"after the end of the wait {_step_label(note.step)}")
        await super().store(run, notes)
        for note in notes:
            if (point := _point_after_storing(note)) is not None:
                self._process.at(point)

    async def wait(self, run: HostedRun, waits: Sequence[Wait]) -> list[WaitAnswer]:
        self._process.check_alive()
        answers = await super().wait(run, waits)
        for wait, answer in zip(waits, answers, strict=True):
            if answer.ends is None and self._process.is_new_start(wait):
                self._process.at(f"after the start of the wait {_step_label(wait)}")
        return answers

    async def start_afresh(self, run: HostedRun, payload: str, headers: Mapping[str, object]) -> None:
        self._process.at("before the job starts afresh")
        await super().start_afresh(run, payload, headers)
        self._process.forget_waits()
        self._process.at("after the job has started afresh")

    async def write_streams(self, run: HostedRun, changes: Sequence[StreamChange]) -> None:
        self._process.check_alive()
        await super().write_streams(run, changes)

    async def gather(self, run: HostedRun, step: StoredStep, jobs: Sequence[NewJob]) -> None:
        self._process.check_alive()
        await super().gather(run, step, jobs)

    @asynccontextmanager
    async def connection(self) -> AsyncIterator[Any]:
        self._process.check_alive()
        async with super().connection() as conn:
            yield conn
        self._committed()

    @contextmanager
    def sync_connection(self, deadline: float, on_lent: Callable[[Any], None]) -> Iterator[Any]:
        self._process.check_alive()
        with super().sync_connection(deadline, on_lent) as conn:
            yield conn
        self._committed()

    def _committed(self) -> None:
        if current_step() is not None:  # else the job has ended, and does not run again
            self._process.at(f"after the commit of {_transaction_label()}")


def _point_after_storing(note: StepNote) -> str | None:
    """The point after *note* is stored. None if its number would depend on chance, or another point is the same."""
    step = note.step
    if step.kind == "branch" or step.seen == CANCELLED:
        return None
    if note.ran_s is None:
        is_new_start = step.kind == "step" and step.state == "begun" and note.pause_s is None
        return f"after the start of {_step_label(step)} is stored" if is_new_start else None
    return (
        f"after the end of the wait {_step_label(step)}"
        if step.kind in ("sleep", "signal", "message")
        else f"after {_step_label(step)} is stored"
    )


def _transaction_label() -> str:
    name = current_step()
    return "the job's transaction" if name is None else f"the transaction {name!r}"


def _step_label(step: StoredStep | Wait) -> str:
    return repr(step.name if step.number == 1 else f"{step.name}#{step.number}")
