"""Runs a handler through the stored steps of one job, and says whether it would go on as it should.

The engine of the workers does the matching (workflows/). Its store here reads the given steps and writes nothing.
It says that it drains, so no function of a step is called, and it ends the run at the first wait.

Always true: only the code between the steps runs, with its start hooks and middleware. Error hooks are not called.
"""

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final, NoReturn

from supervisor.core.model.claims import ClaimedJob
from supervisor.core.model.handler import Handler
from supervisor.core.model.hooks import Hooks
from supervisor.core.model.new_job import NewJob
from supervisor.core.model.steps import Waiting, is_wait
from supervisor.core.runtime.causes import with_causes
from supervisor.errors import CannotDecrypt, InvalidStep
from supervisor.service.inline.job_services import InMemoryStore, services_without_database
from supervisor.service.inline.perform import InlineRun
from supervisor.tools.preflight.disconnecting import is_disconnect_error
from supervisor.tools.preflight.findings import Incompatibility
from supervisor.tools.rehearsal.outside_calls import is_blocked_network_error
from supervisor.workflows.branches.conductor import Conductor
from supervisor.workflows.branches.tree import lineages_of
from supervisor.workflows.host import HostedRun
from supervisor.workflows.journal.call import CANCELLED, TIMER, Call
from supervisor.workflows.journal.origin import FORGOTTEN, OUT_OF_TURN, Origin
from supervisor.workflows.journal.versions import version_of
from supervisor.workflows.queries.gathering import GatheredJob
from supervisor.workflows.queries.steps import INFERRED, StoredStep, Wait

MAX_REPLAY_S: Final = 30.0
_MAX_DETAIL_CHARS: Final = 400


class _StoredSteps(InMemoryStore):
    """The steps of one job, as the database has them. *on_new* is called whenever something might begin."""

    def __init__(self, steps: Sequence[StoredStep], on_new: Callable[[], None]) -> None:
        super().__init__()
        self._steps = steps
        self._on_new = on_new
        self.needs_results = False

    def draining(self) -> bool:
        """Always."""
        self._on_new()
        return True

    async def load(self, run: HostedRun) -> list[StoredStep]:
        """The given steps."""
        return list(self._steps)

    async def wait(self, run: HostedRun, waits: Sequence[Wait]) -> NoReturn:
        """End the run."""
        raise Waiting

    async def start_afresh(self, run: HostedRun, payload: str, headers: Mapping[str, object]) -> NoReturn:
        """End the run."""
        raise Waiting

    async def gather(self, run: HostedRun, step: StoredStep, jobs: Sequence[NewJob]) -> NoReturn:
        """End the run."""
        raise Waiting

    async def gathered(
        self, run: HostedRun, name: str, number: int, ids: Sequence[int] | None = None
    ) -> list[GatheredJob]:
        """End the run: these results are too large to be in their step."""
        self.needs_results = True
        raise InvalidStep(run.job.kind, name, "its results are kept apart")

    def connection(self) -> NoReturn:
        """End the run at `job.transaction()`."""
        raise Waiting

    def sync_connection(self, deadline: float, on_lent: Callable[[Any], None]) -> NoReturn:
        """End the run at `job.transaction()`."""
        raise Waiting


class Replay(InlineRun):
    """One run of a job with stored *steps*. Ask for `found` afterwards."""

    def __init__(self, job: ClaimedJob, steps: Sequence[StoredStep], *, may_be_inferred: bool = False) -> None:
        marks = [StoredStep("", 0, 0, INFERRED, "", None, 0)] * may_be_inferred
        self.store = _StoredSteps([*steps, *marks], self._check_new_calls)
        self._steps = steps
        self._order_misfit: Incompatibility | None = None
        super().__init__(job, replace(services_without_database(self.store), rehearsal=True, will_roll_back=True))

    def timeouts_of(self, handler: Handler[...]) -> tuple[float, None]:
        """The same for all."""
        return MAX_REPLAY_S, None

    def hooks_for(self, handler: Handler[...]) -> Hooks:
        """Those of a test, but no error hooks."""
        needed = super().hooks_for(handler)
        return Hooks(needed.life, needed.around, [])

    @property
    def _conductor(self) -> Conductor | None:
        root = self.run.root
        return root.steps.conductor if root is not None and root.is_durable else None

    def _unreached_steps(self) -> list[StoredStep]:
        """The stored steps that have happened, may have, or wait, and that this run has not come to."""
        conductor = self._conductor
        matched = conductor.journal.matched_steps if conductor is not None and conductor.loaded else ()
        return [step for step in self._steps if _must_be_replayed(step) and (step.name, step.number) not in matched]

    def _check_new_calls(self) -> None:
        """Note a call that is about to begin as a new step, although its branch has not caught up."""
        conductor = self._conductor
        assert conductor is not None
        # `loose` calls have matched no recorded step.
        new_calls = [call for call in conductor.pending.loose if call.is_action and call.step is None]
        for call in new_calls if self._order_misfit is None else ():
            if (
                stored := next((step for step in self._unreached_steps() if _comes_after(step, call)), None)
            ) is not None:
                caller = "the agent" if call.is_agent_call else "the code"
                self._order_misfit = Incompatibility(
                    "order", f"{caller} calls {call.name!r}, but {stored.name!r} was recorded"
                )
                return

    def found(self) -> Incompatibility | None:
        """What a deploy would do wrong with the job, if anything."""
        error = self.exception
        handler_version = (self.run.handler and self.run.handler.version) or 1
        if (recorded_version := version_of(self._steps) or handler_version) > handler_version:
            return Incompatibility(
                "version", f"started under version {recorded_version}, and this code has version {handler_version}"
            )
        if (conductor := self._conductor) is not None and conductor.is_adopted and conductor.rejection is not None:
            return Incompatibility("held", self._describe(conductor.rejection))
        if self._order_misfit is not None:
            return self._order_misfit
        if self.store.needs_results:
            return Incompatibility("unknown", "the results of a gather are too large to be read here")
        if isinstance(error, InvalidStep):
            return Incompatibility("step", self._describe(error))
        if isinstance(error, CannotDecrypt):
            return Incompatibility("key", self._generalize(str(error)))
        if not (left_out := self._unreached_steps()):
            return self._former_name()
        if self.run.outcome is None or self.run.stop_reason is not None:
            return Incompatibility("unknown", f"the code between its steps took more than {MAX_REPLAY_S:g} s")
        if error is not None and not is_wait(error):
            if conductor is not None and any(call.name == TIMER and call.handled for call in conductor.failed):
                return Incompatibility(
                    "order", f"{left_out[0].name!r} was interrupted by a timeout, and is not called again"
                )
            return self.failure(error)
        # `wanted` is the first recorded step that this run has not called yet.
        if conductor is not None and conductor.loaded and conductor.pending.ready and conductor.journal.wanted:
            return None  # a step that has failed runs first, and may lead to the others
        return Incompatibility("skipped", repr(left_out[0].name))

    def _describe(self, error: InvalidStep) -> str:
        # The job has not failed yet, so leave out the last sentence if it says how to retry it.
        reason = re.sub(r"\. [^.]*: supervisor jobs retry \d+$", "", error.reason)
        return self._generalize(f"step {_without_number(error.step)!r}: {reason}")

    def _former_name(self) -> Incompatibility | None:
        conductor, handler = self._conductor, self.run.handler
        if conductor is None or not conductor.loaded or handler is None or handler.when_dead is None:
            return None
        former = conductor.journal.former_name
        return None if former is None else Incompatibility("former", repr(former))

    def failure(self, error: BaseException) -> Incompatibility:
        """The finding for an *error* of the application's code."""
        text = self._generalize(f"{type(error).__name__}: {error}")
        was_blocked = any(
            isinstance(link, OSError)
            or is_blocked_network_error(str(link))
            or is_disconnect_error(str(link))
            or "read-only transaction" in str(link)
            for link in with_causes(error, lambda link: link.__cause__ or link.__context__, members=True)
        )
        return (
            Incompatibility("unknown", f"the check blocks network calls and writes ({text})")
            if was_blocked
            else Incompatibility("error", text)
        )

    def _generalize(self, text: str) -> str:
        """*text* as it is the same for other jobs."""
        line = re.sub(rf"(?<=retry |nswer ){self.run.job.id}\b", "ID", text.partition("\n")[0])
        return line if len(line) <= _MAX_DETAIL_CHARS else line[: _MAX_DETAIL_CHARS - 1].rsplit(" ", 1)[0] + "…"


def _must_be_replayed(step: StoredStep) -> bool:
    if step.kind == "branch" or step.name == TIMER or step.origin == FORGOTTEN:
        return False
    if Origin.of(step).code.endswith(OUT_OF_TURN):  # the compensated steps before it run again first
        return False
    # `again` says when a step is repeated: in the "next" run, or after a "retry" by an operator.
    if step.kind == "step":  # however its function has ended, unless an operator has said that it had no effect
        return not (step.state == "failed" and step.value is None and step.again == "next")
    if step.seen == CANCELLED:
        return False
    will_retry = step.again in ("next", "retry") or (step.state == "begun" and step.failures > 0)
    return not will_retry


def _comes_after(stored: StoredStep, call: Call) -> bool:
    """Whether *stored* was to come after all that the branch of *call* has asked for, in that branch or below it."""
    if stored.place <= call.branch.last_place:
        return False
    if stored.origin is None:
        return True
    branch = Origin.of(stored).branch
    return call.lineage.name in lineages_of(branch) or call.branch.tree.holder(branch) is None


def _without_number(label: str) -> str:
    return re.sub(r"#\d+$", "", label)
