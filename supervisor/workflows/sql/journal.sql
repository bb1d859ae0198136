-- The journal of a workflow: the steps that it has begun, their outcomes, and the order in which its handler saw them.
-- A step is identified by its name and number (which use of the name it is), and `place` is its position in the
-- journal.
-- In the table step, `origin` says which branch asked for the step, `seen` is the position at which the handler got
-- its outcome, and `again` is what a later run does about it (migration 0030).
--
--   a run begins or finishes a step --store_steps--> a replay reads it (read_journals)
--   a run waits --await_steps--> waiting --settle, event 'waiting'--> queued (signals_and_waking.sql)
--
-- What must hold   Every write by a run checks its session and fencing token, as an acknowledgement does.
--                  A job with steps has job.gated set, so that finishing it finds them (take_steps, steps_ended) and
--                  other jobs pay nothing. It gets a row in the table gated only when a run ends without success
--                  (move_jobs).
-- Rights           those of the caller, unless a function says otherwise.

-- store_steps: record the steps that running jobs have begun, finished or seen the outcome of.
--
-- Params   parallel arrays: ids, claims (the runs), names, numbers, places, kinds, states (begun, done, failed, or
--          woken for a wait that the handler abandoned), vals (JSON texts), failures, errors; origins, seens, agains
--          (see migration 0030); identities, items (see migration 0044). ran_s: the step's run time; null if it
--          finished earlier and only its bookkeeping changes. pauses_s: the backoff before the step's next attempt.
-- Reports  An entry of the kind `state` or `progress` is no step, and updates the job's row. Its value is the state,
--          or the fraction, whose note is in errors.
-- Returns  the array positions that were stored. If one is missing, the run has lost its lease and must stop. The call
--          is idempotent, so it can be repeated after a lost response.
-- Locks    the rows of the jobs, in the order of ids.
-- Index    job_pkey, step_pkey.
create or replace function {schema}.store_steps(
    p_session bigint, p_ids bigint[], p_claims bigint[], p_names text[], p_numbers integer[], p_places integer[],
    p_kinds text[], p_states text[], p_vals text[], p_failures integer[], p_errors text[], p_ran_s float8[],
    p_origins text[], p_seens integer[], p_agains text[], p_pauses_s float8[], p_identities text[], p_items text[]
) returns setof integer
language plpgsql {pinned_joins} as $fn$
declare
    v_now   timestamptz := clock_timestamp();
    v_held  integer[];
    v_place integer;
begin
    {durable.lock_runs(p_session, p_ids, p_claims,
                       p_states[r.place] = 'done' and p_kinds[r.place] <> 'branch' and p_ran_s[r.place] is not null, v_held)}
    if v_held is null then
        return;
    end if;
    insert into {schema}.step as s (
        job_id, name, number, place, kind, state, value, failures, last_error, began_at, ended_at, until, origin, seen, again,
        took_s, identity, item)
    select p_ids[i], p_names[i], p_numbers[i], p_places[i], p_kinds[i], p_states[i], p_vals[i]::json, p_failures[i], p_errors[i],
           v_now - make_interval(secs => coalesce(p_ran_s[i], 0)),
           case when p_states[i] in ('done', 'failed') and p_ran_s[i] is not null then v_now end,
           v_now + make_interval(secs => p_pauses_s[i]), p_origins[i], p_seens[i], p_agains[i], p_ran_s[i],
           p_identities[i]::json, p_items[i]
      from unnest(v_held) as i
     where p_kinds[i] not in ('state', 'progress')
        on conflict (job_id, name, number) do update
       set place = excluded.place, kind = excluded.kind, state = excluded.state, failures = excluded.failures,
           last_error = coalesce(excluded.last_error, s.last_error), identity = coalesce(excluded.identity, s.identity),
           origin = excluded.origin, seen = excluded.seen, again = excluded.again, took_s = coalesce(excluded.took_s, s.took_s),
           -- An abandoned wait resumes unchanged if the attempt fails, so it keeps its value.
           value = case when excluded.state = 'woken' then s.value else excluded.value end,
           -- A wait for a signal ends when the signal arrives, however late the job resumes.
           ended_at = case when excluded.state <> 'begun' then coalesce(
                          case when excluded.state = 'done' and s.signal is not null then ({schema}.wait_end(s, v_now)).at end,
                          excluded.ended_at, s.ended_at) end,
           until = case when excluded.state = 'woken' then s.until else excluded.until end,
           signal = case when excluded.state = 'woken' then s.signal end;
    foreach v_place in array v_held loop  -- cheaper than a query
        if p_kinds[v_place] = 'state' then
            update {schema}.job j set workflow_state = p_vals[v_place]::jsonb where j.id = p_ids[v_place];
        elsif p_kinds[v_place] = 'progress' then
            update {schema}.job j set progress = p_vals[v_place]::real, progress_note = p_errors[v_place], progress_at = v_now
             where j.id = p_ids[v_place];
        end if;
        return next v_place;
    end loop;
end
$fn$;

-- wait_end: how and when a waiting step ended. Internal.
--
-- Returns  state: done (with the signal's or message's value), failed (timed out), or null (still waiting).
-- Signals  The first signal with the name counts, even if it was sent before the wait began. A signal sent after the
--          timeout never counts, however late the job checks.
-- Messages A wait gets the message offered to it (offer_messages). It keeps waiting while a message that arrived in
--          time is offered to another wait, because that message may be returned, or the next one may be in time too.
create or replace function {schema}.wait_end(p_step {schema}.step, p_now timestamptz, out state text, out value json, out at timestamptz)
language plpgsql stable {pinned_joins} as $fn$
declare
    v_offered_to integer;
begin
    if p_step.signal is not null then
        if p_step.value is not null then  -- the signal was handed to the step
            value := p_step.value;
            at := coalesce(p_step.ended_at, p_now);
        else
            select g.value, greatest(g.sent_at, p_step.began_at) into value, at
              from {schema}.signal g where g.name = p_step.signal and g.expires_at > p_step.began_at;
        end if;
    elsif p_step.kind = 'message' then
        select m.step, case when m.step = p_step.number then m.value end, m.sent_at into v_offered_to, value, at
          from {schema}.offer_of(p_step.job_id, p_step.name) m;
        if v_offered_to <> p_step.number and at <= coalesce(p_step.until, 'infinity') then
            return;
        end if;
    elsif p_step.jobs is not null and not {schema}.any_left(p_step.jobs) then
        at := coalesce(p_step.ended_at, p_now);
    end if;
    if at <= coalesce(p_step.until, 'infinity') then
        state := 'done';
    elsif p_step.until <= p_now then
        state := case when p_step.kind = 'sleep' then 'done' else 'failed' end;
        value := null;
        at := p_step.until;
    end if;
end
$fn$;

-- wait_note: the note of the unset fields in the value that wait_end has returned for a wait, or null. Internal.
--
-- It is volatile, so that it sees what await_steps has written in the same statement.
create or replace function {schema}.wait_note(p_id bigint, p_name text, p_number integer) returns text
language plpgsql {pinned_joins} as $fn$
begin
    return (select case when s.signal is null then (select m.unset from {schema}.offer_of(p_id, p_name) m where m.step = p_number)
                        when s.value is null then (select g.unset from {schema}.signal g where g.name = s.signal)
                        else s.unset end
              from {schema}.step s where s.job_id = p_id and s.name = p_name collate "C" and s.number = p_number);
end
$fn$;

-- arrived_at: when a wait's signal was sent, or its last child job finished; null if unknown. Internal.
create or replace function {schema}.arrived_at(p_step {schema}.step) returns timestamptz
language plpgsql stable {pinned_joins} as $fn$
begin
    if p_step.signal is not null then
        return (select g.sent_at from {schema}.signal g where g.name = p_step.signal);
    end if;
    return (select max(coalesce((select d.finished_at from {schema}.dead_letter d where d.id = m.id),
                                (select r.stored_at from {schema}.result r where r.job_id = m.id)))
              from unnest(p_step.jobs) as m (id));
end
$fn$;

-- read_journals: the recorded steps of jobs, in order. A run reads them before its first step.
--
-- Returns  the columns of step. An unfinished step also has left_s (seconds until its time is up) and, if its wait is
--          over, the outcome (ends, value) and its age in seconds (ago_s). The took_s of a wait that is still open
--          is the time since it began.
--          Rows of kind `past` follow, oldest first: the past steps that had idempotency keys, and the gathers whose
--          child jobs were reversed. Their state is undone or
--          superseded (by a compensation), or repeated or renewed (by an operator).
create or replace function {schema}.read_journals(p_ids bigint[])
returns table (id bigint, name text, number integer, place integer, kind text, state text, value text, failures integer,
               origin text, seen integer, again text, took_s float8, left_s float8, ends text, ago_s float8, last_error text,
               identity text)
language plpgsql {pinned_joins} as $fn$
#variable_conflict use_column
declare
    v_now constant timestamptz := clock_timestamp();
begin
    return query
    select s.job_id, s.name::text, s.number, s.place, s.kind, s.state,
           (case when s.state in ('waiting', 'woken') then e.value else s.value end)::text, s.failures, s.origin, s.seen, s.again,
           case when s.state in ('waiting', 'woken') then extract(epoch from v_now - s.began_at)::float8 else s.took_s end,
           extract(epoch from s.until - v_now)::float8, e.state,
           extract(epoch from v_now - coalesce(e.at, case when s.origin is null then s.ended_at end))::float8,
           case when s.state = 'begun' and (s.origin is null or s.again = 'answer')
                  or s.state = 'failed' and s.kind = 'sleep' then s.last_error end, s.identity::text
      from {schema}.step s
      left join lateral (select * from {schema}.wait_end(s, v_now) where s.state in ('waiting', 'woken') offset 0) e on true
     where s.job_id = any (p_ids)
     order by s.place, s.name, s.number;
    kind := 'past';
    failures := 0;
    for id, name, number, place, state, origin, identity in
        select s.job_id, s.name, s.number, s.place,
               case when s.undone_at is not null then 'undone' when s.renewed then 'renewed'
                    when s.follow_up is null then 'repeated' else 'superseded' end, s.origin, s.identity
          from {schema}.past_step s
         where s.job_id = any (p_ids) and (s.kind in ('step', 'transaction') or {failure_handlers.is_reversed_gather(s)})
         order by s.left_at, s.place
    loop
        return next;
    end loop;
end
$fn$;

-- first_origin: the origin of a recorded step of a job, or null if it has none. A claim reads it for a later run.
--
-- Index    step_pkey.
create or replace function {schema}.first_origin(p_id bigint) returns text
language plpgsql stable {pinned_scans} as $fn$
begin
    return (select coalesce(s.origin, '') from {schema}.step s where s.job_id = p_id limit 1);
end
$fn$;

-- await_steps: record the steps in which running jobs are waiting, and report which of those waits are over.
--
-- Params   p_ids, p_claims: the runs, one per job. The other arrays are parallel, with one entry per wait. kinds:
--          sleep, signal, jobs or message. untils or fors_s: the timeout, or both null for none. The timeout is used
--          only when a wait begins, or begins again after it failed.
-- Others   Waiting steps that are not listed no longer wake their job. Finding them reads all its steps, so that is left
--          to a later call if all listed waits are over: the run cannot suspend in those.
-- Returns  for each wait: its job, its array position, and ends, value, ago_s and left_s as in read_journals. Each run
--          that still holds its job also gets a row with position 0; other runs get no rows. If a signal or the child
--          jobs have arrived, left_s is negative and gives the arrival time. The call is idempotent.
-- Locks    the rows of the jobs, in the order of ids.
create or replace function {schema}.await_steps(
    p_session bigint, p_ids bigint[], p_claims bigint[], p_jobs bigint[], p_names text[], p_numbers integer[], p_places integer[],
    p_kinds text[], p_origins text[], p_signals text[], p_untils timestamptz[], p_fors_s float8[], p_identities text[], p_items text[]
) returns table (id bigint, nth integer, ends text, value text, ago_s float8, left_s float8)
language plpgsql {pinned_joins} as $fn$
#variable_conflict use_column
declare
    v_now  constant timestamptz := clock_timestamp();
    v_held constant bigint[] := array(select p_ids[i] from unnest({schema}.lock_runs(p_session, p_ids, p_claims, '{}')) as i);
begin
    return query select unnest(v_held), 0, null::text, null::text, null::float8, null::float8;
    insert into {schema}.step as s (job_id, name, number, place, kind, state, began_at, until, signal, origin, identity, item)
    select w.job, w.name, w.number, w.place, w.kind, 'waiting', v_now,
           case when w.until is not null or w.for_s is not null
                then least(coalesce(w.until, v_now + make_interval(secs => w.for_s)), {schema}.parked_at()) end,
           w.signal, w.origin, w.identity::json, w.item
      from unnest(p_jobs, p_names, p_numbers, p_places, p_kinds, p_origins, p_signals, p_untils, p_fors_s, p_identities, p_items)
           as w (job, name, number, place, kind, origin, signal, until, for_s, identity, item)
     where w.job = any (v_held)
        on conflict (job_id, name, number) do update
       set state = 'waiting', seen = null, again = null, signal = excluded.signal, identity = coalesce(excluded.identity, s.identity),
           began_at = case when s.state = 'woken' then s.began_at else excluded.began_at end,
           ended_at = case when s.state = 'woken' and s.value is not null then s.ended_at end,
           until = case when s.state = 'woken' then coalesce(s.until, excluded.until) else excluded.until end,
           value = case when s.state = 'woken' then s.value end
     where s.state <> 'waiting';
    if 'message' = any (p_kinds) then
        perform {schema}.offer_messages(array_agg(w.job), array_agg(w.name), array_agg(w.number))
           from unnest(p_jobs, p_names, p_numbers, p_kinds) as w (job, name, number, kind)
          where w.kind = 'message' and w.job = any (v_held);
    end if;
    return query
    with answers as materialized (
        select w.job, w.nth::integer, e.state, e.value::text, extract(epoch from v_now - e.at)::float8,
               extract(epoch from coalesce(case when e.state = 'done' and s.kind in ('signal', 'jobs') then {schema}.arrived_at(s.step) end,
                                           s.until) - v_now)::float8
          from unnest(p_jobs, p_names, p_numbers) with ordinality as w (job, name, number, nth)
         cross join lateral (select x as step, x.kind, x.until from {schema}.step x
                              where x.job_id = w.job and x.name = w.name collate "C" and x.number = w.number offset 0) s
         cross join lateral {schema}.wait_end(s.step, v_now) e
         where w.job = any (v_held)),
    others as (
        update {schema}.step s set state = 'woken'
         where s.job_id = any (array(select unnest(v_held) except select a.job from answers a group by a.job having every(a.state is not null)))
           and s.state || '' = 'waiting'
           and (s.job_id, s.name, s.number) not in (
               select w.job, w.name collate "C", w.number from unnest(p_jobs, p_names, p_numbers) as w (job, name, number)))
    select * from answers;
end
$fn$;

-- delete_steps: remove all steps of these jobs, the past ones too. Internal.
create or replace function {schema}.delete_steps(p_ids bigint[]) returns void
language plpgsql {pinned_scans} as $fn$
begin
    delete from {schema}.step s where s.job_id = any (p_ids);
    delete from {schema}.past_step s where s.job_id = any (p_ids);
end
$fn$;

-- start_afresh: discard a running job's steps and give it new arguments, so that its next run starts from scratch.
--
-- A job that is being cancelled stays as it is, so that its steps are compensated.
-- Params   p_session, p_id, p_claims: the run. p_payload: JSON text. p_headers: headers to set.
-- Returns  whether the run still holds its job. The call is idempotent.
create or replace function {schema}.start_afresh(p_session bigint, p_id bigint, p_claims bigint, p_payload text, p_headers text)
returns boolean
language plpgsql {pinned_scans} as $fn$
begin
    if {schema}.lock_runs(p_session, array[p_id], array[p_claims], array[true]) is null then
        return false;
    end if;
    if exists (select from {schema}.job j where j.id = p_id and j.cancel_at is not null) then
        return true;
    end if;
    perform {schema}.cancel_gathered(p_id);
    perform {schema}.forget_received(p_id);
    perform {schema}.detach_streams(p_id, false);
    perform {schema}.delete_steps(array[p_id]);
    update {schema}.job j
       set payload = p_payload::jsonb, headers = (j.headers - {unset_header}) || p_headers::jsonb,
           progress = null, progress_note = null, progress_at = null
     where j.id = p_id;
    return true;
end
$fn$;

-- kept_steps: each job's steps as JSON for the history. Internal; called by steps_ended.
--
-- Values   are kept only if the history keeps payloads, and only the first 16 MiB per job, since a column is limited to
--          1 GB.
-- Plans    It declares `rows 1`, so that a join looks up the other side by id.
create or replace function {schema}.kept_steps(p_ids bigint[], p_values boolean) returns table (id bigint, steps json)
language plpgsql stable rows 1 as $fn$
begin
    return query
    select i.id,
           (select array_to_json(array_agg(k))
              from (select {durable.kept_step(p_values, coalesce(sum(octet_length(s.value::text)) filter (where p_values) over earlier, 0) <= 16777216)}
                      from (select {step_columns}, null::bigint as follow_up, null::timestamptz as undone_at from {schema}.step
                             union all
                            select {step_columns}, follow_up, undone_at from {schema}.past_step where follow_up is not null) s
                     where s.job_id = i.id and s.kind <> 'branch'
                    window earlier as (order by s.place, s.name, s.number rows unbounded preceding)
                     order by s.place, s.name, s.number) k)
      from unnest(p_ids) as i (id);
end
$fn$;

-- take_steps: delete the steps of successful jobs, and return them for their new history rows. Internal.
--
-- This spares steps_ended an update of the history, which must be planned for each call. It takes only simple journals:
-- at most 32 KiB of steps, and no past steps, messages, streams or child jobs. steps_ended moves the others.
-- Params   p_ids: jobs that the caller has deleted. p_all: an array that includes them. p_values: as in kept_steps.
-- Returns  the result of kept_steps for each job that was taken, at the job's position in p_all.
create or replace function {schema}.take_steps(p_ids bigint[], p_all bigint[], p_values boolean) returns json[]
language plpgsql {pinned_joins} as $fn$
declare
    c_max_bytes  constant integer := 32768;
    c_step_bytes constant integer := 400;  -- an estimate for the other columns of a step
    v_simple     bigint[];
    v_id         bigint;
    v_steps      json;
    v_journals   json[];
begin
    v_simple := array(
        select i.id from unnest(p_ids) as i (id)
         where case when (select sum(c_step_bytes + octet_length(s.name) + coalesce(octet_length(s.last_error), 0)
                                     + case when p_values then coalesce(octet_length(s.value::text), 0) else 0 end)
                            from {schema}.step s where s.job_id = i.id) <= c_max_bytes
                    then not exists (select from {schema}.past_step s where s.job_id = i.id
                                      union all select from {schema}.message m where m.job_id = i.id
                                      union all select from {schema}.stream_part p where p.job_id = i.id
                                      union all select from {schema}.job_after l where l.child = i.id offset 0) end);
    if v_simple = '{}' then
        return null;
    end if;
    for v_id, v_steps in
        with deleted as (
            delete from {schema}.step s where s.job_id = any (v_simple)
            returning {step_columns}, null::bigint as follow_up, null::timestamptz as undone_at)
        select s.job_id, array_to_json(array_agg(k order by s.place, s.name, s.number))
          from deleted s cross join lateral (select {durable.kept_step(p_values, true)}) k
         where s.kind <> 'branch'
         group by s.job_id
    loop
        v_journals[array_position(p_all, v_id)] := v_steps;
    end loop;
    return v_journals;
end
$fn$;

-- steps_ended: move the steps that take_steps has left into their history rows. Internal; called by free_keys.
--
-- Rights   those of its owner: a worker may only add to the history.
create or replace function {schema}.steps_ended(p_ids bigint[]) returns void
language plpgsql security definer
set search_path = pg_catalog, pg_temp {pinned_joins} as $fn$
declare
    v_now timestamptz := clock_timestamp();
begin
    perform {schema}.drop_given_up(p_ids);
    perform {schema}.forget_received(x.job_id) from (select distinct m.job_id from {schema}.message m where m.job_id = any (p_ids)) x;
    if found then
        perform {schema}.add_message_timers(p_ids);
    end if;
    perform {schema}.detach_streams(x.job_id, true)
       from (select distinct p.job_id from {schema}.stream_part p where p.job_id = any (p_ids)) x;
    delete from {schema}.job_after l where l.child = any (p_ids) and l.failed = 'gather';
    -- With known times, the plan locks only today's partition. The range allows for a clock that was set back.
    execute 'update {schema}.history h
                set steps = case when h.payload is null or $4 then k.steps else (select v.steps from {schema}.kept_steps(array[h.id], true) v) end
               from {schema}.kept_steps($1, false) k
              where k.steps is not null and h.id = k.id and h.finished_at between $2 and $3'
      using p_ids, least(now(), v_now - interval '1 minute'), greatest(now(), v_now) + interval '1 hour',
            current_setting('pg_supervisor.drops_step_results', true) = 'on';
    perform {schema}.delete_steps(p_ids);
end
$fn$;
