"""Stops a retry that would keep finished work, although it started after a step that has since been compensated.

The database finds that work, and names it in a header. The retry has normally asked the operator
already. If it could not, because a `when_dead` handler had not finished, the workflow stops here before any step runs.
That starts no failure handler and cancels no child job.

Elsewhere: finding the work, and asking (core/features/failure_handlers/sql/dependent_work.sql).
"""

import json

from supervisor.core.model.steps import DEPENDENT_WORK_ERROR, DEPENDENT_WORK_HEADER
from supervisor.core.runtime.suggestions import quoted
from supervisor.errors import InvalidStep
lazy from supervisor.workflows.host import HostedRun
lazy from supervisor.workflows.journal.journal import Journal


def check(run: HostedRun, journal: Journal) -> None:
    """Raise InvalidStep if an operator has yet to choose whether the first run after a compensation keeps work."""
    job = run.job
    work = json.loads(job.headers).get(DEPENDENT_WORK_HEADER, {}) if journal.past else {}
    # A recorded step is out of turn if an earlier one was compensated or skipped.
    if (
        "step" not in work
        or work.get("chosen")
        or not (entries := list(journal.to_come()))
        or not entries[-1].is_out_of_turn
    ):
        return
    step, cause = work["step"], work["cause"]
    raise InvalidStep(job.kind, step, DEPENDENT_WORK_ERROR % (step, cause, job.id, job.id, quoted(step)[1:-1]))
