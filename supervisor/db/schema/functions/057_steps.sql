-- Steps: what a durable job has done so far, and how it waits without a worker.
--
--   a run finishes a step --note_steps--> done: a later run gets the stored value
--   a run has to wait     --wait_step---> waiting --settle, event 'waiting'--> queued, due when the wait ends
--   a signal, the end of a gathered job --note--> pass_steps --> due now
--
-- What must hold   Every write of a run checks the session and the token, as an acknowledgement does.
--                  While a job waits that could go on, there is a note: a signal and the end of a gathered job leave
--                  one, and so does the job itself when it begins to wait. Whichever commits last is checked after both.
--                  A job with steps has a row in gated, so that its end finds them (steps_ended). Other jobs pay nothing.
-- Rights           those of the caller, unless a function says otherwise.

-- held_runs: lock the rows of running jobs, and mark them as jobs that have steps. Internal.
--
-- Params   arrays of one length, with one run per position; each run occurs once. p_progress: a step has ended, so
--          attempts and crashes are counted anew: this run is the first attempt.
-- Returns  the positions in the arrays of the runs that the session still holds; null if there is none, or if the
--          session is closed.
-- Locks    the rows, in the order of ids.
create or replace function {schema}.held_runs(p_session bigint, p_ids bigint[], p_claims bigint[], p_progress boolean[])
returns integer[]
language plpgsql
set plan_cache_mode = force_generic_plan
set enable_seqscan = off
set enable_bitmapscan = off
set enable_hashjoin = off
set enable_mergejoin = off
set jit = off
as $fn$
declare
    v_held    integer[];
    v_new     integer[];  -- jobs without steps until now
    v_changed integer[];
begin
    if not exists (select from {schema}.session s where s.id = p_session and s.closed_at is null) then
        return null;
    end if;
    select array_agg(h.place), array_agg(h.place) filter (where h.gated is not true),
           array_agg(h.place) filter (where h.gated is not true or h.progress and (h.attempts > 1 or h.crashes > 0))
      into v_held, v_new, v_changed
      from (select r.place::integer as place, r.progress, j.gated, j.attempts, j.crashes
              from unnest(p_ids, p_claims, p_progress) with ordinality as r (id, claims, progress, place)
              join {schema}.job j on j.id = r.id and j.lease = p_session and j.claims = r.claims
             order by r.id
               for no key update of j) h;
    if v_changed is not null then
        update {schema}.job j
           set gated = true,
               attempts = case when p_progress[c.place] then least(j.attempts, 1) else j.attempts end,
               crashes = case when p_progress[c.place] then 0 else j.crashes end
          from unnest(v_changed) as c (place)
         where j.id = p_ids[c.place];
    end if;
    if v_new is not null then
        insert into {schema}.gated (job_id, gate, due_at)
        select j.id, null, greatest(j.run_at, 'epoch')
          from unnest(v_new) as n (place) join {schema}.job j on j.id = p_ids[n.place];
    end if;
    return v_held;
end
$fn$;

-- note_steps: store steps that running jobs have begun or ended.
--
-- Params   p_session. Arrays of one length: ids, claims (the runs), names, numbers, places, kinds, states (begun, done,
--          failed), vals (JSON texts), failures, errors, ran_s (how long the step ran).
-- Returns  the positions in the arrays that were stored. If one is missing, the run has lost its job, and must stop.
--          Storing a step again changes nothing, so a caller that lost the answer may repeat the call.
-- Locks    the rows of the jobs, in the order of ids.
-- Index    job_pkey, step_pkey.
create or replace function {schema}.note_steps(
    p_session bigint, p_ids bigint[], p_claims bigint[], p_names text[], p_numbers integer[], p_places integer[],
    p_kinds text[], p_states text[], p_vals text[], p_failures integer[], p_errors text[], p_ran_s float8[]
) returns setof integer
language plpgsql
set plan_cache_mode = force_generic_plan
set enable_seqscan = off
set enable_bitmapscan = off
set enable_hashjoin = off
set enable_mergejoin = off
set jit = off
as $fn$
declare
    v_now      timestamptz := clock_timestamp();
    v_ids      bigint[];
    v_claims   bigint[];
    v_progress boolean[];
    v_held     integer[];
    v_kept     integer[];
begin
    select array_agg(r.id), array_agg(r.claims), array_agg(r.progress) into v_ids, v_claims, v_progress
      from (select n.id, n.claims, bool_or(n.state = 'done') as progress
              from unnest(p_ids, p_claims, p_states) as n (id, claims, state)
             group by n.id, n.claims) r;
    v_held := {schema}.held_runs(p_session, v_ids, v_claims, v_progress);
    if cardinality(v_held) = cardinality(v_ids) then
        v_kept := array(select generate_subscripts(p_ids, 1));
    else
        select array_agg(n.place::integer) into v_kept
          from unnest(v_held) as h (place)
          join unnest(p_ids, p_claims) with ordinality as n (id, claims, place)
            on n.id = v_ids[h.place] and n.claims = v_claims[h.place];
    end if;
    if v_kept is null then
        return;
    end if;
    insert into {schema}.step as s (job_id, name, number, place, kind, state, value, failures, last_error, began_at, ended_at)
    select p_ids[i], p_names[i], p_numbers[i], p_places[i], p_kinds[i], p_states[i], p_vals[i]::json, p_failures[i], p_errors[i],
           v_now - make_interval(secs => p_ran_s[i]), case when p_states[i] <> 'begun' then v_now end
      from unnest(v_kept) as i
        on conflict (job_id, name, number) do update
       set kind = excluded.kind, state = excluded.state, value = excluded.value, failures = excluded.failures,
           last_error = coalesce(excluded.last_error, s.last_error), ended_at = excluded.ended_at,
           until = null, signal = null,
           -- A retry checks all gathered jobs again. A done step keeps only some of them, for display.
           jobs = case when excluded.state = 'failed' then s.jobs else s.jobs[1:11] end;
    return query select unnest(v_kept);
end
$fn$;

-- steps_of: the steps that a job has begun, in their order. A run reads them before its first one.
create or replace function {schema}.steps_of(p_id bigint)
returns table (name text, number integer, place integer, kind text, state text, value text, failures integer)
language sql stable as $fn$
    select s.name, s.number, s.place, s.kind, s.state, s.value::text, s.failures
      from {schema}.step s where s.job_id = p_id order by s.place, s.name, s.number
$fn$;

-- wait_step: let a running job wait in a step, or tell it that the wait is over.
--
-- Params   p_session, p_id, p_claims: the run. p_name, p_number, p_place, p_kind (sleep, signal, jobs): the step.
--          p_until or p_for_s: when the wait ends at the latest; both null: never. They count at the first call only.
--          p_jobs: the jobs that this one has started, in the same transaction; null in later calls.
-- Returns  state: done (value is that of the signal), failed (the time has passed without the signal), waiting, or null
--          if the run has lost its job. jobs: those of the step.
-- Signals  The first signal of a name counts, also if it was sent before the wait.
create or replace function {schema}.wait_step(
    p_session bigint, p_id bigint, p_claims bigint, p_name text, p_number integer, p_place integer, p_kind text,
    p_until timestamptz, p_for_s float8, p_signal text, p_jobs bigint[], out state text, out value text, out jobs bigint[]
)
language plpgsql
set plan_cache_mode = force_generic_plan
set enable_seqscan = off
set enable_bitmapscan = off
set enable_hashjoin = off
set enable_mergejoin = off
set jit = off
as $fn$
declare
    v_now    timestamptz := clock_timestamp();
    v_step   {schema}.step;
    v_signal json;
begin
    if {schema}.held_runs(p_session, array[p_id], array[p_claims], array[false]) is null then
        return;
    end if;
    insert into {schema}.step as s (job_id, name, number, place, kind, state, until, signal, jobs)
    values (p_id, p_name, p_number, p_place, p_kind, 'waiting',
            least(coalesce(p_until, v_now + make_interval(secs => p_for_s)), {schema}.parked_at()), p_signal, p_jobs)
        on conflict (job_id, name, number) do update set state = case when s.state in ('done', 'failed') then s.state else 'waiting' end
    returning s.* into v_step;
    if p_jobs is not null then
        if v_step.jobs is distinct from p_jobs then
            raise exception 'step % of job % has begun in a transaction that was still ending', quote_literal(p_name), p_id
                using errcode = '40001';  -- undoes the jobs that were added again; the caller tries once more
        end if;
        -- Two of them may be the same job, because of its unique_key.
        insert into {schema}.job_after (parent, child, failed) select distinct j.id, p_id, 'gather' from unnest(p_jobs) as j (id);
    end if;
    state := v_step.state;
    value := v_step.value::text;
    jobs := v_step.jobs;
    if state <> 'waiting' then
        return;
    end if;
    if v_step.signal is not null then
        select g.value into v_signal from {schema}.signal g where g.name = v_step.signal and g.expires_at > v_now;
        if found then
            state := 'done';
        end if;
    elsif v_step.jobs is not null and not {schema}.any_left(v_step.jobs) then
        state := 'done';
    end if;
    if state = 'waiting' and v_step.until <= v_now then
        state := case when v_step.kind = 'sleep' then 'done' else 'failed' end;
    end if;
    value := v_signal::text;
    if state = 'waiting' or v_step.jobs is not null then
        return;  -- the worker reads what the jobs returned, and stores that
    end if;
    perform {schema}.held_runs(p_session, array[p_id], array[p_claims], array[true]);
    update {schema}.step s
       set state = wait_step.state, value = v_signal, ended_at = v_now
     where s.job_id = p_id and s.name = p_name and s.number = p_number;
end
$fn$;

-- any_left: whether any of these jobs is still queued or running. Internal. Jobs that were added last usually end last.
create or replace function {schema}.any_left(p_ids bigint[]) returns boolean
language plpgsql stable
set plan_cache_mode = force_generic_plan
set enable_seqscan = off
set enable_bitmapscan = off
set jit = off
as $fn$
begin
    for i in reverse cardinality(p_ids) .. 1 loop
        if exists (select from {schema}.job j where j.id = p_ids[i]) then
            return true;
        end if;
    end loop;
    return false;
end
$fn$;

-- waits_until: when a job that waits in its steps is due; null if it does not wait. Internal; called by move.
--
-- Notes    If it waits for a signal or for jobs, this leaves a note: one of these may have come before the job was
--          ready to go on.
create or replace function {schema}.waits_until(p_id bigint) returns timestamptz
language plpgsql
set plan_cache_mode = force_generic_plan
set enable_seqscan = off
set enable_bitmapscan = off
set jit = off
as $fn$
declare
    v_until  timestamptz;
    v_noted  boolean;
begin
    select min(coalesce(s.until, {schema}.parked_at())), bool_or(s.kind <> 'sleep') into v_until, v_noted
      from {schema}.step s where s.job_id = p_id and s.state = 'waiting';
    if v_noted then
        insert into {schema}.gate_note (gate, key) values ({step_gate}, 'j:' || p_id);
        perform {schema}.tell_gates(clock_timestamp());
    end if;
    return v_until;
end
$fn$;

-- pass_steps: resume the jobs whose signal has come, or whose gathered jobs have all ended. Internal; called by
-- pass_notes.
--
-- Params   p_keys: of notes: 's:' and a signal's name, or 'j:' and the id of the job that waits.
-- Returns  the ids of the jobs that are due now. The caller sends the wake-ups.
-- Running  A job that has not left its worker yet is passed over: it leaves a note when it does.
create or replace function {schema}.pass_steps(p_keys text[]) returns bigint[]
language plpgsql
set plan_cache_mode = force_generic_plan
set enable_seqscan = off
set enable_bitmapscan = off
set enable_hashjoin = off
set enable_mergejoin = off
set jit = off
as $fn$
declare
    v_now timestamptz := clock_timestamp();
    v_ids bigint[] := '{}';
    v_key text;
    v_most constant integer := 1000;
    r     record;
begin
    foreach v_key in array p_keys loop
        for r in
            select s.job_id, row_number() over () as turn from {schema}.step s
             where left(v_key, 2) = 's:' and s.signal = substr(v_key, 3) and s.state = 'waiting'
               and exists (select from {schema}.job j where j.id = s.job_id and j.lease is null)
             union all
            select substr(v_key, 3)::bigint, 1 where left(v_key, 2) = 'j:'
             limit v_most
        loop
            if r.turn = v_most then
                insert into {schema}.gate_note (gate, key) values ({step_gate}, v_key);
            end if;
            continue when not {schema}.hold_row(r.job_id, {step_gate}, 'j:' || r.job_id)
                       or not exists (select from {schema}.job j where j.id = r.job_id and j.lease is null);
            update {schema}.step s set state = 'woken'
             where s.job_id = r.job_id and s.state = 'waiting'
               and (s.signal is not null and exists (select from {schema}.signal g where g.name = s.signal and g.expires_at > v_now)
                    or s.jobs is not null and not {schema}.any_left(s.jobs));
            continue when not found;
            if {schema}.set_due(r.job_id, v_now) is null then
                update {schema}.job j set run_at = v_now where j.id = r.job_id;
                perform {schema}.take_turns(array[j.id]) from {schema}.job j where j.id = r.job_id and j.fair_key is not null;
                v_ids := v_ids || r.job_id;
            end if;
        end loop;
    end loop;
    return v_ids;
end
$fn$;

-- signal: send a signal to the jobs that wait for this name, or will wait for it. For every language:
--
--     select supervisor.signal('approval:17', '{"by": "ann", "ok": true}');
--
-- The signal counts when the caller's transaction commits. Jobs that wait for it go on at once.
--
-- Params   p_value: what wait_for returns. p_keep: for how long later waits still find it.
-- Returns  whether it is the first one of this name. A later one changes nothing.
-- Locks    If another transaction has sent this name and has not committed, this waits for it.
-- Rights   those of its owner, as an enqueue.
create or replace function {schema}.signal(p_name text, p_value json default 'null', p_keep interval default '30 days') returns boolean
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
begin
    if p_name is null or octet_length(p_name) not between 1 and 512 then
        raise exception 'the name of a signal must have 1 to 512 bytes' using errcode = '22023';
    elsif p_keep is null or p_keep not between interval '1 second' and interval '366 days' then
        raise exception 'a signal is kept for 1 second to 366 days' using errcode = '22023';
    end if;
    insert into {schema}.signal as s (name, value, expires_at) values (p_name, coalesce(p_value, 'null'), clock_timestamp() + p_keep)
        on conflict (name) do update set value = excluded.value, sent_at = excluded.sent_at, expires_at = excluded.expires_at
        where s.expires_at <= clock_timestamp();
    if not found then
        return false;
    end if;
    insert into {schema}.gate_note (gate, key) values ({step_gate}, 's:' || p_name);
    perform {schema}.tell_gates(clock_timestamp());
    return true;
end
$fn$;

-- steps_ended: jobs are done, so move their steps to their rows of history. Internal; called by run_ended.
--
-- Values   are kept only where the history keeps payloads, and of each job only the first 16 MiB: a column cannot hold
--          more than 1 GB.
-- Rights   those of its owner: a worker may only add to the history.
create or replace function {schema}.steps_ended(p_ids bigint[]) returns void
language plpgsql security definer
set search_path = pg_catalog, pg_temp
set plan_cache_mode = force_generic_plan
set enable_seqscan = off
set enable_bitmapscan = off
set enable_hashjoin = off
set enable_mergejoin = off
set jit = off
as $fn$
declare
    v_now timestamptz := clock_timestamp();
begin
    if not exists (select from {schema}.step s where s.job_id = any (p_ids)) then
        return;
    end if;
    delete from {schema}.job_after l where l.child = any (p_ids) and l.failed = 'gather';
    with gone as materialized (
        delete from {schema}.step s where s.job_id = any (p_ids) returning s.*)
    update {schema}.history h
       set steps = (select json_agg(json_build_object(
                               'name', g.name, 'number', g.number, 'kind', g.kind, 'state', g.state,
                               'value', case when g.upto <= 16777216 then g.value end, 'failures', g.failures,
                               'last_error', g.last_error, 'began_at', g.began_at, 'ended_at', g.ended_at, 'jobs', g.jobs)
                               order by g.place, g.name, g.number)
                      from (select s.*, sum(case when h.payload is not null then octet_length(s.value::text) end)
                                            over (order by s.place, s.name, s.number) as upto
                              from gone s where s.job_id = h.id) g)
     -- The time finds the partition. The clock may have been set back since the transaction began.
     where h.id = any (p_ids) and h.finished_at >= least(now(), v_now - interval '1 minute');
end
$fn$;

-- cancel_gathered: cancel the jobs that a cancelled job has started and waits for. Internal; called by bury.
--
-- Rights   those of its owner: a worker may not give the commands of operators.
create or replace function {schema}.cancel_gathered(p_id bigint) returns void
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
declare
    v_ids bigint[];
begin
    with gone as (delete from {schema}.job_after l where l.child = p_id and l.failed = 'gather' returning l.parent)
    select array_agg(g.parent) into v_ids from gone g;
    if v_ids is not null then
        perform {schema}.cancel_job(v_ids);
    end if;
end
$fn$;

-- named_step: the step of a job that an operator names. Internal.
--
-- Params   p_step: the name of a step; if it was used several times: the name, '#' and the number of the use.
--          p_state: only steps in this state; null: in any.
-- Errors   22023 if there is none. The message names the existing steps.
create or replace function {schema}.named_step(p_id bigint, p_step text, p_state text) returns {schema}.step
language plpgsql stable as $fn$
declare
    v_step {schema}.step;
    v_some text;
    v_more bigint;
begin
    select s.* into v_step from {schema}.step s
     where s.job_id = p_id and (p_state is null or s.state = p_state)
       and (s.name || '#' || s.number = p_step or s.name = p_step and s.number = 1)
     order by s.name = p_step limit 1;
    if found then
        return v_step;
    end if;
    select string_agg(x.label, ', ' order by x.ord) filter (where x.ord <= 10), count(*) - 10 into v_some, v_more
      from (select s.name || case when s.number > 1 then '#' || s.number else '' end as label,
                   row_number() over (order by s.place, s.name, s.number) as ord
              from {schema}.step s where s.job_id = p_id and (p_state is null or s.state = p_state)) x;
    raise exception 'job % has no step %', p_id,
          case when v_some is null then case p_state when 'begun' then 'in doubt: retry it instead' else 'yet' end
               else quote_literal(p_step) || case p_state when 'begun' then ' in doubt' else '' end || ', only '
                    || translate(v_some, E'\r\n', '  ') || case when v_more > 0 then ' and ' || v_more || ' more' else '' end end
          using errcode = '22023';
end
$fn$;

-- forget_steps: let a dead or cancelled job begin again at a step. Internal.
--
-- Params   p_from: as in named_step; null: the first one.
create or replace function {schema}.forget_steps(p_id bigint, p_from text) returns void
language plpgsql as $fn$
declare
    v_place integer := 0;
begin
    if p_from is not null then
        v_place := ({schema}.named_step(p_id, p_from, null)).place;
    end if;
    delete from {schema}.step s where s.job_id = p_id and s.place >= v_place;
end
$fn$;

-- retry_job_from: retry a dead or cancelled job, and let it begin again at a step. A command of operators. Steps before
-- it keep their values.
--
-- Params   p_step: as in named_step; null: the job begins at its start.
-- Returns  the id; no row if the job is not dead or cancelled.
-- Rights   as retry_job.
create or replace function {schema}.retry_job_from(p_id bigint, p_step text) returns setof bigint
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
begin
    perform from {schema}.dead_letter d where d.id = p_id for update;
    if found then
        perform {schema}.forget_steps(p_id, p_step);
        return query select * from {schema}.retry_job(array[p_id]);
    end if;
end
$fn$;

-- answer_step: say what became of a step that is in doubt, and retry its job. A command of operators.
--
-- Params   p_step: as in named_step. p_value: what the step returned. p_again: it did not happen, so run it again.
-- Returns  the id; no row if the job is not dead.
-- Rights   as retry_job.
create or replace function {schema}.answer_step(p_id bigint, p_step text, p_value json default null, p_again boolean default false)
returns setof bigint
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
declare
    v_step {schema}.step;
begin
    if p_again = (p_value is not null) then
        raise exception 'say either what the step returned, or that it must run again' using errcode = '22023';
    end if;
    perform from {schema}.dead_letter d where d.id = p_id for update;
    if not found then
        return;
    end if;
    v_step := {schema}.named_step(p_id, p_step, 'begun');
    if p_again then
        delete from {schema}.step s where s.job_id = p_id and s.name = v_step.name and s.number = v_step.number;
    else
        update {schema}.step s set state = 'done', value = p_value, ended_at = clock_timestamp()
         where s.job_id = p_id and s.name = v_step.name and s.number = v_step.number;
    end if;
    return query select * from {schema}.retry_job(array[p_id]);
end
$fn$;
