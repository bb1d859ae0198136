"""Claim and settle one job at a time in the transaction of a test, on a connection of any library.

    open_session --> bring_forward
      --> (let_in --> claim --> set_handler_savepoint --> the handler --> end_handler_savepoint --> finish or settle)*
      --> pass_time, and on --> lanes --> close_session

Jobs are changed by the same SQL functions as in production, `work` and `settle`, with these differences:

* Each claim takes one job, and lanes are found by scanning the table.
* The rate limits of keys are ignored. Those of queues apply.
* Each run has its own savepoint.
* The session is not renewed, and it ends with the transaction.
* Successful runs are acknowledged one by one, and not with the next claim.
* Waiting is simulated: `pass_time` moves the wake-up times of steps towards the present.

Elsewhere: running the operations (supervisor/core/adapters); running handlers (supervisor/testing).
"""

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from supervisor.core.adapters import Adapter
from supervisor.core.adapters.operation import Operation, Rows, Statement
from supervisor.core.db.arrays import numbers
from supervisor.core.db.queries.commits import forbid_commit
from supervisor.core.db.queries.run_ends import finish_with_results_parameters, settle_parameters
from supervisor.core.db.sending import array, ask, send
from supervisor.core.model.claims import Ack, ClaimedJob, Lane, Mark, SettledJob, Settlement
from supervisor.workflows.queries.steps import EndOfJob, StepNote, store_steps_parameters, with_decrypted_value

_LEASE_S: Final = 3600.0
KEEP_ALL: Final = 2
_UNKNOWN_LIMIT_S: Final = 86_400.0

# The lane with the smallest priority number comes first, as for workers. Between queues the name decides.
_LANES: Final = """
select distinct j.queue, j.priority
  from {schema}.job j
 where j.lease is null and j.run_at <= coalesce(%s::text::timestamptz, clock_timestamp())
   and (%s::text is null or j.queue = %s::text)
 order by j.priority, j.queue
"""

_WRITES: Final = """
select pg_current_xact_id_if_assigned()::text,
       pg_stat_get_xact_tuples_inserted(t.id) + pg_stat_get_xact_tuples_updated(t.id)
  from (select ({schema_literal} || '.job')::regclass) as t (id)
"""

# A job that is due before its waits end is due for a retry: another branch has failed.
_ADVANCE_JOBS: Final = """
update {schema}.job j
   set run_at = clock_timestamp(), finish_by = j.finish_by - (j.run_at - clock_timestamp())
 where j.lease is null and j.run_at > clock_timestamp()
   and j.run_at <= clock_timestamp() + make_interval(secs => %s::float8)
   and (%s::text is null or j.queue = %s::text) and (j.id = any (%s::bigint[])) is not false
   and not exists (select from {schema}.step s where s.job_id = j.id
                      and (s.state = 'waiting' and s.until > clock_timestamp() and s.until <= j.run_at
                           or s.state = 'begun' and s.until > clock_timestamp()))
"""

_ADVANCE_GATES: Final = """
update {schema}.gated g
   set due_at = clock_timestamp()
 where g.gate in ({gates}) and g.due_at > clock_timestamp()
   and g.due_at <= clock_timestamp() + make_interval(secs => %s::float8)
   and (g.job_id = any (%s::bigint[])) is not false
   and not exists (select from {schema}.step s where s.job_id = g.job_id
                      and (s.state = 'waiting' and s.until > clock_timestamp() and s.until <= g.due_at
                           or s.state = 'begun' and s.until > clock_timestamp()))
"""

_ADVANCE_TIMERS: Final = """
update {schema}.gate_note n
   set at = clock_timestamp()
 where n.at > clock_timestamp() and n.at <= clock_timestamp() + make_interval(secs => %s::float8)
"""

_DUE_TIMES: Final = """
select extract(epoch from c.now)::float8, d.id, extract(epoch from d.at)::float8,
       extract(epoch from d.created_at)::float8
  from (select clock_timestamp() as now) c
  left join (select j.id, j.queue, j.created_at, case when g.gate is null then j.run_at else g.due_at end as at
               from {schema}.job j left join {schema}.gated g on g.job_id = j.id where j.lease is null) d
    on d.at < {schema}.parked_at()
"""

_LATER_JOBS: Final = (
    _DUE_TIMES
    + "and d.at > c.now and d.at <= c.now + make_interval(secs => %s::float8) and (d.queue = %s::text) is not false"
)

_SHIFT_DUE_TIMES: Final = """
with shift as (select s.id, make_interval(secs => s.seconds) as time
                 from unnest(%s::bigint[], %s::float8[]) as s (id, seconds)),
waits as (
    update {schema}.step w set until = w.until + s.time
      from shift s where w.job_id = s.id and w.state in ('waiting', 'begun') and w.until < {schema}.parked_at()),
gates as (
    update {schema}.gated g set due_at = g.due_at + s.time from shift s where g.job_id = s.id and g.gate is not null)
update {schema}.job j set run_at = j.run_at + s.time from shift s where j.id = s.id and j.run_at < {schema}.parked_at()
"""

# A key that an earlier run of this kind keeps through unique_for has expired by the time of the tick.
_EXPIRE_HOLDS: Final = """
update {schema}.unique_hold h set until = clock_timestamp()
 where h.kind = %s::text and h.until > clock_timestamp() and h.until <= to_timestamp(%s::float8)
"""

# No supervisor has stored what the handlers declare, so the row is completed here.
_FIRE_TICK: Final = """
select ({schema}.fire_tick(r.schedule, to_timestamp(%s::float8),
                           clock_timestamp() + {schema}.jitter_delay(r.schedule))).id
  from (select %s::text, %s::jsonb, %s::jsonb) as given (name, entry, declared)
  left join {schema}.schedule s on s.name = given.name
 cross join lateral (select jsonb_populate_record(s, coalesce(given.entry, case when given.declared is not null then
           jsonb_build_object('options', {schema}.completed({schema}.schedule_job(s, '{}'), given.declared, '')
                                         || '{"as_given": true}') end, '{}')) offset 0) as r (schedule)
 where (coalesce({schema}.schedule_job(r.schedule, '{}') ->> 'queue', (r.schedule).queue) = %s::text) is not false
"""

# noted_at follows its timer, which _ADVANCE_TIMERS has moved. Otherwise pass_need would not add the next timer. A time
# that is long past stays where it is, because `survives` skips years again and again.
_ADVANCE_NEEDS: Final = """
with d as (select make_interval(secs => %s::float8) as time, make_interval(secs => %s::float8) as timers,
                  clock_timestamp() - interval '1 day' as long_ago),
waits as (
    update {schema}.need_job w
       set since = case when w.since > d.long_ago then w.since - d.time else w.since end,
           not_before = case when w.not_before > d.long_ago then w.not_before - d.time else w.not_before end
      from d where w.waits)
update {schema}.need n
   set stage_at = case when n.stage_at > d.long_ago then n.stage_at - d.time else n.stage_at end,
       held_until = case when n.held_until > d.long_ago then n.held_until - d.time else n.held_until end,
       noted_at = case when n.noted_at <= clock_timestamp() + d.timers then least(n.noted_at, clock_timestamp())
                       else n.noted_at end
  from d
returning n.name, n.state
"""

_AGE_FAILURES: Final = """
update {schema}.need_job w set first_at = w.first_at - make_interval(secs => %s::float8)
 where w.first_at > clock_timestamp() - {lone_failure_limit}
"""

# The pause before the first probe is part of the time that is skipped.
_ADVANCE_FIRST_PROBE: Final = """
with closed as (
    update {schema}.need n set stage_at = n.stage_at - make_interval(secs => %s::float8)
     where n.name = any (%s::text[]) and n.state = 'closed' and n.stage = 0
    returning n.name)
insert into {schema}.gate_note (at, gate, key) select clock_timestamp(), {need_gate}, c.name from closed c
"""

# The counts restart at 6, from where on the pauses no longer grow. For a paused kind, `tries` is a rank.
_RECOUNT_LONG_OUTAGES: Final = """
with outage as (
    select where exists (select from {schema}.need_job w
                          where w.waits and w.tries >= %s::integer and not w.need ^@ {paused_prefix})
              or exists (select from {schema}.need n where n.state = 'closed' and n.stage >= %s::integer)),
jobs as (update {schema}.need_job w set tries = 6 from outage where w.tries > 6 and not w.need ^@ {paused_prefix}),
probes as (update {schema}.need n set stage = 6 from outage where n.state = 'closed' and n.stage > 6)
select count(*) from outage
"""

# No pause is shorter than a second, so recent rows need no new version in the test's transaction.
_RESTART_OUTAGE_PAUSES: Final = """
with failed as (select w.job_id, w.need from {schema}.need_job w where w.job_id = any (%s::bigint[]) and w.waits),
restarted as (
    update {schema}.need_job w set since = clock_timestamp()
     where w.job_id in (select f.job_id from failed f) and w.since < clock_timestamp() - interval '0.25 seconds')
update {schema}.need n set stage_at = clock_timestamp()
 where n.state <> 'watched' and n.name in (select f.need from failed f)
   and n.stage_at < clock_timestamp() - interval '0.25 seconds'
"""

# Forget earlier starts, so that jobs with a rate_key can run at once.
_RESET_RATES: Final = """
with started as (delete from {schema}.rate s)
update {schema}.gate_note n
   set at = clock_timestamp()
 where n.gate = {rate_gate} and n.at > clock_timestamp()
   and exists (select from {schema}.gated g
                where g.rate_key = n.key and g.gate = {rate_gate} and g.due_at <= clock_timestamp())
"""

_NEXT_WAIT: Final = """
select extract(epoch from min(e.at) - clock_timestamp())::float8
  from {schema}.step s
  join {schema}.job j on j.id = s.job_id
 cross join lateral (
       values (s.until), (case when s.state = 'waiting' or s.until is not null then j.finish_by end)) as e (at)
 where s.state in ('waiting', 'begun') and e.at > clock_timestamp() and e.at < {schema}.parked_at()
   and (%s::text is null or j.queue = %s::text)
"""

# Lets time pass for the waits in steps, and for the due times of their jobs.
_LATER: Final = """
with moved as (
    update {schema}.step s
       set until = greatest(clock_timestamp(), s.until - make_interval(secs => %s::float8))
      from {schema}.job j
     where j.id = s.job_id and s.state in ('waiting', 'begun')
       and s.until > clock_timestamp() and s.until < {schema}.parked_at()
       and (%s::text is null or j.queue = %s::text)
    returning s.job_id, s.until),
first as (  -- a wait that is over already was not moved
    select m.job_id, least(min(m.until), (select min(o.until) from {schema}.step o
                                           where o.job_id = m.job_id and o.state = 'waiting')) as at
      from moved m group by m.job_id),
due as materialized (select f.job_id, f.at, {schema}.set_due(f.job_id, f.at) as earlier from first f)
update {schema}.job j
   set run_at = due.at
  from due
 where j.id = due.job_id and due.earlier is null
"""

_ADVANCE_DEADLINES: Final = """
with moved as (
    update {schema}.job j
       set finish_by = j.finish_by - make_interval(secs => %s::float8)
     where j.finish_by is not null and j.lease is null and (%s::text is null or j.queue = %s::text)
       and exists (select from {schema}.step s
                    where s.job_id = j.id and (s.state = 'waiting' or s.state = 'begun' and s.until is not null))
    returning j.id, j.finish_by)
insert into {schema}.gate_note (at, gate, key) select m.finish_by, {start_gate}, m.id from moved m
"""

_ADD_GATE_TIMERS: Final = "select {schema}.add_gate_timers(%s::bigint[]) is null"

_ADMIT: Final = """
select looked from set_config('pg_supervisor.wake_delay', 'off', true) as s (is_set)
 cross join lateral {schema}.pass_notes('-infinity', case when s.is_set is not null then 1000 end)
"""

# The job then holds no keys, so its end does not affect the jobs that wait for those keys.
_CLEAR_KEYS: Final = """
update {schema}.gated g
   set gate = null, ordering_key = null, concurrency_key = null, concurrency_limit = null,
       rate_key = null, rate_limit = null, rate_period = null, rate_cost = null
 where g.job_id = %s
"""

_CLAIM_ONE: Final = """
update {schema}.job j
   set lease = %s, claims = j.claims + 1, attempts = j.attempts + 1, started_at = clock_timestamp(),
       run_at = clock_timestamp()
 where j.id = %s
returning j.id, j.claims, j.kind, j.queue, j.priority::int, j.payload::text, j.headers::text, j.attempts,
          j.max_attempts, j.crashes, false, extract(epoch from j.timeout)::float8,
          extract(epoch from j.created_at)::float8, extract(epoch from j.run_at)::float8, '',
          {schema}.first_origin(j.id)
"""

_LIST_JOBS: Final = """
select j.id, j.kind, j.queue, j.priority::int, j.payload::text, j.headers::text, coalesce(j.unique_key, h.unique_key),
       to_json(case when g.gate is null then j.run_at else g.due_at end) #>> '{}',
       g.ordering_key, g.concurrency_key, g.rate_key,
       ({gate_names})[g.gate]
  from {schema}.job j
  left join {schema}.unique_hold h on h.job_id = j.id
  left join {schema}.gated g on j.gated and g.job_id = j.id
 order by j.id
"""


def open_session(schema: str, session: int) -> Operation[None]:
    """Open a session for the claims."""
    yield from ask(schema, "open_session", session=session, parent=None, name="test", lease_s=_LEASE_S)


def close_session(schema: str, session: int) -> Operation[None]:
    """Close the session. If the test commits, no session remains that looks like a running worker."""
    yield from ask(schema, "close_session", session=session)


def bring_forward(schema: str, seconds: float, queue: str | None, *, in_outages: bool = True) -> Operation[None]:
    """Make jobs due now that would be due within *seconds*. Without *in_outages*, the pauses of outages stay."""
    yield from send(schema, _ADVANCE_JOBS, seconds, queue, queue, None)
    yield from send(schema, _ADVANCE_GATES, seconds, None)
    yield from bring_timers_forward(schema, seconds, in_outages=in_outages)


def bring_timers_forward(schema: str, seconds: float, *, in_outages: bool) -> Operation[None]:
    """Do what `bring_forward` does, but leave the due times of jobs as they are."""
    outage_s = seconds if in_outages else 0.0
    yield from send(schema, _ADVANCE_TIMERS, seconds)
    needs = yield from send(schema, _ADVANCE_NEEDS, outage_s, seconds)
    if available := [name for name, state in needs if state != "closed"]:
        yield from let_in(schema)  # this may find that a dependency is unavailable
        yield from send(schema, _ADVANCE_FIRST_PROBE, outage_s, array(available))


def later_jobs(schema: str, seconds: float, queue: str | None) -> Operation[tuple[float, list[tuple[int, float]]]]:
    """The database's clock, and the id and due time of each job that becomes due within *seconds*."""
    rows = yield from send(schema, _LATER_JOBS, seconds, queue)
    return rows[0][0], [(row[1], row[2]) for row in rows if row[1] is not None]


def due_times(schema: str) -> Operation[tuple[float, list[tuple[int, float, float]]]]:
    """The database's clock, and the id, due time and creation time of each queued job that has a due time."""
    rows = yield from send(schema, _DUE_TIMES)
    return rows[0][0], [(row[1], row[2], row[3]) for row in rows if row[1] is not None]


def make_due(schema: str, ids: Sequence[int], seconds: float) -> Operation[None]:
    """Make these jobs due now, which would be due within *seconds*."""
    yield from send(schema, _ADVANCE_JOBS, seconds, None, None, numbers(ids))
    yield from send(schema, _ADVANCE_GATES, seconds, numbers(ids))
    yield from send(schema, _ADD_GATE_TIMERS, numbers(ids))


def shift_due_times(schema: str, shifts: Mapping[int, float]) -> Operation[None]:
    """Move the due time and the waits of each job by its number of seconds."""
    yield from send(schema, _SHIFT_DUE_TIMES, numbers(shifts), numbers(shifts.values()))
    yield from send(schema, _ADD_GATE_TIMERS, numbers(shifts))


def fire_tick(
    schema: str,
    name: str,
    kind: str,
    tick: float,
    *,
    offset_s: float,
    entry: Mapping[str, Any] | None,
    declared: Mapping[str, Any] | None,
    queue: str | None,
) -> Operation[None]:
    """Enqueue the job of the schedule *name* as if it were the time *tick*, unless it is for another *queue*.

    Args:
        offset_s: How far the clock of *tick* is ahead of the database's.
        entry: The schedule's definition, if a handler declares it.
        declared: The handler's options, if the schedule was added at run time.
    """
    yield from send(schema, _EXPIRE_HOLDS, kind, tick - offset_s)
    entry_json, declared_json = (json.dumps(document) if document else None for document in (entry, declared))
    yield from send(schema, _FIRE_TICK, tick, name, entry_json, declared_json, queue)


def age_outages(schema: str, seconds: float) -> Operation[None]:
    """Count *seconds* towards the days after which a job that lacks a dependency alone uses attempts."""
    yield from send(schema, _AGE_FAILURES, seconds)


def recount_long_outages(schema: str, runs: int) -> Operation[bool]:
    """If a job or a dependency has had this many *runs* in an outage, count all runs anew and return True."""
    [(found,)] = yield from send(schema, _RECOUNT_LONG_OUTAGES, runs, runs)
    return bool(found)


def restart_outage_pauses(schema: str, ids: Sequence[int]) -> Operation[None]:
    """Count the pauses of these jobs, which wait for dependencies, from now."""
    yield from send(schema, _RESTART_OUTAGE_PAUSES, numbers(ids))


def next_wait(schema: str, queue: str | None) -> Operation[float | None]:
    """Seconds until the next wait in a step ends, also by its job's deadline. None if no such wait has a known end."""
    rows = yield from send(schema, _NEXT_WAIT, queue, queue)
    seconds: float | None = rows[0][0]
    return seconds


def pass_time(schema: str, seconds: float, queue: str | None) -> Operation[float]:
    """Simulate time passing until the next wait in a step ends, if that is within *seconds*.

    Returns the seconds that were skipped, or 0 if no wait ends in that time.
    """
    skipped_s = yield from next_wait(schema, queue)
    if skipped_s is None or skipped_s > seconds:
        return 0.0
    yield from shorten_waits(schema, skipped_s, queue)
    return skipped_s


def shorten_waits(schema: str, seconds: float, queue: str | None) -> Operation[None]:
    """Let *seconds* pass for the waits in steps, and for the deadlines of their jobs."""
    yield from send(schema, _LATER, seconds, queue, queue)
    yield from send(schema, _ADVANCE_DEADLINES, seconds, queue, queue)


def let_in(schema: str) -> Operation[None]:
    """Admit all jobs that may pass their gates now."""
    yield from send(schema, _RESET_RATES)
    while True:
        rows = yield from send(schema, _ADMIT)
        if not rows[0][0]:
            return


def lanes(schema: str, queue: str | None) -> Operation[list[Lane]]:
    """The lanes that have due jobs."""
    rows = yield from send(schema, _LANES, None, queue, queue)
    return [Lane(row[0], row[1]) for row in rows]


@dataclass(slots=True)
class Position:
    """Where the claims of one transaction have got to. A transaction keeps the dead rows of all jobs that it has run.

    Attributes:
        writes: The transaction's id and its count of written jobs. The marks are right as long as these stay.
    """

    marks: dict[Lane, Mark] = field(default_factory=dict)
    writes: tuple[str, int] | None = None


def claim(schema: str, session: int, queue: str | None, position: Position) -> Operation[ClaimedJob | None]:
    """Claim the next due job, and advance *position*. None if there is none."""
    yield from let_in(schema)
    [(transaction, writes)] = yield from send(schema, _WRITES)
    job = None
    if (transaction, writes) == position.writes:
        job = yield from _claim_from(schema, session, position.marks)
    if job is None:  # another transaction may have added one before the marks
        rows = yield from send(schema, _LANES, "infinity", queue, queue)
        position.marks = {Lane(row[0], row[1]): Mark() for row in rows}
        job = yield from _claim_from(schema, session, position.marks)
    position.writes = None if job is None or transaction is None else (transaction, writes + 1)
    return job


def _claim_from(schema: str, session: int, marks: dict[Lane, Mark]) -> Operation[ClaimedJob | None]:
    if not marks:
        return None
    rows = yield from ask(
        schema,
        "work",
        session=session,
        ids="{}",
        claims="{}",
        took="{}",
        keep=KEEP_ALL,
        queues=array(lane.queue for lane in marks),
        priorities=numbers(lane.priority for lane in marks),
        mark_at=array(mark.at for mark in marks.values()),
        mark_id=numbers(mark.id for mark in marks.values()),
        limit=1,
        lookback_s=0.0,
        hands=1,
        tids=None,
        slots=1,
        foreign="{}",
        running="{}",
        backlog=None,
        since=None,
    )
    for row in rows:
        if row[0] is not None:
            lane = list(marks)[row[0] - 1]
            moved = json.loads(rows[-1][4])["marks"]  # of the control row
            marks[lane] = Mark(moved["at"][0], moved["ids"][0])
            return ClaimedJob(
                row[1], row[2], row[3], lane.queue, lane.priority, row[4], row[5], row[6], row[7], row[8], row[9],
                row[10], row[11], row[12], first_origin=row[14],
            )  # fmt: skip
    return None


def claim_dead(schema: str, session: int, job_id: int) -> Operation[ClaimedJob | None]:
    """Retry a dead job and claim it, ignoring whatever would block it. None if it is not dead."""
    if not (yield from ask(schema, "retry_job", ids=numbers([job_id]))):
        return None
    yield from ask(schema, "retry_job", ids=numbers([job_id]))  # keeps dependent work, if the first retry only asked
    return (yield from claim_now(schema, session, job_id))


def claim_now(schema: str, session: int, job_id: int) -> Operation[ClaimedJob]:
    """Claim a queued job, ignoring whatever would block it."""
    yield from send(schema, _CLEAR_KEYS, job_id)
    [row] = yield from send(schema, _CLAIM_ONE, session, job_id)
    return ClaimedJob(*row)


def failure_of(schema: str, job_id: int) -> Operation[str | None]:
    """The id of the failure of a job that has failed."""
    rows = yield from send(schema, "select f.failure from {schema}.failed_job f where f.job_id = %s", job_id)
    return str(rows[0][0]) if rows else None


def error_of_paused_step(schema: str, job_id: int) -> Operation[str | None]:
    """The error of a step of the job that has failed since its retry, and waits for its next try."""
    rows = yield from send(
        schema,
        "select coalesce(s.last_error, s.name) from {schema}.step s"
        " where s.job_id = %s and s.state = 'begun' and s.failures > 0 order by s.place limit 1",
        job_id,
    )
    return str(rows[0][0]) if rows else None


def settle(schema: str, session: int, settlement: Settlement) -> Operation[SettledJob | None]:
    """Store how a run ended. None if the session no longer holds the job."""
    rows = yield from ask(schema, "settle", **settle_parameters(session, [settlement], KEEP_ALL, _UNKNOWN_LIMIT_S))
    return SettledJob(*rows[0]) if rows else None


def finish(schema: str, session: int, ack: Ack, result: str | None, kept_s: float | None) -> Operation[bool]:
    """Acknowledge a successful run and store its result. False if the session no longer holds the job."""
    parameters = finish_with_results_parameters(session, [(ack, result, kept_s)], KEEP_ALL)
    return bool((yield from ask(schema, "finish_with_results", **parameters)))


def store_steps(schema: str, session: int, notes: Sequence[StepNote]) -> Operation[bool]:
    """Store the notes of one run. False if the session no longer holds the job."""
    return bool((yield from ask(schema, "store_steps", **store_steps_parameters(session, notes))))


def gathered(schema: str, ids: Sequence[int]) -> Operation[list[EndOfJob]]:
    """How the jobs *ids* have ended, in this order."""
    ends_by_id = {
        row[0]: with_decrypted_value(EndOfJob(*row)) for row in (yield from ask(schema, "gathered", ids=numbers(ids)))
    }
    return [ends_by_id[job_id] for job_id in ids]


def set_handler_savepoint(adapter: Adapter) -> Operation[bool]:
    """Set a savepoint, so that errors of a handler in this transaction can be undone.

    Returns False if the caller has no transaction. Then there is no savepoint.
    """
    if not adapter.in_transaction:
        return False
    yield Statement("savepoint supervisor_run")
    return True


def renew_handler_savepoint(adapter: Adapter) -> Operation[None]:
    """Set the savepoint again, so that the writes so far survive whatever the handler does later."""
    if adapter.in_transaction:
        yield Statement("savepoint supervisor_run")


def undo_if_needs_rollback(adapter: Adapter) -> Operation[bool]:
    """Roll back to the savepoint if Django has marked the transaction for rollback. Return whether it had."""
    if not adapter.pop_needs_rollback():
        return False
    yield Statement("rollback to savepoint supervisor_run")
    return True


def end_handler_savepoint(adapter: Adapter) -> Operation[bool]:
    """Keep the handler's writes, or undo them if the transaction is aborted. Return whether they were kept."""
    undone = yield from undo_if_needs_rollback(adapter)
    try:
        yield Statement("release savepoint supervisor_run")
    except Exception:  # the transaction is aborted, and only a rollback to the savepoint makes it usable again
        yield Statement("rollback to savepoint supervisor_run")
        yield Statement("release savepoint supervisor_run")
        return False
    return not undone


def begin_rehearsal() -> Operation[None]:
    """Begin a transaction that may write, but in which every commit fails."""
    yield Statement("set transaction read write")
    yield from forbid_commit()


def begin_trial(adapter: Adapter) -> Operation[bool]:
    """Set a savepoint for `undo_trial`. Return False if the caller has no transaction, so nothing can be undone."""
    if not adapter.in_transaction:
        return False
    yield Statement("savepoint supervisor_trial")
    return True


def undo_trial() -> Operation[None]:
    """Undo what was written since `begin_trial`."""
    yield Statement("rollback to savepoint supervisor_trial")
    yield Statement("release savepoint supervisor_trial")


def forget_signals(schema: str, names: Iterable[str]) -> Operation[None]:
    """Forget that signals of these names were sent."""
    yield from send(schema, "delete from {schema}.signal s where s.name = any (%s::text[])", array(names))


def list_unfinished_jobs(schema: str) -> Operation[Rows]:
    """Every job that is queued or running. Each row has the fields of EnqueuedJob (testing/assertions.py), in order."""
    return (yield from send(schema, _LIST_JOBS))
