"""Reports finished work that a retry keeps, although it started after a step that has since been compensated.

The database finds that work, and names it in a header. The retry of a workflow has normally asked the operator
already. If it could not, because a `when_dead` handler had not finished, the workflow stops here before any step runs.
That starts no failure handler and cancels no child job. Other handlers only log a warning.

Elsewhere: finding the work, and asking (core/features/failure_handlers/sql/dependent_work.sql).
"""

import json
from typing import TYPE_CHECKING

from supervisor.core.model.steps import DEPENDENT_WORK_ERROR, DEPENDENT_WORK_HEADER
from supervisor.core.runtime.log import get_logger
from supervisor.core.runtime.suggestions import quoted, retry_preview_command
from supervisor.errors import InvalidStep

if TYPE_CHECKING:
    from supervisor.workflows.host import HostedRun
    from supervisor.workflows.journal.journal import Journal

log = get_logger("worker")


def check(run: HostedRun, journal: Journal) -> None:
    """Report kept work in the first run after a compensation. Raises InvalidStep if an operator has to choose."""
    job, handler = run.job, run.handler
    work = json.loads(job.headers).get(DEPENDENT_WORK_HEADER, {}) if journal.past else {}
    # A recorded step is out of turn if an earlier one was compensated or skipped.
    if "step" not in work or not (entries := list(journal.to_come())) or not entries[-1].is_out_of_turn:
        return
    step, cause = work["step"], work["cause"]
    if handler is not None and handler.is_workflow and handler.when_dead is not None and not work.get("chosen"):
        raise InvalidStep(job.kind, step, DEPENDENT_WORK_ERROR % (step, cause, job.id, job.id, quoted(step)[1:-1]))
    log.warning(
        "step.kept_after_undo",
        step=step,
        reason=f"it started after step {cause!r}, whose compensation may have undone its work too",
        did="keeps the recorded result, unless the step's arguments or child jobs have changed",
        remedy="To run it and all later steps again, first preview the retry with: "
        f"{retry_preview_command(job.id, step)}",
    )
