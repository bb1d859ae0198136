"""Constants that SQL and Python share. The SQL refers to them by placeholders, such as {rate_gate}.

The values that are defined here are stored in rows and indexes, so changing one needs a migration. Defaults and limits
are imported from their own modules, so that SQL and Python cannot disagree about them.
"""

from typing import Final, NamedTuple

from supervisor.core.model import options, outcome, steps
from supervisor.core.model.backoff import JITTER
from supervisor.core.model.claims import CLAIM_BYTES, SUSPECTS
from supervisor.core.model.inherited import RESULT_ID_HEADER
from supervisor.core.model.job_options import MAX_DELAY_S, MAX_PREREQUISITES
from supervisor.core.model.payload import MAX_DEPTH, MAX_HEADERS_BYTES, MAX_KEY_BYTES, MAX_NAME_BYTES, MAX_PAYLOAD_BYTES
from supervisor.core.model.progress_timeout import PROGRESS_HEADER
from supervisor.core.model.step_names import ID_IN_STEP
from supervisor.core.model.streams import STREAM_RETENTION_HOURS
from supervisor.core.model.transitions import RUN_ENDS, JobEvent
from supervisor.core.runtime import id_ranges
from supervisor.core.runtime.tracebacks import KEPT_START_CHARS

PARKED_AT: Final = "9999-12-31 00:00:00.000000+00"
"""The latest possible run_at. Jobs that wait at a gate have it, so claims never reach them."""

MAX_BACKFILL_TICKS: Final = 1000

GATES: Final = {"parents": 1, "order": 2, "concurrency": 3, "rate": 4}
"""The gates in the order in which a job passes them, each with its number in `gated.gate`."""

ENDED: Final = {"cancelled": 8, "dead": 9}
"""`gated.gate` of a job that is in the dead letters. It is null once a job may run."""

NON_GATE_TIMERS: Final = {"step": 5, "start": 6, "need": 7, "turn": 10}
"""The types of timers (`gate_note.gate`) that are not gates: a workflow may resume; a job has a deadline; a dependency
must be checked; a job with a fair_key is due, and needs a position in its lane."""

STEP_TIMER_PREFIXES: Final = {"signal": "s:", "job": "j:", "cancel": "c:"}
"""How the key of a timer of the type "step" begins. Each prefix has two characters. It is followed by the name of a
signal that was sent, the id of a workflow that may resume, or the id of a child job to cancel."""

READ_JOBS_VALUES: Final = (
    "p_filter", "p_after", "p_upto", "p_window", "p_among", "p_now", "v_sign", "p_most", "p_gathered", "v_since",
    "v_until", "v_done_times", "p_by", "p_few", "v_indexed_until", "v_queued", "v_dead", "p_from",
)  # fmt: skip
"""The variables that `read_jobs` passes to its dynamic statement, in which {p_filter} stands for $1, and so on.
Add new ones at the end: `next_by_id` and the seam `filter_conditions` refer to some by position."""

PRUNED: Final = (
    "dead", "done", "history_default", "results", "logs", "failures", "unique_keys", "rates", "signals", "messages",
    "streams", "tally", "run_stats", "need_sites", "awaited", "sessions", "celery", "causes", "tags",
)  # fmt: skip
"""The retention tasks (functions/091_retention.sql)."""

NEED_HEADER: Final = "supervisor-need:"
"""Prefixes a dependency's name to form a header: when the job was admitted although the dependency was unavailable."""

PAUSED_PREFIX: Final = "supervisor-paused:"
"""Prefixes a paused kind to form the name of the dependency for which its parked jobs wait."""

DUE_BY_HEADER: Final = "supervisor-due-by"
"""A job's `max_delay`, as a pair: its latest due time in epoch seconds, and its number of claims when that was set."""

GATHERED_BY_KEY_HEADER: Final = "supervisor-result-wanted"
"""Marks an existing job that a workflow has gathered through its unique key."""

FORGOTTEN_ORIGIN: Final = "0 - - "
"""The `origin` of a step that no call matches any more. Its row is kept for display."""

ABANDONED: Final = 0
"""The `seen` of a step that the handler has cancelled."""

TIMER_STEP: Final = "asyncio.timeout"
"""The name of the steps of kind sleep that represent asyncio timeouts rather than the handler's own sleeps."""

BRANCH_END_STEP: Final = "end of a branch"
"""The name of the steps that record when one of the handler's tasks or threads has finished."""


class EncryptedColumn(NamedTuple):
    """A column whose values may be encrypted."""

    table: str
    column: str
    type: str


ENCRYPTED: Final = {
    "jobs": EncryptedColumn("job", "payload", "jsonb"),
    "dead jobs": EncryptedColumn("dead_letter", "payload", "jsonb"),
    "finished jobs": EncryptedColumn("history", "payload", "jsonb"),
    "states of jobs": EncryptedColumn("job", "workflow_state", "jsonb"),
    "states of dead jobs": EncryptedColumn("dead_letter", "workflow_state", "jsonb"),
    "states of finished jobs": EncryptedColumn("history", "workflow_state", "jsonb"),
    "steps": EncryptedColumn("step", "value", "json"),
    "keys of steps": EncryptedColumn("step", "identity", "json"),
    "past steps": EncryptedColumn("past_step", "value", "json"),
    "keys of past steps": EncryptedColumn("past_step", "identity", "json"),
    "steps of finished jobs": EncryptedColumn("history", "steps", "json"),
    "results": EncryptedColumn("result", "value", "jsonb"),
    "results of child jobs": EncryptedColumn("result", "exact", "json"),
    "arguments of child jobs": EncryptedColumn("job_after", "member", "jsonb"),
    "signals": EncryptedColumn("signal", "value", "json"),
    "messages": EncryptedColumn("message", "value", "json"),
    "jobs of messages": EncryptedColumn("message", "starts", "jsonb"),
    "streams": EncryptedColumn("stream_event", "value", "json"),
    "schedules": EncryptedColumn("schedule", "payload", "jsonb"),
    "states of Celery": EncryptedColumn("celery_state", "value", "json"),
    "logs": EncryptedColumn("run_log", "lines", "text"),
}
"""Every column that may hold encrypted values, by display name. `supervisor keys` reads and rewrites these."""

ENCRYPTED_NOTES: Final = {
    **{name: ENCRYPTED[name]._replace(column="headers") for name in ("jobs", "dead jobs", "finished jobs")},
    "schedules": ENCRYPTED["schedules"]._replace(column="options"),
    **{name: ENCRYPTED[name]._replace(column="unset") for name in ("results", "signals", "messages", "steps")},
}
"""The columns with notes of unset fields, by the store of their values. They are rewritten with it, but not counted."""

_GATE_NUMBERS: Final = [str(number) for number in GATES.values()]
_QUOTED_GATES: Final = {number: f"'{name}'" for name, number in GATES.items()}
_GATES_BY_NUMBER: Final = [_QUOTED_GATES.get(number, "null") for number in range(1, max(_QUOTED_GATES) + 1)]


def _shorten_error_sql(error: str) -> str:
    """SQL for the start and the end of the text *error*, with a mark between them (core/runtime/tracebacks.py)."""
    kept_chars = KEPT_START_CHARS
    mark = f"chr(10) || '[... ' || length({error}) - {2 * kept_chars} || ' characters left out ...]' || chr(10)"
    short = f"left({error}, {kept_chars}) || {mark} || right({error}, {kept_chars})"
    return f"case when length({error}) > {2 * kept_chars} then {short} else {error} end"


PLACEHOLDERS: Final = {
    "encrypted_start": """'[{]"key_id": "([0-9a-f]{8})", "encrypted": "gAAAAA'""",
    "encrypted_values": " union all ".join(
        f"select '{name}', {store.column}::text from {{schema}}.{store.table}" for name, store in ENCRYPTED.items()
    ),
    # Whether the progress of the job j is shown: it is that of the current run, or the job continues from its steps.
    "has_progress": "(j.progress_at is not null and (j.progress_at >= j.started_at or j.gated"
    " and exists (select from {schema}.step s where s.job_id = j.id offset 0)))",
    "id_range": str(id_ranges.SIZE),
    "parked_at": f"'{PARKED_AT}'::timestamptz",
    # Whether the queued job x is shown as waiting: it is parked, or it is due later because of one of its steps.
    "is_waiting": "(x.run_at = {parked_at} or x.gated and x.run_at > now() and exists (select from {schema}.step s"
    " where s.job_id = x.id and (s.state = 'waiting' or s.state = 'begun' and s.until > now()) offset 0))",
    # Whether the job of g, a row of gated, is at its gate only because a step is waiting, and not yet competing.
    "in_step": "(g.due_at > now() and exists (select from {schema}.step s"
    " where s.job_id = g.job_id and (s.state = 'waiting' or s.state = 'begun' and s.until > now()) offset 0))",
    # is_waiting for a row of the view jobs.
    "row_is_waiting": "exists (select from {schema}.job x"
    " where x.id = jobs.id and x.lease is null and {is_waiting} offset 0)",
    # Whether a job waits in its step s, if only for the step's next attempt. The `|| ''` rules out the partial indexes.
    "step_waits": "((s.state || '' = 'waiting' and s.until is null or s.state || '' in ('waiting', 'begun')"
    " and s.until > now()) and s.name <> {timer_step} and s.seen is distinct from {abandoned})",
    # The names of the first three steps in which a row of the view jobs waits.
    "row_waiting_steps": "array(select s.name from {schema}.step s where jobs.finished_at is null"
    " and s.job_id = jobs.id and {step_waits} group by s.name order by min(s.place) limit 3)",
    "id_in_step": f"'{ID_IN_STEP}'",
    # Whether d, a row of dead_letter, is a workflow whose compensation waits for a decision.
    "is_held": """(d.headers -> {when_dead_header} @> '{"held": true}' and exists (select from {schema}.job h"""
    " where h.id = substring(d.headers -> {when_dead_header} ->> 'id' from '^[0-9]{1,18}$')::bigint offset 0))",
    # The version under which the workflow j, a row of job, has started (workflows/journal/versions.py).
    "begun_version": "(select min({step_version}) from {schema}.step s"
    " where s.job_id = j.id and s.origin is distinct from {forgotten_origin})",
    "step_version": "coalesce(substring(split_part(s.origin, ' ', 3) from '^[sv]([0-9]+)[.]')::bigint, 1)",
    # For f, a row of follow_up: the highest version among the running supervisors, or else the last declared one.
    "deployed_version": "coalesce((select max((v.kinds -> f.kind -> 'when_dead' ->> 'version')::bigint)"
    " from {schema}.parent p join {schema}.handler_version v on v.digest = p.detail ->> 'handlers'"
    " where p.expires_at > now()), (f.job ->> 'version')::bigint)",
    "read_jobs_values": ", ".join(READ_JOBS_VALUES),
    **{name: f"${position}" for position, name in enumerate(READ_JOBS_VALUES, 1)},
    "jitter": f"({1 - JITTER:g} + {2 * JITTER:g} * random())",
    "default_queue": f"'{options.DEFAULT_QUEUE}'",
    "default_priority": str(options.DEFAULT_PRIORITY),
    "default_max_attempts": str(options.DEFAULT_MAX_ATTEMPTS),
    "default_max_crashes": str(options.DEFAULT_MAX_CRASHES),
    "min_priority": str(options.MIN_PRIORITY),
    "max_priority": str(options.MAX_PRIORITY),
    "max_timeout_s": f"{options.MAX_TIMEOUT_S:.0f}",
    "max_delay_s": f"{MAX_DELAY_S:.0f}",
    "max_rate": str(options.MAX_RATE),
    "max_starts_per_s": str(options.MAX_STARTS_PER_S),
    "max_tags": str(options.MAX_TAGS),
    "max_parents": str(MAX_PREREQUISITES),
    "max_name_bytes": str(MAX_NAME_BYTES),
    "max_key_bytes": str(MAX_KEY_BYTES),
    "max_need_bytes": str(outcome.MAX_NEED_BYTES),
    "max_payload_bytes": str(MAX_PAYLOAD_BYTES),
    "max_headers_bytes": str(MAX_HEADERS_BYTES),
    "max_step_bytes": str(steps.MAX_STEP_BYTES),
    "max_messages": str(steps.MAX_MESSAGES),
    "streams_kept": f"interval '{STREAM_RETENTION_HOURS} hours'",
    "max_backfill_ticks": str(MAX_BACKFILL_TICKS),
    "max_depth": str(MAX_DEPTH),
    "small_json": str(7 * MAX_DEPTH),  # each level takes 8 bytes of jsonb or more
    "too_deep": f"""'strict $.**{{{MAX_DEPTH}}} ? (@.type() == "array" || @.type() == "object")'""",
    "run_ends": ", ".join(f"'{event}'" for event in RUN_ENDS if event != JobEvent.DONE),
    "claim_bytes": str(CLAIM_BYTES),
    # The constraint name of the error for a key template that cannot be filled in from an encrypted payload.
    "encrypted_code": "'encrypted_payload'",
    # The values of on_conflict, with those of the Python client (functions/029_unique_keys.sql).
    "conflict_modes": "'{skip,replace,raise,try,try_replace,keep}'",
    "replacing": "'{replace,try_replace}'",
    "diverged_prefix": f"'{outcome.DIVERGED_PREFIX}'",
    "reported_prefix": f"'{outcome.REPORTED_PREFIX}'",
    "lone_failure_limit": "interval '72 hours'",  # then a job that lacks a dependency alone uses attempts
    "max_wake_delay": "interval '5 seconds'",  # wake_delay in workflows/sql/signals_and_waking.sql
    "few_waits": "5",  # a workflow with at most so many open waits has no wake_delay
    "timeout_prefix": f"'{outcome.TIMEOUT_PREFIX}'",
    "discarded": f"'{outcome.DISCARDED}'",
    "not_begun_prefix": f"'{outcome.NOT_BEGUN_PREFIX}'",
    "recycled_prefix": f"'{outcome.RECYCLED_PREFIX}'",
    **{f"{name}_prefix": f"'{prefix}'" for name, prefix in STEP_TIMER_PREFIXES.items()},
    "suspects": str(SUSPECTS),
    **{f"{name}_gate": str(number) for name, number in (GATES | ENDED | NON_GATE_TIMERS).items()},
    **{f"before_{name}_gate": ", ".join(_GATE_NUMBERS[:index]) for index, name in enumerate(GATES)},
    **{f"after_{name}_gate": ", ".join(_GATE_NUMBERS[index + 1 :]) for index, name in enumerate(GATES)},
    "gates": ", ".join(_GATE_NUMBERS),
    "gate_names": f"array[{', '.join(_GATES_BY_NUMBER)}]",
    # So statistics cannot turn a hot statement into a table scan (core/db/README.md).
    "pinned_scans": "set plan_cache_mode = force_generic_plan set enable_seqscan = off set enable_bitmapscan = off "
    "set jit = off",
    "pinned_joins": "{pinned_scans} set enable_hashjoin = off set enable_mergejoin = off",
    "unset_header": f"'{steps.UNSET_HEADER}'",
    "result_id_header": f"'{RESULT_ID_HEADER}'",
    "due_by_header": f"'{DUE_BY_HEADER}'",
    "paused_prefix": f"'{PAUSED_PREFIX}'",
    "need_header": f"'{NEED_HEADER}'",
    "parent_header": f"'{steps.PARENT_HEADER}'",
    "root_header": f"'{steps.ROOT_HEADER}'",
    "inherited_key_header": f"'{steps.INHERITED_KEY_HEADER}'",
    "dependent_header": f"'{steps.DEPENDENT_WORK_HEADER}'",
    "dependent_question": "'" + steps.DEPENDENT_WORK_ERROR.replace("'", "''") + "'",
    "seed_header": f"'{steps.SEED_HEADER}'",
    "caller_header": f"'{steps.CALLER_HEADER}'",
    "failures_header": f"'{steps.FAILURES_HEADER}'",
    "round_header": f"'{steps.ROUND_HEADER}'",
    "inherited_header": f"'{steps.INHERITED_HEADER}'",
    "on_failure_header": f"'{steps.ON_FAILURE_JOB_HEADER}'",
    "on_failure_of_header": f"'{steps.ON_FAILURE_SOURCE_JOB_HEADER}'",
    "when_dead_of_header": f"'{steps.WHEN_DEAD_SOURCE_JOB_HEADER}'",
    "when_dead_header": f"'{steps.WHEN_DEAD_JOB_HEADER}'",
    "undone_header": f"'{steps.COMPENSATED_STEPS_HEADER}'",
    "replaced_header": f"'{steps.REPLACED_HEADER}'",
    "started_header": f"'{steps.STARTED_HEADER}'",
    "resolved_header": f"'{steps.RESOLVED_HEADER}'",
    "call_wait_prefix": f"'{steps.CALL_WAIT_PREFIX}'",
    "resolve_child_step": f"'{steps.RESOLVE_CHILD_STEP}'",
    "child_saga_step": f"'{steps.CHILD_SAGA_STEP}'",
    "sagas_header": f"'{steps.CHILD_SAGAS_HEADER}'",
    "cancel_header": f"'{steps.CANCEL_HEADER}'",
    "exact_separator": f"chr({ord(steps.EXACT_RESULT_SEPARATOR)})",
    "held_prefix": f"'{steps.HELD_PREFIX}'",
    # Of a job x that has been claimed: whether inferred replay may have had one of its runs. p: its past_release.
    "may_be_inferred": """x.created_at < p.until and not exists (
        select from jsonb_array_elements(x.errors) e
         where e.value ->> 'claims' = '1' and (e.value ->> 'began')::timestamptz > p.until)""",
    "step_columns": "job_id, name, number, place, kind, state, value, failures, last_error, began_at, ended_at, jobs, "
    "origin, seen, identity, item",
    "short_error": _shorten_error_sql("x.error"),
    "short_last_error": _shorten_error_sql("last_error"),
    "max_ended_bytes": str(steps.MAX_ENDED_BYTES),
    "progress_header": f"'{PROGRESS_HEADER}'",
    "wanted_header": f"'{GATHERED_BY_KEY_HEADER}'",
    "branch_end_step": f"'{BRANCH_END_STEP}'",
    "forgotten_origin": f"'{FORGOTTEN_ORIGIN}'",
    "abandoned": str(ABANDONED),
    "timer_step": f"'{TIMER_STEP}'",
}
