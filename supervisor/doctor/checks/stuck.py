"""The check for running jobs that seem to be stuck. The rule is in db/queries/stuck.py."""

from collections.abc import Iterable
from typing import Final

from supervisor.doctor.context import Context
from supervisor.doctor.report import Verdict, ok, warning
from supervisor.runtime.formatting import count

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
