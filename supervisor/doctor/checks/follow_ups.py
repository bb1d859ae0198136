"""Checks of workflows that wait for other code, and of failure handlers that have blocked other jobs for long."""

from collections.abc import Iterable
from typing import Final

from supervisor.doctor.context import Context
from supervisor.doctor.report import Verdict, note, ok, warning
from supervisor.runtime.formatting import count, length
from supervisor.runtime.suggestions import quoted

_NAMED: Final = 5


async def held(context: Context) -> Iterable[Verdict]:
    """Finds dead workflows whose compensation waits for a decision."""
    return [
        warning(
            one.words[0].lower() + one.words[1:],
            f"deploy the right code, then `supervisor jobs retry --compensation held --kind {quoted(one.kind)}`. "
            f"To reverse a workflow instead, preview that with `supervisor jobs compensate {one.first} --dry-run`",
        )
        for one in await context.db.held_compensations()
    ] or [ok("no compensation waits for a decision")]


async def stranded(context: Context) -> Iterable[Verdict]:
    """Finds workflows that started under a version which has been rolled back."""
    return [
        warning(
            one.words[0].lower() + one.words[1:],
            f"deploy the workflow with version={one.version} or higher. The jobs then resume by themselves",
        )
        for one in await context.db.stranded_workflows()
    ] or [ok("no workflow waits for a newer version")]


async def blocking(context: Context) -> Iterable[Verdict]:
    """Finds failure handlers that the next job of a key, or a retry, has been waiting for.

    One that fails is a warning. Any other may be a compensation that takes long.
    """
    found = await context.db.blocking_follow_ups(older_s=context.limits.late_s, limit=context.limits.gates)
    verdicts = [
        (warning if one.is_failing else note)(
            f"job {one.id} ({one.kind}), a failure handler or compensation that was enqueued {length(one.age_s)} ago, "
            f"{'keeps failing' if one.is_failing else 'has not finished'} and blocks job {one.blocked}",
            f"`supervisor jobs show {one.id}` says why. Let a compensation finish. If it is a when_dead handler that "
            "only sends a notification, cancel it, and declare it with on_failure= instead, so that it blocks nothing",
        )
        for one in found[:_NAMED]
    ]
    if len(found) > _NAMED:
        verdicts.append(note(f"{count(len(found) - _NAMED)} more failure handlers or compensations block other jobs"))
    limit = length(context.limits.late_s)
    return verdicts or [ok(f"no failure handler (when_dead) that is older than {limit} is blocking another job")]
