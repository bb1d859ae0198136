"""Work for upkeep, made quickly: jobs that wait for signals, and rows whose time is over."""

from typing import Final

WAITING: Final = """
with added as (
    insert into supervisor.job (kind, queue, payload, gated, run_at)
    select 'bench.wait', 'default', jsonb_build_object('n', mod(n, %(signals)s)), true, supervisor.parked_at()
      from generate_series(1, %(jobs)s) n
    returning id, 'bench:' || (payload ->> 'n') as signal),
gates as (insert into supervisor.gated (job_id, due_at) select id, now() from added)
insert into supervisor.step (job_id, name, number, place, kind, state, signal)
select id, signal, 1, 1, 'signal', 'waiting', signal from added
"""
SIGNAL_ALL: Final = "select count(supervisor.signal('bench:' || n)) from generate_series(0, %(signals)s - 1) n"

_ENDED: Final = (
    "id, finished_at, run_at, created_at, claims, attempts, max_attempts, crashes, max_crashes, priority, queue, kind"
)
_ROWS: Final = {
    "dead_letter": f"({_ENDED}, status, reason, payload, headers, errors)"
    " select n, at, at, at, 1, 1, 1, 0, 3, 0, 'q', 'ping', 'dead', 'attempts', '{}', '{}', '[]'",
    "history": f"({_ENDED}) select n, now(), at, at, 1, 1, 1, 0, 3, 0, 'q', 'ping'",
    "result": "(job_id, value, expires_at) select n, '1', at",
    "run_log": "(job_id, claims, expires_at, logged, attempt, worker, lines) select n, 1, at, 0, 1, 'w', '[]'",
    "failed_job": "(job_id, first_at, at, dead, kind, failure, type, message, place)"
    " select n, at, at, false, 'ping', 'f', 'ValueError', '', ''",
    "unique_hold": "(unique_key, job_id, until, states) select n, n, at, '{done}'",
    "rate": "(key, started_at, until) select n, at, at",
    "signal": "(name, value, expires_at) select n, '1', at",
    "message": "(job_id, topic, value, check_at) select n, 't', '1', at",
    "stream_part": "(job_id, claims, nth, stream, part, state, expires_at) select n, 1, 1, 's', 1, 'kept', at",
    "tally": "(minute, queue, event, n) select at, n, 'done', 1",
}
OVERDUE: Final = {
    table: f"insert into supervisor.{table} {rows} from (select n, now() - interval '60 days' + n * interval '1 ms'"
    " as at from generate_series(1, %(rows)s) n) x"
    for table, rows in _ROWS.items()
}
"""For each table, a statement that adds rows which a supervisor with the settings KEEP must remove."""
KEEP: Final = {"keep_history_by": "kind:ping=0"}
