-- What happens to a job when a run does not succeed: it is requeued, or moved to dead_letter ("buried") as dead or
-- cancelled. A suspect is a job that may have crashed its worker. It runs alone next, so that a crash can be
-- attributed.

-- append_event: append an entry to a job's event history (job.errors), keeping the last ten. Internal.
--
-- Consecutive 'unknown' or 'unavailable' entries collapse into the latest, so they do not push out earlier failures.
-- So do those of a job that is held.
-- The last three edits (083_edit_job.sql) are never pushed out.
-- Params   p_entry: an object with "at", "event" and other fields. Events of move_jobs that had an error add "attempt",
--          "claims" and "error". Operator commands add "by", the database role: retried, cancelled (a running job was
--          asked to stop) and rescheduled (with "was", "to"). A cancellation by the job's workflow has "parent".
--          An operator's command also gets "who", if the dashboard has set pg_supervisor.who to its user's name.
create or replace function {schema}.append_event(p_errors jsonb, p_entry jsonb) returns jsonb
language sql stable as $fn$
    select case when jsonb_typeof(p_errors) <> 'array' then '[]'
                when p_entry ->> 'event' in ('unknown', 'unavailable') and p_errors -> -1 ->> 'event' = p_entry ->> 'event' then p_errors - -1
                when p_entry ->> 'error' ^@ {held_prefix} and p_errors -> -1 ->> 'error' ^@ {held_prefix} then p_errors - -1
                when jsonb_array_length(p_errors) >= 10 then p_errors - case
                    when p_errors -> 0 ->> 'event' <> 'corrected' then 0 when p_errors -> 1 ->> 'event' <> 'corrected' then 1
                    when p_errors -> 2 ->> 'event' <> 'corrected' then 2 when p_errors -> 3 ->> 'event' <> 'corrected' then 3 else 0 end
                else p_errors end
           || case when p_entry ? 'by' and current_setting('pg_supervisor.who', true) > ''
                   then p_entry || jsonb_build_object('who', left(current_setting('pg_supervisor.who'), 200)) else p_entry end
$fn$;

-- bury_jobs: move jobs to dead_letter, where they stay unless an operator retries them. Internal.
--
-- Only this function and bury_finished insert into dead_letter.
-- Params   parallel arrays, with each job once. The caller has locked the rows. p_statuses: dead or cancelled.
--          p_reasons: attempts, crashes, payload, cancel, unknown_kind, no_key, operator, parent, expired, deadline,
--          rejected, and so on.
--          p_attempts, p_crashes: the final counts. p_errors, p_entries: the last error, and its entry for
--          `append_event`. A null in these last four keeps the job's current value.
-- Seams    `buried` releases the jobs' keys, enqueues their failure handlers, and unblocks what waits for them.
create or replace function {schema}.bury_jobs(
    p_ids bigint[], p_statuses text[], p_reasons text[], p_attempts integer[], p_crashes integer[], p_errors text[], p_entries jsonb[]
) returns void
language plpgsql {pinned_joins} as $fn$
declare
    v_buried         bigint[];
    v_buried_kinds   text[];
    v_dead           bigint[];
    v_dead_kinds     text[];
    v_dead_errors    text[];
    v_cleared        bigint[];  -- cancelled after a failure
    v_parked         bigint[];  -- those that were parked
    v_gated          bigint[];  -- those that had job.gated set
    v_gated_statuses text[];
begin
    with deleted as (
        delete from {schema}.job j
         using unnest(p_ids, p_statuses, p_reasons, p_attempts, p_crashes, p_errors, p_entries)
               as b (id, status, reason, attempts, crashes, error, entry)
         cross join lateral (select x.ctid as tid from {schema}.job x where x.id = b.id for update) p
         where j.ctid = p.tid
        returning {j.buried_columns}, j.priority, j.gated, b.status,
                  case when b.reason <> 'operator' then b.reason  -- cancel_unwanted names the parent that has cancelled it
                       when jsonb_path_query_array(j.errors, '$[*] ? (@.event == "cancelled")') -> -1 ? 'parent' then 'parent'
                       else b.reason end as reason,
                  coalesce(b.attempts, j.attempts) as attempts, coalesce(b.crashes, j.crashes) as crashes,
                  coalesce(b.error, j.last_error) as last_error,
                  case when b.entry is null then j.errors else {schema}.append_event(j.errors, b.entry) end as errors,
                  coalesce({seam.blocked_due_at(j)}, j.run_at) as run_at),
    archived as (
        insert into {schema}.dead_letter (status, reason, finished_at, attempts, crashes, last_error, errors, priority, run_at,
                                          {buried_columns})
        select g.status, g.reason, clock_timestamp(), g.attempts, g.crashes, g.last_error, g.errors, {schema}.own_priority(g.priority),
               coalesce({seam.parked_since(g)}, g.run_at),
               {g.buried_columns}
          from deleted g)
    select array_agg(g.id), array_agg(g.kind),
           array_agg(g.id) filter (where g.status = 'dead'), array_agg(g.kind) filter (where g.status = 'dead'),
           array_agg(coalesce(g.last_error, g.reason)) filter (where g.status = 'dead'),
           array_agg(g.id) filter (where g.status <> 'dead' and g.last_error is not null),
           array_agg(g.id) filter (where g.run_at = {parked_at}),
           array_agg(g.id) filter (where g.gated), array_agg(g.status) filter (where g.gated)
      into v_buried, v_buried_kinds, v_dead, v_dead_kinds, v_dead_errors, v_cleared, v_parked, v_gated, v_gated_statuses
      from deleted g;
    if v_dead is not null then
        perform {schema}.note_failures(v_dead, v_dead_kinds, v_dead_errors, true);
    end if;
    if v_cleared is not null then
        delete from {schema}.failed_job f where f.job_id = any (v_cleared);
    end if;
    {seam.buried()}
end
$fn$;

-- bury: bury_jobs for one job. Internal.
create or replace function {schema}.bury(p_id bigint, p_status text, p_reason text) returns void
language plpgsql as $fn$
begin
    perform {schema}.bury_jobs(array[p_id], array[p_status], array[p_reason], null, null, null, null);
end
$fn$;

-- move_jobs: apply the state transition for the event that ended each job's run. Internal.
--
-- Only this function decides the state after an unsuccessful run. The sweep calls it, and so do workers and the parents
-- of dead workers, through settle. It implements TRANSITIONS in supervisor/core/model/transitions.py, and a test compares
-- the two. The seam before_settle has a faster form for one event.
--
-- Params   parallel arrays, with each job once. A shorter array is padded with nulls.
--          p_ids: the caller has locked the rows and has checked that it may change them.
--          p_events: any of RUN_ENDS except done. A queued job can only expire. p_errors: the error texts to store.
--          p_reasons: why the job is dead, or the name of its unavailable dependency. A prefix says that the run
--          diverged from its recorded steps (core/model/outcome.py), which its entry in the event history then records.
--          Another says that the handler itself has reported the dependency as unavailable.
--          p_delays_s: an explicit delay, or null. For a waiting workflow, it is the longest time until it is due.
--          p_bases_s, p_caps_s: the backoff. p_limit_s: for how many seconds a job of an unknown kind is requeued.
--          p_front: the new run_at of a released or interrupted job. null: it keeps its run_at, or moves up to its
--          lane's published low-water mark if that is later, because claims read from there.
-- Returns  each job with its new status.
-- Order    Anything that may cancel other jobs comes last, because those jobs may be in this call too.
-- Index    job_pkey.
create or replace function {schema}.move_jobs(
    p_ids bigint[], p_events text[], p_errors text[], p_reasons text[], p_delays_s float8[], p_bases_s float8[], p_caps_s float8[],
    p_limit_s float8, p_front timestamptz
) returns table (id bigint, status text)
language plpgsql {pinned_joins} as $fn$
#variable_conflict use_column
declare
    v_now           timestamptz := clock_timestamp();
    r               record;
    v_to_bury       bigint[];  -- dead or cancelled, with
    v_statuses      text[];
    v_reasons       text[];
    v_attempts      integer[];
    v_crashes       integer[];
    v_errors        text[];
    v_entries       jsonb[];
    v_failed        bigint[];  -- to be tried again, with
    v_failed_kinds  text[];
    v_failed_errors text[];
    {seam.move_variables()}
begin
    if not p_events <@ array[{run_ends}] then
        raise exception 'unknown event %', (select quote_nullable(min(e)) from unnest(p_events) e where e not in ({run_ends}))
            using errcode = '22023';
    end if;
    for r in
        with reported as materialized (
            select j.tid, j.id, j.queue, j.run_at, j.started_at, j.claims, j.attempts, j.max_attempts, j.crashes, j.max_crashes,
                   j.priority, j.unknown_since, j.cancel_at, j.kind, j.gated, j.fair_key,
                   m.event, m.delay_s, m.base_s, m.cap_s, o.overdue, w.diverged,
                   w.reason <> m.reason as is_reported,
                   w.reason,
                   coalesce({seam.deadline_error(j, m.event, m.error, o.overdue)}, left(m.error, 10000),
                            case when o.at_most_once and m.reason = 'result_lost'
                                 then 'its handler finished, but its worker died before the result was stored'
                                 when o.at_most_once and m.reason = 'lease_lost'
                                 then 'interrupted: it lost its lease, so its transaction was rolled back' end
                   ) as error,
                   j.attempts - (j.lease is not null)::integer as uncharged,
                   -- The worker died while running a job with max_crashes = 0. After a finished step, the event is
                   -- 'interrupted'. A job that also has one attempt is not repeated after any interruption. The reason
                   -- 'need' is that of a handler that had raised Unavailable before its worker died.
                   j.max_crashes = 0 and (m.event = 'suspect' and m.reason is distinct from 'killed'
                                          or m.event = 'interrupted' and m.reason = 'progress')
                   or o.at_most_once and (m.event = 'released' and m.reason = 'result_lost'
                                  or m.event in ('interrupted', 'suspect') and j.cancel_at is null
                                     and m.reason is distinct from 'need' and m.error ^@ {not_begun_prefix} is not true) as is_fatal_crash,
                   case when m.event = 'unavailable' then {seam.fails_alone(j.id, j.started_at, w.reason, w.reason <> m.reason)}
                        -- Its worker was recycled during this run and the previous two, and no step finished meanwhile.
                        when m.event = 'interrupted' and starts_with(m.error, {recycled_prefix})
                             and starts_with(j.errors -> -1 ->> 'error', {recycled_prefix})
                             and starts_with(j.errors -> -2 ->> 'error', {recycled_prefix})
                        then not {seam.made_progress(j.id, (j.errors -> -2 ->> 'at')::timestamptz)}
                        else false end as charged
              from unnest(p_ids, p_events, p_errors, p_reasons, p_delays_s, p_bases_s, p_caps_s)
                   as m (id, event, error, reason, delay_s, base_s, cap_s)
             cross join lateral (select x.ctid as tid, x.* from {schema}.job x where x.id = m.id offset 0) j
             cross join lateral (select m.event in ('failed', 'dead') and m.reason ^@ {diverged_prefix} as diverged,
                                        case when m.event in ('failed', 'dead') and m.reason ^@ {diverged_prefix}
                                             then substr(m.reason, length({diverged_prefix}) + 1)
                                             when m.reason ^@ {reported_prefix} then substr(m.reason, length({reported_prefix}) + 1)
                                             else m.reason end as reason) w
             cross join lateral (select {seam.is_overdue(j, m.event)} as overdue,
                                        j.max_attempts = 1 and j.max_crashes = 0 as at_most_once) o),
        counted as (
            select x.*, case when x.charged then 'failed' when x.is_fatal_crash and x.event = 'released' then 'crashed'
                             else x.event end as ends,  -- the event that counts
                   case when x.charged or x.event in ('failed', 'dead') then x.attempts
                        when x.event <> 'waiting' then x.uncharged
                        when {seam.wait_is_no_progress(x.id)} then x.uncharged
                        else 0 end as new_attempts,  -- reaching a wait is progress, so attempts are reset
                   case when x.event = 'waiting' then 0
                        when x.event = 'crashed' or x.is_fatal_crash then x.crashes + 1
                        else x.crashes end as new_crashes,
                   -- A released job did not run, so its kind may still be unknown. Any other event proves that a
                   -- handler exists.
                   case when x.event = 'unknown' then coalesce(x.unknown_since, v_now)
                        when x.event in ('released', 'held') then x.unknown_since end as new_unknown_since
              from reported x offset 0),
        decided as materialized (
            select x.*, x.ends = 'suspect' or x.event = 'failed' and x.reason is not distinct from 'memory' as stays_alone,
                   case when x.overdue then 'deadline'
                        when x.cancel_at is not null then 'operator'
                        when x.ends = 'expired' then 'expired'
                        when x.ends = 'dead' then coalesce(x.reason, 'cancel')
                        when x.ends = 'failed' and x.attempts >= x.max_attempts then 'attempts'
                        when x.ends = 'crashed' and x.new_crashes >= x.max_crashes or x.is_fatal_crash then 'crashes'
                        when x.ends = 'unknown' and v_now - x.new_unknown_since > make_interval(secs => p_limit_s)
                        then case when x.reason = 'no_key' then x.reason else 'unknown_kind' end end as bury_reason,
                   case when x.error is not null
                        then jsonb_build_object('at', v_now, 'event', x.ends, 'attempt', x.attempts, 'claims', x.claims,
                                                'began', x.started_at, 'error', {short_error})
                             || case when x.diverged then '{"diverged": true}' else '{}' end::jsonb end as entry
              from counted x),
        queued as (
            update {schema}.job j
               set lease = null,
                   started_at = null,
                   attempts = x.new_attempts,
                   crashes = x.new_crashes,
                   -- A suspect has its own lane, through a priority offset. It is cleared once its worker survives a
                   -- run, and stays a suspect if the run never started, or was killed for its memory.
                   priority = case when x.stays_alone then {schema}.own_priority(j.priority) + {suspects}
                                   when x.ends in ('failed', 'dead', 'snoozed', 'waiting', 'unavailable') then {schema}.own_priority(j.priority)
                                   else j.priority end,
                   suspect = x.stays_alone
                             or j.priority > {suspects} / 2 and x.ends not in ('failed', 'dead', 'snoozed', 'waiting', 'unavailable'),
                   unknown_since = x.new_unknown_since,
                   headers = {core.headers_after(j, x)},
                   -- The start deadline applies only to the first start. A job that was claimed too late had none,
                   -- even if its machine was lost before it could say so.
                   start_by = case when x.ends in ('released', 'unknown', 'held')
                                     or x.ends in ('crashed', 'suspect') and x.started_at > j.start_by then j.start_by end,
                   run_at = case
                       when x.ends in ('released', 'interrupted') or x.ends = 'suspect' and x.delay_s is null
                       then coalesce(p_front, (
                           select l.mark_at + interval '1 microsecond' from {schema}.lane l
                            where l.queue = x.queue and l.priority = x.priority and (l.mark_at, l.mark_id) > (x.run_at, x.id)
                           ), j.run_at)
                       when x.ends in ('unavailable', 'held') then {parked_at}
                       when x.ends = 'waiting' then greatest(v_now, least({seam.wait_ends_at(x.id)}, v_now + make_interval(secs => x.delay_s)))
                       -- The delay is clamped between zero and ten years, so any value can be stored, even NaN.
                       when x.delay_s is not null and not x.charged then v_now + make_interval(secs => least(greatest(x.delay_s, 0), 3650 * 86400))
                       -- Here a delay is the Retry-After of a dependency that works for other jobs.
                       when x.ends = 'failed' then v_now + greatest({schema}.backoff(x.attempts, x.base_s, x.cap_s), make_interval(secs => x.delay_s))
                       when x.ends = 'crashed' then v_now + {schema}.backoff(x.new_crashes, x.base_s, x.cap_s)
                       -- Unknown kind: leave the job for a worker that has its handler. Growing delays keep many such
                       -- jobs cheap.
                       else v_now + make_interval(secs => least(300, greatest(1, extract(epoch from v_now - x.new_unknown_since))) * {jitter}) end,
                   last_error = coalesce(x.error, j.last_error),
                   errors = case when x.error is null then j.errors else {schema}.append_event(j.errors, x.entry) end
              from decided x
             where j.ctid = x.tid and x.bury_reason is null
            returning j.id, j.run_at, j.start_by, x.kind, x.gated, x.fair_key, x.started_at, x.ends, x.bury_reason, x.reason, x.is_reported, x.delay_s, x.error,
                      j.attempts, j.crashes, null::jsonb as entry, x.run_at as was_due)
        select * from queued
        union all
        select x.id, null, null, x.kind, x.gated, x.fair_key, x.started_at, x.ends, x.bury_reason, x.reason, x.is_reported, x.delay_s, x.error,
               x.new_attempts, x.new_crashes, x.entry, x.run_at
          from decided x where x.bury_reason is not null
    loop
        id := r.id;
        {seam.run_ended(r)}
        if r.bury_reason is not null then
            if r.bury_reason = 'rejected' then  -- a bad deploy is no reason to reject an order
                r.bury_reason := case when {seam.has_diverged_child(r.id)} then 'jobs' else r.bury_reason end;
            end if;
            status := case when r.bury_reason in ('operator', 'expired', 'rejected') then 'cancelled' else 'dead' end;
            v_to_bury := v_to_bury || id;
            v_statuses := v_statuses || status;
            v_reasons := v_reasons || r.bury_reason;
            v_attempts := v_attempts || r.attempts;
            v_crashes := v_crashes || r.crashes;
            v_errors := v_errors || r.error;
            v_entries := array_append(v_entries, r.entry);
            return next;
            continue;
        end if;
        if r.ends in ('failed', 'crashed', 'unavailable') and r.error is not null then
            v_failed := v_failed || id;
            v_failed_kinds := v_failed_kinds || r.kind;
            v_failed_errors := v_failed_errors || r.error;
        end if;
        {seam.requeued(r, v_now)}
        status := 'queued';
        return next;
    end loop;
    {seam.runs_ended()}
    if v_failed is not null then
        perform {schema}.note_failures(v_failed, v_failed_kinds, v_failed_errors, false);
    end if;
    if v_to_bury is not null then
        perform {schema}.bury_jobs(v_to_bury, v_statuses, v_reasons, v_attempts, v_crashes, v_errors, v_entries);
    end if;
    {seam.moved()}
end
$fn$;

-- move: move_jobs for one job. Internal.
--
-- Returns  the new status.
create or replace function {schema}.move(p_job {schema}.job, p_event text, p_error text, p_reason text, p_delay_s float8,
                                         p_base_s float8, p_cap_s float8, p_limit_s float8, p_front timestamptz) returns text
language plpgsql as $fn$
begin
    return (select m.status from {schema}.move_jobs(array[p_job.id], array[p_event], array[p_error], array[p_reason], array[p_delay_s],
                                                    array[p_base_s], array[p_cap_s], p_limit_s, p_front) m);
end
$fn$;

-- settle: record unsuccessful runs, release jobs that never started, and recover the jobs of a dead worker.
--
-- Moves    running -> queued, dead, cancelled or done, depending on each event (see move_jobs). The event 'done'
--          acknowledges a run whose handler had returned before its worker died. Its reason says whether the
--          handler's value was discarded (see finish_with_results).
-- Params   parallel arrays, as in move_jobs. p_claims: the fencing tokens. p_keep: as in work.
-- Returns  one row per changed job: id, new status, and seconds until it is due (null unless it is queued for a known
--          time). If an id is missing, the job's lease was lost and nothing was written for it.
-- Locks    the rows that are leased to the session, in the order of ids. The lock is `for update`, because some rows
--          are deleted (core/db/README.md explains why).
-- Index    job_pkey.
create or replace function {schema}.settle(
    p_session bigint, p_ids bigint[], p_claims bigint[], p_events text[], p_errors text[], p_reasons text[],
    p_delays_s float8[], p_bases_s float8[], p_caps_s float8[], p_keep integer, p_limit_s float8
) returns table (id bigint, status text, due_in_s float8)
language plpgsql {pinned_joins} as $fn$
#variable_conflict use_column
declare
    v_done       bigint[];
    v_done_at    timestamptz;
    v_gated      bigint[];
    v_started    timestamptz[];
    v_admitted   bigint[];
    v_outcomes   record;
    v_queued     bigint[];
    r            record;
    v_queues     text[];  -- of the jobs that are due again, with
    v_priorities smallint[];
    v_run_ats    timestamptz[];
begin
    if current_setting('transaction_isolation') <> 'read committed' then
        raise exception 'settle needs READ COMMITTED, not %', current_setting('transaction_isolation') using errcode = 'QS002';
    end if;
    {seam.before_settle()}
    select array_agg(m.id) filter (where m.done) as done, array_agg(m.id) filter (where not m.done) as ids,
           array_agg(m.id) filter (where m.done and m.reason = {discarded}) as discarded,
           array_agg(m.event) filter (where not m.done) as events, array_agg(m.error) filter (where not m.done) as errors,
           array_agg(m.reason) filter (where not m.done) as reasons, array_agg(m.delay_s) filter (where not m.done) as delays_s,
           array_agg(m.base_s) filter (where not m.done) as bases_s, array_agg(m.cap_s) filter (where not m.done) as caps_s
      into v_outcomes
      from (select distinct on (m.id, m.claims) m.*, m.event = 'done' as done
              from unnest(p_ids, p_claims, p_events, p_errors, p_reasons, p_delays_s, p_bases_s, p_caps_s) with ordinality
                   as m (id, claims, event, error, reason, delay_s, base_s, cap_s, ord)
             order by m.id, m.claims, m.ord) m
     cross join lateral (select from {schema}.job j where j.id = m.id and j.lease = p_session and j.claims = m.claims for update) locked;
    v_done := v_outcomes.done;
    if v_done is not null then
        v_done_at := clock_timestamp();
        with deleted as (delete from {schema}.job j where j.id = any (v_done) returning {job_as_history}, j.gated, j.started_at),
        archived as (
            insert into {schema}.history (finished_at, started_at, result_until, {history_columns})
            select v_done_at, g.started_at, case when g.id = any (v_outcomes.discarded) then v_done_at end,
                   {g.history_columns} from deleted g where p_keep > 0)
        select array_agg(g.id) filter (where g.gated), array_agg(g.started_at) filter (where g.gated)
          into v_gated, v_started from deleted g;
        {seam.done(v_done, v_gated, v_started, clock_timestamp(), false, v_admitted)}
        return query select unnest(v_done), 'done', null::float8;
    end if;
    if v_outcomes.ids is null then
        return;
    end if;
    for id, status in
        select m.id, m.status
          from {schema}.move_jobs(v_outcomes.ids, v_outcomes.events, v_outcomes.errors, v_outcomes.reasons, v_outcomes.delays_s, v_outcomes.bases_s,
                                  v_outcomes.caps_s, p_limit_s, null) m
    loop
        if status = 'queued' then
            v_queued := v_queued || id;
        else
            return next;
        end if;
    end loop;
    if v_queued is null then
        return;
    end if;
    status := 'queued';
    for r in
        select q.id, j.queue, j.priority, j.run_at,
               case when j.gated then (select g.due_at from {schema}.gated g where g.job_id = q.id and g.gate is not null) end as due_at
          from unnest(v_queued) as q (id)
          left join lateral (select x.queue, x.priority, x.run_at, x.gated from {schema}.job x where x.id = q.id offset 0) j on true
    loop
        id := r.id;
        due_in_s := extract(epoch from nullif(coalesce(r.due_at, r.run_at), {parked_at}) - clock_timestamp());
        if due_in_s <= 0 then
            v_queues := v_queues || r.queue;
            v_priorities := v_priorities || r.priority;
            v_run_ats := v_run_ats || r.run_at;
        end if;
        return next;
    end loop;
    if v_queues is not null then
        -- Released jobs may be behind other workers' low-water marks. The wake-up tells them how far to rewind.
        perform {schema}.wake(b.queue, array_agg(distinct b.priority), min(b.at))
           from unnest(v_queues, v_priorities, v_run_ats) as b (queue, priority, at)
          group by b.queue;
    end if;
end
$fn$;
