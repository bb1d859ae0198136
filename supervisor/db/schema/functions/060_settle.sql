-- noted: add an entry to the record of what happened to a job. The last ten entries are kept. Internal.
--
-- If several entries in a row say that the kind is unknown, or that a need is away, only the last of these is kept.
-- Otherwise they would push out the reasons of earlier failures.
-- Params   p_entry: an object with "at", "event" and further fields. Events are those of move that had an error (with
--          "attempt", "claims", "error"), and commands of operators: retried, cancelled (for a running job: it was
--          asked to stop), rescheduled (with "was", "to"). Commands have "by", the database role.
create or replace function {schema}.noted(p_errors jsonb, p_entry jsonb) returns jsonb
language sql immutable as $fn$
    select case when jsonb_typeof(p_errors) <> 'array' then '[]'
                when p_entry ->> 'event' in ('unknown', 'unavailable') and p_errors -> -1 ->> 'event' = p_entry ->> 'event' then p_errors - -1
                when jsonb_array_length(p_errors) >= 10 then p_errors - 0
                else p_errors end || p_entry
$fn$;

-- bury: take a job out of the queue for good, unless an operator retries it. Internal.
--
-- Params   p_status: dead or cancelled. p_reason: attempts, crashes, payload, cancel, unknown_kind, no_key, operator,
--          parent, expired.
--          The caller has locked the row.
-- Gates    Its keys are freed, and jobs that wait for it are checked (046_gate.sql).
create or replace function {schema}.bury(p_id bigint, p_status text, p_reason text) returns void
language plpgsql as $fn$
declare
    g       {schema}.job;
    v_since timestamptz;
begin
    delete from {schema}.job j where j.id = p_id returning j.* into g;
    if not found then
        return;
    end if;
    g.priority := {schema}.own_priority(g.priority);
    if g.gated then
        g.run_at := coalesce((select x.due_at from {schema}.gated x where x.job_id = g.id and x.gate is not null), g.run_at);
    end if;
    if g.run_at = {schema}.parked_at() then  -- it may have waited for a need (049_needs.sql)
        delete from {schema}.need_job w where w.job_id = g.id returning w.since into v_since;
        g.run_at := coalesce(v_since, g.run_at);
    end if;
    insert into {schema}.dead_letter (status, reason, finished_at, {job_record})
    values (p_status, p_reason, clock_timestamp(), {g.job_record});
    if p_status = 'dead' then
        perform {schema}.note_failure(p_id, g.kind, coalesce(g.last_error, p_reason), true);
    elsif g.last_error is not null then
        delete from {schema}.failed_job f where f.job_id = p_id;
    end if;
    if g.gated then
        perform {schema}.buried(p_id, p_status);
    end if;
    if g.gated and p_status = 'cancelled' then
        perform {schema}.cancel_gathered(p_id);
    end if;
    if exists (select from {schema}.job_after l where l.parent = p_id) then
        perform {schema}.parents_ended(array[p_id]);
    end if;
    if exists (select from {schema}.awaited a where a.until > clock_timestamp()) then
        perform {schema}.tell_awaited(array[p_id]);
    end if;
end
$fn$;

-- move: end one run of a job, as the event says. Internal.
--
-- Only this function decides the new state after a run that did not succeed. Workers and the parents of dead workers
-- call it by settle, and the sweep calls it too. It follows the table TRANSITIONS in supervisor/model/transitions.py;
-- a test compares the two. hold_jobs (049_needs.sql) is a faster form of one event.
--
-- Params   p_job: the row. The caller has locked it and has checked that it may change it.
--          p_event: one of RUN_ENDS there, but not done. A queued job can only expire.
--          p_error: a text that is stored with the job. p_reason: why it is dead, or the name of the need that it lacks.
--          p_delay_s: a given delay, or null. A job that waits is due after it at the latest.
--          p_base_s, p_cap_s: the backoff. p_limit_s: for how many seconds a job of an unknown kind is put back.
--          p_front: the new place of a job that goes back without a charge. null: it keeps its place, or goes to the
--          published mark of its lane if that is later, since claims read from there.
-- Returns  the new status.
create or replace function {schema}.move(p_job {schema}.job, p_event text, p_error text, p_reason text, p_delay_s float8,
                                         p_base_s float8, p_cap_s float8, p_limit_s float8, p_front timestamptz) returns text
language plpgsql as $fn$
declare
    v_now      timestamptz := clock_timestamp();
    -- The job allows no crash, and its worker died while it ran. After a finished step, the event is 'interrupted'.
    v_last     boolean := p_job.max_crashes = 0 and (p_event = 'suspect' or p_event = 'interrupted' and p_reason = 'progress');
    v_attempts integer := case when p_event = 'waiting' then 0  -- it got that far, so failures are counted anew
                               when p_event in ('failed', 'dead') then p_job.attempts
                               else p_job.attempts - (p_job.lease is not null)::integer end;
    v_crashes  integer := case when p_event = 'waiting' then 0
                               when p_event = 'crashed' or v_last then p_job.crashes + 1
                               else p_job.crashes end;
    -- A released job did not run, so this says nothing about its kind. After any other event a handler has run it.
    v_since    timestamptz := case when p_event = 'unknown' then coalesce(p_job.unknown_since, v_now)
                                   when p_event in ('released', 'held') then p_job.unknown_since end;
    v_dead     text;
    v_run_at   timestamptz;
begin
    if p_event not in ({run_ends}) then
        raise exception 'unknown event %', quote_literal(p_event) using errcode = '22023';
    end if;
    -- A wait beside a step that pauses between its tries is no progress: each attempt would get that far, for ever.
    if p_event = 'waiting' then
        if exists (select from {schema}.step s
                    where s.job_id = p_job.id and s.state = 'begun' and s.failures > 0 and s.until is not null
                      and s.origin is not null and s.seen is null) then
            v_attempts := p_job.attempts - (p_job.lease is not null)::integer;
        end if;
    end if;
    if p_event = 'unavailable' and {schema}.lacks_alone(p_job, p_reason) then
        p_event := 'failed';
        v_attempts := p_job.attempts;
        p_delay_s := null;
    end if;
    if p_event = 'expired' then
        p_error := format('expired: it had to start by %s UTC', to_char(p_job.start_by at time zone 'UTC', 'YYYY-MM-DD HH24:MI:SS'));
    end if;
    if p_job.cancel_at is not null then
        v_dead := 'operator';
    elsif p_event = 'expired' then
        v_dead := 'expired';
    elsif p_event = 'dead' then
        v_dead := coalesce(p_reason, 'cancel');
    elsif p_event = 'failed' and p_job.attempts >= p_job.max_attempts then
        v_dead := 'attempts';
    elsif p_event = 'crashed' and v_crashes >= p_job.max_crashes or v_last then
        v_dead := 'crashes';
    elsif p_event = 'unknown' and v_now - v_since > make_interval(secs => p_limit_s) then
        v_dead := case when p_reason = 'no_key' then p_reason else 'unknown_kind' end;
    end if;
    v_run_at := case
        when p_event in ('released', 'interrupted', 'suspect') then coalesce(p_front, (
            select l.mark_at + interval '1 microsecond' from {schema}.lane l
             where l.queue = p_job.queue and l.priority = p_job.priority and (l.mark_at, l.mark_id) > (p_job.run_at, p_job.id)
            ), p_job.run_at)
        when p_event in ('unavailable', 'held') then {schema}.parked_at()
        when p_event = 'waiting' then greatest(v_now, least({schema}.waits_until(p_job.id), v_now + make_interval(secs => p_delay_s)))
        -- The time is never in the past, and at most ten years ahead. So a delay of any size can be stored, also NaN.
        when p_delay_s is not null then v_now + make_interval(secs => least(greatest(p_delay_s, 0), 315360000))
        when p_event = 'failed' then v_now + {schema}.backoff(p_job.attempts, p_base_s, p_cap_s)
        when p_event = 'crashed' then v_now + {schema}.backoff(v_crashes, p_base_s, p_cap_s)
        -- Workers that know the kind can take it later. The pauses grow, so that many such jobs cost little.
        else v_now + make_interval(secs => least(300, greatest(1, extract(epoch from v_now - v_since))) * {jitter})
    end;
    update {schema}.job j
       set lease = null,
           started_at = null,
           attempts = v_attempts,
           crashes = v_crashes,
           -- A suspect waits in a lane of its own. If its worker survives the run, the job is no longer a suspect. If
           -- the run never started, nothing changes.
           priority = case when p_event = 'suspect' then {schema}.own_priority(p_job.priority) + {suspects}
                           when p_event in ('failed', 'dead', 'snoozed', 'waiting', 'unavailable') then {schema}.own_priority(p_job.priority)
                           else p_job.priority end,
           suspect = p_event = 'suspect'
                     or p_job.priority > {suspects} / 2 and p_event not in ('failed', 'dead', 'snoozed', 'waiting', 'unavailable'),
           unknown_since = v_since,
           -- Only the first start has to be in time.
           start_by = case when p_event in ('released', 'unknown', 'held') then p_job.start_by end,
           run_at = case when v_dead is null then v_run_at else p_job.run_at end,
           last_error = case when p_error is null then p_job.last_error else left(p_error, 10000) end,
           errors = case when p_error is null then p_job.errors
                         else {schema}.noted(p_job.errors, jsonb_build_object(
                                  'at', v_now, 'event', p_event, 'attempt', p_job.attempts, 'claims', p_job.claims,
                                  'error', left(p_error, 2000)))
                    end
     where j.id = p_job.id;
    if p_job.gated then
        perform {schema}.run_started(p_job.id, p_job.started_at);
    end if;
    if v_dead is null then
        if p_job.fair_key is not null and v_run_at > v_now then
            perform {schema}.take_turns(array[p_job.id]);
        end if;
        if p_event in ('failed', 'crashed') and p_error is not null then
            perform {schema}.note_failure(p_job.id, p_job.kind, p_error, false);
        end if;
        if p_job.gated then
            perform {schema}.go_back(p_job.id, v_run_at, p_event not in ('released', 'interrupted', 'suspect'));
        end if;
        if p_event = 'waiting' then
            perform {schema}.drop_given_up(array[p_job.id]);
        end if;
        if p_event in ('unavailable', 'held') then
            perform {schema}.wait_for_need(p_job, p_reason, p_event = 'unavailable', p_delay_s);
        end if;
        if p_job.start_by is not null and p_event in ('released', 'unknown', 'held') then
            insert into {schema}.gate_note (at, gate, key)
            values (greatest(clock_timestamp(), p_job.start_by) + interval '1 second', {start_gate}, p_job.id);
        end if;
        return 'queued';
    end if;
    perform {schema}.bury(p_job.id, case when v_dead in ('operator', 'expired') then 'cancelled' else 'dead' end, v_dead);
    return case when v_dead in ('operator', 'expired') then 'cancelled' else 'dead' end;
end
$fn$;

-- settle: end runs that did not succeed, release jobs that never started, and recover the jobs of a dead worker.
--
-- Moves    running -> queued, dead, cancelled or done, by the event at each position (see move). The event 'done'
--          acknowledges a run that had returned when its worker died.
-- Params   arrays of one length: ids, claims (tokens), events, errors, reasons, delays_s, bases_s, caps_s. p_keep: as
--          in work. p_limit_s: the limit for unknown kinds.
-- Returns  one row per changed job: id, new status, seconds until it is due (null unless it is queued and that is
--          known). If an id is
--          missing, the job's lease was lost, and nothing was written for it.
-- Locks    the rows that are leased to the session, in the order of ids. The lock is `for update`, because some rows
--          are deleted (046_gate.sql explains it).
-- Index    job_pkey.
create or replace function {schema}.settle(
    p_session bigint, p_ids bigint[], p_claims bigint[], p_events text[], p_errors text[], p_reasons text[],
    p_delays_s float8[], p_bases_s float8[], p_caps_s float8[], p_keep integer, p_limit_s float8
) returns table (id bigint, status text, due_in_s float8)
language plpgsql {pinned_joins} as $fn$
#variable_conflict use_column
declare
    r      record;
    v_job  {schema}.job;
    v_lane smallint;
    v_place timestamptz;
    v_back jsonb := '[]';
    v_held bigint[] := '{}';
begin
    if current_setting('transaction_isolation') <> 'read committed' then
        raise exception 'settle needs READ COMMITTED, not %', current_setting('transaction_isolation') using errcode = 'QS002';
    end if;
    if 'held' = any (p_events) then
        v_held := array(select {schema}.hold_jobs(p_session, p_ids, p_claims, p_events, p_reasons));
        return query select unnest(v_held), 'queued', null::float8;
    end if;
    for r in
        select * from unnest(p_ids, p_claims, p_events, p_errors, p_reasons, p_delays_s, p_bases_s, p_caps_s)
                   as m (id, claims, event, error, reason, delay_s, base_s, cap_s)
         where m.id <> all (v_held)
         order by m.id
    loop
        select j.* into v_job from {schema}.job j
         where j.id = r.id and j.lease = p_session and j.claims = r.claims
           for update;
        continue when not found;
        id := r.id;
        due_in_s := null;
        if r.event = 'done' then
            with gone as (delete from {schema}.job j where j.id = r.id returning {job_as_history}, j.started_at)
            insert into {schema}.history (finished_at, started_at, {history_columns})
            select clock_timestamp(), g.started_at, {g.history_columns}
              from gone g where p_keep > 0;
            if v_job.gated then
                perform {schema}.run_ended(array[r.id], array[v_job.started_at], false);
            end if;
            if exists (select from {schema}.job_after l where l.parent = r.id) then
                perform {schema}.parents_ended(array[r.id]);
            end if;
            if exists (select from {schema}.awaited a where a.until > clock_timestamp()) then
                perform {schema}.tell_awaited(array[r.id]);
            end if;
            status := 'done';
        else
            status := {schema}.move(v_job, r.event, r.error, r.reason, r.delay_s, r.base_s, r.cap_s, p_limit_s, null);
            if status = 'queued' then
                select extract(epoch from nullif(coalesce(
                           (select g.due_at from {schema}.gated g where v_job.gated and g.job_id = r.id and g.gate is not null),
                           j.run_at), {schema}.parked_at()) - clock_timestamp()), j.priority, j.run_at
                  into due_in_s, v_lane, v_place
                  from {schema}.job j where j.id = r.id;
                if due_in_s <= 0 then
                    v_back := v_back || jsonb_build_object('queue', v_job.queue, 'priority', v_lane, 'at', v_place);
                end if;
            end if;
        end if;
        return next;
    end loop;
    -- Released jobs may stand before the marks of other workers. The wake-up says how far these have to go back.
    perform {schema}.wake(b.queue, array_agg(distinct b.priority), min(b.at))
       from jsonb_to_recordset(v_back) as b (queue text, priority smallint, at timestamptz)
      group by b.queue;
end
$fn$;
