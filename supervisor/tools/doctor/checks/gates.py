"""Checks of what holds jobs back: paused queues, limits, keys that dead jobs hold, dead parents and outages."""

import shlex
from collections.abc import Iterable, Sequence
from typing import Final

from supervisor.core.db.queries.doctor import identifier
from supervisor.core.runtime.formatting import count, count_with_noun, first_few, format_duration
from supervisor.tools.doctor.context import Context
from supervisor.tools.doctor.report import Verdict, note, ok, problem, warning

_MAX_NAMES: Final = 5
_MAX_IDS: Final = 20
_MAX_KEY_LENGTH: Final = 60


async def queues(context: Context) -> Iterable[Verdict]:
    """Finds queues whose jobs cannot be claimed.

    Either the queue has been paused for long, and perhaps forgotten. Or it has a new limit, and the jobs that were
    running when the limit was set have not been counted yet.
    """
    verdicts = []
    queue_states = await context.db.queues()
    long_paused = [
        queue for queue in queue_states if queue.paused_s is not None and queue.paused_s > context.limits.paused_s
    ]
    due_s_by_queue = await context.db.oldest_due_s_by_queue() if long_paused else {}
    for queue in long_paused:
        paused_by = f" by {queue.paused_by}" if queue.paused_by else ""
        message = f"queue {queue.name} was paused {format_duration(queue.paused_s)} ago{paused_by}"
        remedy = f"`supervisor queues resume {shlex.quote(queue.name)}`, unless the queue should stay paused"
        if queue.name in due_s_by_queue:
            verdicts.append(
                warning(
                    f"{message}, and jobs in it have been due for {format_duration(due_s_by_queue[queue.name])}", remedy
                )
            )
        else:
            verdicts.append(note(f"{message}; no job in it is due", remedy))
    verdicts += [
        problem(
            f"nothing is claimed from queue {queue.name}: its limit of {queue.max_running} was set "
            f"{format_duration(queue.uncounted_s)} ago, "
            "and the jobs that were running at that time have not been counted",
            "run a supervisor, which counts them, or "
            f"`supervisor queues set {shlex.quote(queue.name)} --max-running {queue.max_running}`",
        )
        for queue in queue_states
        if queue.uncounted_s is not None and queue.uncounted_s > context.limits.late_s
    ]
    return verdicts or [ok("no queue has been paused for long, and no limit blocks a queue")]


async def keys(context: Context) -> Iterable[Verdict]:
    """Finds ordering keys that dead jobs hold. Later jobs of such a key wait until an operator acts."""
    held_keys = await context.db.held_keys(limit=context.limits.max_gate_rows)
    blocking_keys = [held_key for held_key in held_keys if held_key.behind]
    if not held_keys:
        return [ok("no dead job holds an ordering key")]
    if not blocking_keys:
        subject = count_with_noun(
            len(held_keys), "dead job holds its ordering key", "dead jobs hold their ordering keys"
        )
        return [note(f"{subject}, but no other job is blocked")]
    described = [
        f"{_shorten_key(held.key)} (job {held.job_id}, {count(held.behind)} behind it)" for held in blocking_keys
    ]
    ids = _format_ids([held_key.job_id for held_key in blocking_keys])
    return [
        warning(
            f"dead jobs hold {count_with_noun(len(blocking_keys), 'ordering key', 'ordering keys')} "
            f"that jobs wait for: {first_few(described, _MAX_NAMES)}",
            f"fix the cause, then `supervisor jobs retry {ids}`; or let the next jobs run without them: `supervisor "
            f"jobs release-order {ids}`",
        )
    ]


async def parents(context: Context) -> Iterable[Verdict]:
    """Finds jobs that wait for dead or cancelled ones. They wait until those are retried or deleted."""
    links = await context.db.dead_parents(limit=context.limits.max_gate_rows)
    if not links:
        return [ok("no job waits for a dead or cancelled one")]
    children = sorted({link.child for link in links})
    dead_parents = {link.parent: link.status for link in links}
    listing = first_few((f"{parent_id} ({status})" for parent_id, status in dead_parents.items()), _MAX_NAMES)
    return [
        warning(
            f"{count_with_noun(len(children), 'job', 'jobs')} (ids "
            f"{', '.join(map(str, children[:_MAX_NAMES]))}{', ...' if len(children) > _MAX_NAMES else ''}) cannot run "
            f"because of prerequisite jobs that did not succeed: {listing}",
            f"fix the cause, then `supervisor jobs retry {_format_ids(list(dead_parents))}`; or cancel the waiting "
            f"jobs: `supervisor jobs cancel {_format_ids(children)}`. They are also cancelled when their prerequisite "
            "jobs are deleted",
        )
    ]


async def needs(context: Context) -> Iterable[Verdict]:
    """Finds jobs that have long failed for lack of a dependency. They use no attempts, so no dead job shows them."""
    limits = context.limits
    found = await context.db.lacking_jobs(older_s=limits.lacking_s, limit=limits.max_gate_rows)
    return [
        warning(
            f"{count_with_noun(row.jobs, 'job has', 'jobs have')} failed for up to {format_duration(row.failing_s)}, "
            f"because the dependency {_shorten_key(row.need)} seems unavailable",
            f"read the error: `supervisor jobs show {row.first_id}`. If the job itself is at fault, edit or cancel it",
        )
        for row in found[:_MAX_NAMES]
    ] or [ok("no job has long failed for lack of a dependency")]


async def damaged_gates(context: Context) -> Iterable[Verdict]:
    """Finds damage at the gates that only manual changes of the tables can cause.

    A key whose job was deleted holds back the other jobs of that key for ever. A job that waits at a gate without a
    reason is never admitted.
    """
    damage = await context.db.inconsistent_gates(limit=context.limits.max_gate_rows)
    schema = identifier(context.schema)
    verdicts = []
    if deleted_ids := damage["gone"]:
        ids = ", ".join(map(str, deleted_ids[:_MAX_IDS]))
        subject = count_with_noun(
            len(deleted_ids), "deleted job still holds its key", "deleted jobs still hold their keys"
        )
        verdicts.append(
            problem(
                f"{subject} (ids {ids}{', ...' if deleted_ids[_MAX_IDS:] else ''}): "
                "other jobs with these keys are blocked",
                f"`with gone as (delete from {schema}.gated g where g.job_id in ({ids}) returning g.ordering_key, "
                f"g.concurrency_key) insert into {schema}.gate_note (gate, key) select 2, ordering_key from gone "
                "where ordering_key is not null union all select 3, concurrency_key from gone "
                "where concurrency_key is not null`",
            )
        )
    if stuck_ids := damage["stuck"]:
        verdicts.append(
            problem(
                f"{count_with_noun(len(stuck_ids), 'job is', 'jobs are')} blocked without a reason, "
                "and will not be unblocked "
                "automatically (ids "
                f"{', '.join(map(str, stuck_ids[:_MAX_NAMES]))}{', ...' if stuck_ids[_MAX_NAMES:] else ''})",
                f"`supervisor jobs reschedule {_format_ids(stuck_ids)}`, which makes them due now",
            )
        )
    return verdicts or [ok("no job is blocked without a reason (checked on a sample)")]


async def set_aside(context: Context) -> Iterable[Verdict]:
    """Finds jobs and keys that maintenance has failed on, and skips for up to 15 minutes."""
    items = [item for item in await context.db.items_set_aside() if item.left_s]
    if not items:
        return [ok("maintenance has set no job or key aside")]
    listing = first_few((item._replace(name=_shorten_key(item.name)).words for item in items), _MAX_NAMES)
    effect = "Their jobs do not start meanwhile" if any(item.blocks for item in items) else "They are not deleted yet"
    return [
        warning(
            f"maintenance has failed on these jobs or keys, and has set them aside: {listing}. {effect}",
            "fix the error that the log event upkeep.set_aside gives. Then "
            f"`update {identifier(context.schema)}.set_aside set until = now()` ends the pauses",
        )
    ]


def _shorten_key(text: str) -> str:
    return text if len(text) <= _MAX_KEY_LENGTH else text[: _MAX_KEY_LENGTH - 1] + "…"


def _format_ids(ids: Sequence[int]) -> str:
    """The first ids, for a command line. When those are done, the doctor names the next ones."""
    return " ".join(map(str, ids[:_MAX_IDS]))
