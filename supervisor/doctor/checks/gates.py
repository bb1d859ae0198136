"""Checks of what holds jobs back: paused queues, limits, ordering keys that dead jobs hold, and dead parents."""

import shlex
from collections.abc import Iterable, Sequence
from typing import Final

from supervisor.db.queries.doctor import identifier
from supervisor.doctor.context import Context
from supervisor.doctor.report import Verdict, note, ok, problem, warning
from supervisor.runtime.formatting import count, counted, length

_NAMES: Final = 5
_IDS: Final = 20
_KEY: Final = 60


async def queues(context: Context) -> Iterable[Verdict]:
    """Finds queues whose jobs cannot be claimed.

    Either the queue has been paused for long, and perhaps forgotten. Or it has a new limit, and the jobs that were
    running when the limit was set have not been counted yet.
    """
    found, facts = [], await context.db.queues()
    late = [queue for queue in facts if queue.paused_s is not None and queue.paused_s > context.limits.paused_s]
    due = await context.db.due() if late else {}
    for queue in late:
        by = f" by {queue.paused_by}" if queue.paused_by else ""
        what = f"queue {queue.name} was paused {length(queue.paused_s)} ago{by}"
        remedy = f"`supervisor queues resume {shlex.quote(queue.name)}`, unless the queue should stay paused"
        if queue.name in due:
            found.append(warning(f"{what}, and jobs in it have been due for {length(due[queue.name])}", remedy))
        else:
            found.append(note(f"{what}; no job in it is due", remedy))
    found += [
        problem(
            f"nothing is claimed from queue {queue.name}: its limit of {queue.max_running} was set "
            f"{length(queue.uncounted_s)} ago, and the jobs that were running at that time have not been counted",
            "run a supervisor, which counts them, or "
            f"`supervisor queues set {shlex.quote(queue.name)} --max-running {queue.max_running}`",
        )
        for queue in facts
        if queue.uncounted_s is not None and queue.uncounted_s > context.limits.late_s
    ]
    return found or [ok("no queue has been paused for long, and no limit blocks a queue")]


async def keys(context: Context) -> Iterable[Verdict]:
    """Finds ordering keys that dead jobs hold. Later jobs of such a key wait until an operator acts."""
    held = await context.db.held_keys(limit=context.limits.gates)
    blocking = [held_key for held_key in held if held_key.behind]
    if not held:
        return [ok("no dead job holds an ordering key")]
    if not blocking:
        return [
            note(
                f"{counted(len(held), 'dead job holds its ordering key', 'dead jobs hold their ordering keys')}, but "
                "no other job is blocked"
            )
        ]
    named = ", ".join(
        f"{_key(held_key.key)} (job {held_key.job_id}, {count(held_key.behind)} behind it)"
        for held_key in blocking[:_NAMES]
    )
    more = f" and {count(len(blocking) - _NAMES)} more" if len(blocking) > _NAMES else ""
    ids = _ids([held_key.job_id for held_key in blocking])
    return [
        warning(
            f"dead jobs hold {counted(len(blocking), 'ordering key', 'ordering keys')} that jobs wait for: "
            f"{named}{more}",
            f"fix the cause, then `supervisor jobs retry {ids}`; or let the next jobs run without them: `supervisor "
            f"jobs release-order {ids}`",
        )
    ]


async def parents(context: Context) -> Iterable[Verdict]:
    """Finds jobs that wait for dead or cancelled ones. They wait until those are retried or deleted."""
    links = await context.db.dead_parents(limit=context.limits.gates)
    if not links:
        return [ok("no job waits for a dead or cancelled one")]
    children = sorted({link.child for link in links})
    dead = {link.parent: link.status for link in links}
    named = ", ".join(f"{parent_id} ({status})" for parent_id, status in list(dead.items())[:_NAMES])
    more = f" and {count(len(dead) - _NAMES)} more" if len(dead) > _NAMES else ""
    return [
        warning(
            f"{counted(len(children), 'job', 'jobs')} (ids "
            f"{', '.join(map(str, children[:_NAMES]))}{', ...' if len(children) > _NAMES else ''}) cannot run because "
            f"of prerequisite jobs that did not succeed: {named}{more}",
            f"fix the cause, then `supervisor jobs retry {_ids(list(dead))}`; or cancel the waiting jobs: `supervisor "
            f"jobs cancel {_ids(children)}`. They are also cancelled when their prerequisite jobs are deleted",
        )
    ]


async def odd(context: Context) -> Iterable[Verdict]:
    """Finds damage at the gates that only manual changes of the tables can cause.

    A key whose job was deleted holds back the other jobs of that key for ever. A job that waits at a gate without a
    reason is never admitted.
    """
    found, schema = await context.db.odd_gates(limit=context.limits.gates), identifier(context.schema)
    verdicts = []
    if gone := found["gone"]:
        ids = ", ".join(map(str, gone[:_IDS]))
        verdicts.append(
            problem(
                f"{counted(len(gone), 'deleted job still holds its key', 'deleted jobs still hold their keys')} (ids "
                f"{ids}{', ...' if gone[_IDS:] else ''}): other jobs with these keys are blocked",
                f"`with gone as (delete from {schema}.gated g where g.job_id in ({ids}) returning g.ordering_key, "
                f"g.concurrency_key) insert into {schema}.gate_note (gate, key) select 2, ordering_key from gone "
                "where ordering_key is not null union all select 3, concurrency_key from gone "
                "where concurrency_key is not null`",
            )
        )
    if stuck := found["stuck"]:
        verdicts.append(
            problem(
                f"{counted(len(stuck), 'job is', 'jobs are')} blocked without a reason, and will not be unblocked "
                f"automatically (ids {', '.join(map(str, stuck[:_NAMES]))}{', ...' if stuck[_NAMES:] else ''})",
                f"`supervisor jobs reschedule {_ids(stuck)}`, which makes them due now",
            )
        )
    return verdicts or [ok("no job is blocked without a reason (checked on a sample)")]


async def set_aside(context: Context) -> Iterable[Verdict]:
    """Finds jobs and keys that maintenance has failed on, and skips for up to 15 minutes."""
    found = [item for item in await context.db.items_set_aside() if item.left_s]
    if not found:
        return [ok("maintenance has set no job or key aside")]
    named = ", ".join(item._replace(name=_key(item.name)).words for item in found[:_NAMES])
    more = f" and {count(len(found) - _NAMES)} more" if len(found) > _NAMES else ""
    effect = "Their jobs do not start meanwhile" if any(item.blocks for item in found) else "They are not deleted yet"
    return [
        warning(
            f"maintenance has failed on these jobs or keys, and has set them aside: {named}{more}. {effect}",
            "fix the error that the log event upkeep.set_aside gives. Then "
            f"`update {identifier(context.schema)}.set_aside set until = now()` ends the pauses",
        )
    ]


def _key(text: str) -> str:
    return text if len(text) <= _KEY else text[: _KEY - 1] + "…"


def _ids(ids: Sequence[int]) -> str:
    """The first ids, for a command line. When those are done, the doctor names the next ones."""
    return " ".join(map(str, ids[:_IDS]))
