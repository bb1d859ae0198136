"""Checks of workflows that wait for other code, and of failure handlers that have blocked other jobs for long."""

from collections.abc import Iterable
from typing import Final

from supervisor.core.runtime.formatting import count, format_duration
from supervisor.core.runtime.suggestions import quoted
from supervisor.tools.doctor.context import Context
from supervisor.tools.doctor.report import Verdict, note, ok, warning

_MAX_LISTED: Final = 5


async def held(context: Context) -> Iterable[Verdict]:
    """Finds dead workflows whose compensation waits for a decision."""
    return [
        warning(
            compensation.words[0].lower() + compensation.words[1:],
            f"deploy the right code, then "
            f"`supervisor jobs retry --compensation held --kind {quoted(compensation.kind)}`. "
            f"To reverse a workflow instead, preview that with "
            f"`supervisor jobs compensate {compensation.first} --dry-run`",
        )
        for compensation in await context.db.held_compensations()
    ] or [ok("no compensation waits for a decision")]


async def stranded(context: Context) -> Iterable[Verdict]:
    """Finds workflows that started under a version which has been rolled back."""
    return [
        warning(
            workflow.words[0].lower() + workflow.words[1:],
            f"deploy the workflow with version={workflow.version} or higher. The jobs then resume by themselves",
        )
        for workflow in await context.db.stranded_workflows()
    ] or [ok("no workflow waits for a newer version")]


async def blocking(context: Context) -> Iterable[Verdict]:
    """Finds failure handlers that the next job of a key, or a retry, has been waiting for.

    One that fails is a warning. Any other may be a compensation that takes long.
    """
    jobs = await context.db.blocking_when_dead_jobs(older_s=context.limits.late_s, limit=context.limits.max_gate_rows)
    verdicts = [
        (warning if job.is_failing else note)(
            f"job {job.id} ({job.kind}), a failure handler or compensation "
            f"that was enqueued {format_duration(job.age_s)} ago, "
            f"{'keeps failing' if job.is_failing else 'has not finished'} and blocks job {job.blocked}",
            f"`supervisor jobs show {job.id}` says why. Let a compensation finish. "
            "If it is a when_dead handler that "
            "only sends a notification, cancel it, and declare it with on_failure= instead, so that it blocks nothing",
        )
        for job in jobs[:_MAX_LISTED]
    ]
    if len(jobs) > _MAX_LISTED:
        verdicts.append(
            note(f"{count(len(jobs) - _MAX_LISTED)} more failure handlers or compensations block other jobs")
        )
    limit = format_duration(context.limits.late_s)
    return verdicts or [ok(f"no failure handler (when_dead) that is older than {limit} is blocking another job")]
