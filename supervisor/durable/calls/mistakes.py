"""Notices mistakes of a workflow while it runs: effects outside of steps, and a replay that skips recorded steps.

    a statement of an ORM, `enqueue`, `signal` --outside a step--> Mistake --> the worker's log; a warning in tests
    the workflow ends before its recorded steps ---------------------^

Always true: such a program may work, so a mistake never changes what the run does. A worker logs each sort of
mistake once for a kind. The exception is a test whose transaction a thread would bypass, which is stopped before it
writes.

Elsewhere: the hooks of the ORMs (worker/hooks/orm_statements.py); mistakes that the source shows (inline/mistakes.py).
"""

from __future__ import annotations

import inspect
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from supervisor.durable.journal.call import label_of
from supervisor.durable.queries.steps import StepNote
from supervisor.errors import SupervisorError
from supervisor.model.steps import SKIPPED_PREFIX, USE_RUN_AGENT, inside_own_statement, inside_step
from supervisor.runtime.log import get_logger

if TYPE_CHECKING:
    from supervisor.durable.branches.tree import Tree
    from supervisor.durable.host import Host, HostedRun
    from supervisor.durable.queries.steps import StoredStep

_MOVE_INTO_STEP: Final = 'Move that code into a function, and call it with job.step("name", function, ...)'
_MAX_QUOTED_CHARS: Final = 80
_OTHER_THREAD: Final = (
    "workflow {kind!r} uses Django's connection {alias!r} in another thread than the test, so it would not see the "
    "test's rows, and its writes would outlive the test. {remedy}Use TransactionTestCase instead of TestCase, or "
    "pytest.mark.django_db(transaction=True)"
)

log = get_logger("worker")
_logged: Final[set[tuple[str, str]]] = set()


class Mistake(NamedTuple):
    """What is wrong in the workflow that is defined at this line, with the remedy."""

    file: str
    line: int
    text: str


class Mistakes:
    """The mistakes of one run of a workflow.

    Attributes:
        found: In a test, what the run has done wrong.
        refusal: In a test, the error for a statement that would have bypassed the test's transaction.
    """

    refusal: RuntimeError | None = None

    def __init__(self, run: HostedRun, tree: Tree, host: Host) -> None:
        self._run, self._tree, self._host = run, tree, host
        self.found: dict[str, Mistake] = {}

    def note_queue_call(self) -> None:
        """Report a call such as `enqueue` or `signal`, if it is outside a step."""
        self._report_if_outside_step(
            "enqueues a job, sends a signal or reads the queue outside a step, so each replay does so again"
        )

    def note_agent_run(self) -> None:
        """Report an agent whose calls are not recorded, if it is outside a step."""
        self._report_if_outside_step(
            "runs an agent whose calls each replay would repeat", remedy=f"Instead, {USE_RUN_AGENT}"
        )

    def note_orm_statement(self, statement: str, django_connection: Any = None) -> None:
        """Report a statement of an ORM, if it is outside a step. Raises RuntimeError if it would escape from a test."""
        if django_connection is not None and self._host.bypasses_test(django_connection):
            remedy = "Pass a synchronous step as sync_to_async(function). Otherwise: " * (self._tree.loop is not None)
            text = _OTHER_THREAD.format(kind=self._run.job.kind, alias=django_connection.alias, remedy=remedy)
            self.refusal = RuntimeError(text)
            raise RuntimeError(text)
        problem = "uses the database outside a step, so each replay repeats the write or may read something else"
        if not inside_own_statement.get():
            self._report_if_outside_step(problem, statement)

    def _report_if_outside_step(self, problem: str, statement: object = "", remedy: str = _MOVE_INTO_STEP) -> None:
        if inside_step.get() is not None or self._tree.over:
            return
        kind = self._run.job.kind
        (file, line) = self._workflow_location()
        is_text = isinstance(statement, str) and statement  # drivers also take objects, whose code must not run here
        description = (
            f"{problem} (the statement begins with {str(statement)[:_MAX_QUOTED_CHARS]!r})" if is_text else problem
        )
        if self._host.steps.in_test:
            self.found.setdefault(description, Mistake(file, line, f"workflow {kind!r} {description}. {remedy}"))
        elif (kind, problem) not in _logged:
            _logged.add((kind, problem))
            log.warning("workflow.outside_step", at=f"{file}:{line}", reason=f"it {description}", remedy=remedy)

    async def report_skipped_steps(self, steps: list[StoredStep]) -> None:
        """Report that the workflow has ended before the recorded *steps*, and mark the first for the job's page."""
        first = steps[0]
        job = self._run.job
        (file, line) = self._workflow_location()
        count_suffix = f" and {len(steps) - 1} more" if len(steps) > 1 else ""
        reason = f"the replay ended before it reached the recorded step {label_of(first)!r}{count_suffix}"
        remedy = "If the workflow decides by something that can change, such as a row's status, read that in a step"
        if self._host.steps.in_test:
            self.found[reason] = Mistake(file, line, f"workflow {job.kind!r}: {reason}. {remedy}")
        else:
            log.warning("workflow.ended_early", at=f"{file}:{line}", reason=reason, remedy=remedy)
        marked = first._replace(state="woken") if first.state == "waiting" else first
        with suppress(SupervisorError):  # it is logged, and storing the run's outcome reports the same problem
            await self._host.steps.store(self._run, [StepNote(job.id, job.token, marked, f"{SKIPPED_PREFIX} {reason}")])

    def _workflow_location(self) -> tuple[str, int]:
        assert self._run.handler is not None
        # `written` is the function that the user wrote.
        code = getattr(inspect.unwrap(self._run.handler.written), "__code__", None)
        return (self._run.job.kind, 0) if code is None else (code.co_filename, code.co_firstlineno)
