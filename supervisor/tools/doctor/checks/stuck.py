"""The checks for jobs that are stuck: while they run (core/db/queries/stuck.py has the rule), or since an upgrade."""

from collections.abc import Iterable
from typing import Final

from supervisor.core.model.steps import HELD_PREFIX
from supervisor.core.runtime.formatting import count
from supervisor.tools.doctor.context import Context
from supervisor.tools.doctor.report import Verdict, ok, problem, warning

_MAX_LISTED: Final = 5
_HANDLER_REMEDY: Final = "give its handler a timeout. If it is only slow, make the handler call job.progress()"
_TASK_REMEDY: Final = "give the Celery task a time_limit"


async def stuck(context: Context) -> Iterable[Verdict]:
    """Finds jobs that run far longer than their kind usually does, without showing progress."""
    stuck_jobs = await context.db.stuck_jobs()
    celery_kinds = await context.db.celery_kinds() if stuck_jobs else set()
    verdicts = [
        warning(
            f"job {stuck_job.id} ({stuck_job.kind}) may be stuck: it {stuck_job.words}",
            f"see which line it is at: `supervisor jobs stack {stuck_job.id}`. If it hangs, cancel it and "
            + (_TASK_REMEDY if stuck_job.kind in celery_kinds else _HANDLER_REMEDY),
        )
        for stuck_job in stuck_jobs[:_MAX_LISTED]
    ]
    if len(stuck_jobs) > _MAX_LISTED:
        message = f"more jobs may be stuck: {count(len(stuck_jobs) - _MAX_LISTED)}"
        verdicts.append(warning(message, "list the running jobs: `supervisor jobs list --status running`"))
    return verdicts or [ok("no running job seems to be stuck")]


async def held(context: Context) -> Iterable[Verdict]:
    """Finds jobs that inferred replay began, and that their handlers cannot continue."""
    return [
        problem(
            f"jobs of the kind {kind} are held since the upgrade: {count(jobs)}, such as job {job_id}",
            error.removeprefix(HELD_PREFIX).strip(),
        )
        for kind, jobs, job_id, error in await context.db.held_jobs()
    ] or [ok("no job is held since an upgrade")]
