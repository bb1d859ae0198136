"""Checks of the jobs: whether a supervisor runs them, and what dead supervisors and workers have left behind."""

from collections.abc import Collection, Iterable

from supervisor.core.db.queries.doctor import identifier
from supervisor.core.model.claims import unserved_queues
from supervisor.core.runtime.formatting import count_with_noun, first_few, format_duration
from supervisor.tools.doctor.context import Context
from supervisor.tools.doctor.report import Verdict, note, ok, problem, warning

_MAX_NAMES = 10


async def presence(context: Context) -> Iterable[Verdict]:
    """Checks that a supervisor runs if jobs are due, and that nothing is left of stopped ones."""
    limits = context.limits
    facts = await context.db.supervisor_presence(late_s=context.limits.late_s)
    late_queues = await _late_queues(context)
    verdicts = []
    if not facts.live_supervisors and late_queues:
        verdicts.append(
            problem(
                f"no supervisor runs, and jobs are due in {first_few(sorted(late_queues))}, the oldest for "
                f"{format_duration(max(late_queues.values()))}",
                "start one: `supervisor run`",
            )
        )
    elif not facts.live_supervisors:
        verdicts.append(note("no supervisor runs", "start one: `supervisor run`"))
    if facts.late_sessions:
        verdicts.append(
            warning(
                f"{count_with_noun(facts.late_sessions, 'worker lease', 'worker leases')} expired more than "
                f"{format_duration(limits.late_s)} ago, and no supervisor has queued the jobs again",
                "run a supervisor, which does that within seconds: `supervisor run`",
            )
        )
    if facts.stale_waiters:
        table = f"{identifier(context.schema)}.waiting"
        subject = count_with_noun(
            facts.stale_waiters, "supervisor has exited but is", "supervisors have exited but are"
        )
        verdicts.append(
            warning(
                f"{subject} still registered for notifications, so every enqueue sends a notification needlessly",
                "run a supervisor, which removes these entries within a minute, or "
                f"`delete from {table} w where not exists "
                f"(select from {identifier(context.schema)}.parent p where p.id = w.parent and p.expires_at > now())`",
            )
        )
    if facts.live_supervisors and (other_queues := await _left_to_nobody(context, late_queues)):
        verdicts.append(
            note(
                f"jobs are due in {first_few(other_queues)}, which a supervisor with these settings does not run",
                "start a supervisor that serves these queues, or remove them from SUPERVISOR_EXCLUDE_QUEUES"
                if set(other_queues) & set(context.settings.exclude_queues)
                else "if no other supervisor runs these queues, add them, or *, to SUPERVISOR_QUEUES",
            )
        )
    return verdicts or [
        ok(f"{count_with_noun(facts.live_supervisors, 'supervisor runs', 'supervisors run')}: {first_few(facts.names)}")
    ]


async def served(context: Context) -> Iterable[Verdict]:
    """Finds late queues that no running supervisor serves, although these settings do. `presence` has the others."""
    own_queues = [queue for queue in await _late_queues(context) if context.settings.served_queues.include(queue)]
    running = [supervisor.served_queues for supervisor in await context.db.supervisors() if supervisor.alive]
    if queues := unserved_queues(own_queues, running):
        remedy = "start a supervisor that serves these queues: `supervisor status` shows who serves which"
        message = f"jobs are due in {first_few(queues)}, which no running supervisor serves"
        return [note(message, remedy, is_advice=True)]
    return [ok("no job is late because the running supervisors leave out its queue")]


async def _left_to_nobody(context: Context, queues: Collection[str]) -> list[str]:
    """Those of *queues* that neither these settings nor, as far as it reports, a running supervisor serves."""
    own = context.settings.served_queues
    if not (other_queues := unserved_queues(queues, [own])):
        return []
    supervisors = await context.db.supervisors()
    reporting = [parent for parent in supervisors if parent.alive and "queues" in parent.detail]  # from 0.5.0 on
    return unserved_queues(other_queues, [own, *(parent.served_queues for parent in reporting)])


async def _late_queues(context: Context) -> dict[str, float]:
    """The open queues whose oldest due job has waited too long, each with that time."""
    due_s_by_queue = await context.db.oldest_due_s_by_queue()
    paused = {queue.name for queue in await context.db.queues() if queue.paused_s is not None}
    return {
        queue: waited_s
        for queue, waited_s in due_s_by_queue.items()
        if waited_s > context.limits.waited_s and queue not in paused
    }


async def leases(context: Context) -> Iterable[Verdict]:
    """Finds jobs that keep losing their leases, and those that are leased to sessions that have ended."""
    limits = context.limits
    restarts = [
        warning(
            f"{count_with_noun(count, 'job', 'jobs')} of kind {kind} lost the "
            "lease or got interrupted three times in a row "
            f"(ids {', '.join(map(str, ids))}), and may never finish",
            "if the log has lease.renewal_failed, set SUPERVISOR_LISTEN_DATABASE_URL to a URL that bypasses any "
            "pooler, or raise SUPERVISOR_LEASE_S. Otherwise see docs/running.md#long-jobs-and-frequent-deploys",
        )
        for kind, count, ids in (await context.db.often_interrupted_jobs(limit=limits.max_rows_per_lane * 10))[
            :_MAX_NAMES
        ]
    ]
    stray_count, examples = await context.db.stray_leases(late_s=limits.late_s, limit=limits.max_rows_per_lane * 10)
    if not stray_count:
        return restarts or [ok("every running job belongs to a live worker")]
    return [
        *restarts,
        problem(
            f"{count_with_noun(stray_count, 'job has', 'jobs have')} been leased to dead workers for more than "
            f"{format_duration(limits.late_s)} (ids {', '.join(map(str, examples))}), "
            "and no supervisor has queued them again",
            "run a supervisor, which does that within a minute: `supervisor run`",
        ),
    ]


async def kinds(context: Context) -> Iterable[Verdict]:
    """Finds waiting jobs whose kind seems to have no handler, and those that no worker could decrypt."""
    sample = await context.db.kinds(limit=context.limits.max_rows_per_lane)
    known_kinds = context.kinds or frozenset()
    returned_kinds = [kind for kind, _, unknown, *_ in sample if unknown and kind not in known_kinds]
    unhandled_kinds = (
        [kind for kind, _, unknown, keys, _ in sample if not unknown and not keys and kind not in known_kinds]
        if context.kinds is not None
        else []
    )
    verdicts = []
    if missing_keys := sorted({key for *_, keys, _ in sample for key in keys}):
        verdicts.append(
            problem(
                "jobs were returned to the queue because a worker lacks the key that decrypts them: "
                f"{first_few(missing_keys)}",
                "add the key to SUPERVISOR_PAYLOAD_KEYS of every supervisor, and restart them; the jobs are marked "
                f"dead after {format_duration(context.settings.unknown_kind_limit_s)}",
            )
        )
    has_celery = (returned_kinds or unhandled_kinds) and (
        context.settings.celery is not None or await context.db.celery_kinds()
    )
    setting = "SUPERVISOR_HANDLERS" if context.settings.celery is None else "SUPERVISOR_CELERY"
    module_setting = "Celery's `imports` (or, for native handlers, SUPERVISOR_HANDLERS)" if has_celery else setting
    if returned_kinds:
        verdicts.append(
            warning(
                f"jobs of kind {first_few(returned_kinds)} were returned to the queue by workers that have no "
                "handler for them",
                f"deploy the handlers, or add their module to {module_setting}; the jobs are marked dead after "
                f"{format_duration(context.settings.unknown_kind_limit_s)}",
            )
        )
    if unfit_kinds := [kind for kind, *_, unfit in sample if unfit]:
        verdicts.append(
            note(
                f"jobs of kind {first_few(unfit_kinds)} were returned to the queue, because they have an argument "
                "that the workers' code does not accept",
                "if you added a parameter, deploy the workers; if you removed one, restore it until these jobs have "
                f"run. They are marked dead after {format_duration(context.settings.unknown_kind_limit_s)}",
                is_advice=True,
            )
        )
    # This command has not imported their application.
    if unhandled_kinds and has_celery and context.settings.celery is None:
        unhandled_kinds = sorted(set(unhandled_kinds) - await context.db.celery_kinds(), key=unhandled_kinds.index)
    if unhandled_kinds:
        verdicts.append(
            warning(
                f"jobs of kind {first_few(unhandled_kinds)} wait, and the modules of {setting} "
                f"({', '.join(context.settings.modules)}) have no handler for them",
                f"add the module with their handlers to {module_setting}, unless other supervisors run these jobs",
            )
        )
    if verdicts:
        return verdicts
    if context.kinds is None:
        return [
            ok(
                "no waiting job was returned to the queue because of a missing handler (checked on a sample of each "
                "queue and priority)"
            )
        ]
    return [ok("every waiting job has a handler here (checked on a sample of each queue and priority)")]
