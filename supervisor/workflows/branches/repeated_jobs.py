"""Refuses to suspend a `@handler` that has enqueued a job outside a step, because its replay would enqueue it again.

Unlike a `@workflow`, a handler may enqueue anywhere, so the mistake shows only when the run suspends in a wait.

Always true: the enqueue was committed, and its job has no unique key. A run that ends for a retry, a restart or a
shutdown is not refused, and neither is a job that an earlier release has run.

Elsewhere: noting the jobs (core/client/enqueueing.py, workflows/root.py); the rule for workflows (calls/mistakes.py).
"""

from supervisor.core.model.transitions import JobEvent
from supervisor.errors import InvalidStep
from supervisor.workflows.branches.conductor import Conductor
from supervisor.workflows.journal.versions import is_unchecked


async def check(conductor: Conductor) -> None:
    """Replace the wait that has halted the run with an error, if its replay would repeat a job."""
    run, outcome = conductor.run, conductor.run.suspend_outcome
    if outcome is None or outcome.event is not JobEvent.WAITING or run.stop_reason is not None:
        return
    if conductor.is_older or conductor.store.draining() or any(map(is_unchecked, conductor.recorded_steps)):
        return
    error: Exception
    try:
        if not (kinds := await conductor.store.repeatable_kinds(run, dict(conductor.tree.enqueued or ()))):
            return
        error = InvalidStep._of_call(
            run.job.kind,
            "enqueue()",
            f"it enqueued {kinds[0]!r} outside a step and then began to wait, so each replay would enqueue it again. "
            'Move that code into a function, and call it with job.step("name", function, ...)',
        )
    except Exception as query_error:
        error = query_error
    conductor.halted, run.suspend_outcome = error, None
