"""Notices what a workflow does outside of steps while it runs.

    `enqueue`, `signal`, `send`, `publish` --> refused before it acts
    a statement of an ORM, a read of the queue --> Mistake --> the worker's log; a warning in tests

Always true: a program with a Mistake may work, so that never changes what the run does. A worker logs each sort of
mistake once for a kind. The exception is a test whose transaction a thread would bypass, which is stopped before it
writes.

Elsewhere: the hooks of the ORMs (service/worker/frameworks/orm_statements.py); mistakes that the source shows
(service/inline/mistakes.py).
"""

import inspect
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from supervisor.core.model.steps import USE_RUN_AGENT, inside_own_statement, inside_step
from supervisor.core.runtime.log import get_logger
from supervisor.core.runtime.log_handlers import is_in_log_handler
lazy from supervisor.workflows.branches.tree import Tree
lazy from supervisor.workflows.host import Host, HostedRun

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

    def __init__(self, run: HostedRun, tree: Tree, host: Host, refuse: Callable[[str, str], None]) -> None:
        self._run, self._tree, self._host, self._refuse = run, tree, host, refuse
        self.found: dict[str, Mistake] = {}

    def check_effect(self, what: str) -> None:
        """Refuse the call *what*, such as `enqueue`, if the workflow makes it outside a step."""
        if inside_step.get() is None and not self._tree.over and not is_in_log_handler():
            self._refuse(what, f"it was called outside a step, so each replay would repeat it. {_MOVE_INTO_STEP}")

    def note_queue_call(self) -> None:
        """Report any call of this package on a connection, if it is outside a step."""
        self._report_if_outside_step("uses the queue outside a step, so each replay does so again")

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

    def _workflow_location(self) -> tuple[str, int]:
        assert self._run.handler is not None
        # `written` is the function that the user wrote.
        code = getattr(inspect.unwrap(self._run.handler.written), "__code__", None)
        return (self._run.job.kind, 0) if code is None else (code.co_filename, code.co_firstlineno)
