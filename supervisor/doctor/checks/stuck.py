"""The check for running jobs that seem to be stuck. The rule is in db/queries/stuck.py."""

from collections.abc import Iterable
from typing import Final

from supervisor.doctor.context import Context
from supervisor.doctor.report import Verdict, ok, warning
from supervisor.runtime.formatting import count

_NAMED: Final = 5
_FOR_HANDLER: Final = "give its handler a timeout. If it is only slow, make the handler call job.progress()"
_FOR_TASK: Final = "give the Celery task a time_limit"


async def stuck(context: Context) -> Iterable[Verdict]:
    """Finds jobs that run far longer than their kind usually does, without showing progress."""
    found = await context.db.stuck_jobs()
    tasks = await context.db.celery_kinds() if found else set()
    verdicts = [
        warning(
            f"job {stuck_job.id} ({stuck_job.kind}) may be stuck: it {stuck_job.words}",
            f"see which line it is at: `supervisor jobs stack {stuck_job.id}`. If it hangs, cancel it and "
            + (_FOR_TASK if stuck_job.kind in tasks else _FOR_HANDLER),
        )
        for stuck_job in found[:_NAMED]
    ]
    if len(found) > _NAMED:
        more = f"more jobs may be stuck: {count(len(found) - _NAMED)}"
        verdicts.append(warning(more, "list the running jobs: `supervisor jobs list --status running`"))
    return verdicts or [ok("no running job seems to be stuck")]
