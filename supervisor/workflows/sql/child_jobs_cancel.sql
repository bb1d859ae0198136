-- Cancelling child jobs when their workflow stops waiting for them. child_jobs.sql explains the terms.
--
--   the workflow is cancelled or starts afresh --cancel_gathered--> its links are withdrawn --> cancel_unwanted
--   it abandons or discards one gather --drop_gathered--> the same, for the members of that gather
--
-- What must hold   A member is cancelled only by the workflow that enqueued it, and only if no other job waits for it.
--                  Nothing here waits for a member's row lock, because acknowledgements call it. A member that is
--                  locked, or is not reached in time, gets a timer (046_timers.sql) whose key has the cancel prefix.
-- Rights           those of the caller, unless a function says otherwise.
--
-- A member is a child job, and a link is its row of job_after. There, `parent` is the member, `child` is the waiting
-- workflow, and `failed` only marks the row as that of a gather.

-- awaited_members: the queued or running members that these workflows wait for. Internal.
create or replace function {schema}.awaited_members(p_ids bigint[]) returns table (id bigint, workflow bigint, own boolean)
language plpgsql stable rows 1 {pinned_joins} as $fn$
begin
    return query
    select l.parent, l.child, j.headers ->> {parent_header} = l.child::text from {schema}.job_after l
     cross join lateral (select q.headers from {schema}.job q where q.id = l.parent and q.cancel_at is null offset 0) j
     where l.child = any (p_ids) and l.failed = 'gather' and l.withdrawn is null;
end
$fn$;

-- gatherers: the queued or running workflows that wait for this member. Internal.
create or replace function {schema}.gatherers(p_id bigint) returns bigint[]
language plpgsql stable as $fn$
begin
    return array(select l.child from {schema}.job_after l
                  cross join lateral (select from {schema}.job j where j.id = l.child offset 0) waits
                  where l.parent = p_id and l.failed = 'gather' and l.withdrawn is null);
end
$fn$;

-- withdraw_links: flag that these workflows no longer wait for their queued or running members. Internal.
--
-- Params   p_kept: members of the first workflow to leave linked.
-- Returns  the own members among those withdrawn.
create or replace function {schema}.withdraw_links(p_ids bigint[], p_kept bigint[]) returns bigint[]
language plpgsql {pinned_joins} as $fn$
declare
    v_own bigint[];
begin
    with withdrawn as (
        update {schema}.job_after l set withdrawn = true
          from (select * from {schema}.awaited_members(p_ids) x order by x.id offset 0) m  -- the lock order of keep_sagas
         where l.parent = m.id and l.child - m.workflow = 0 and (m.workflow <> p_ids[1] or m.id not in (select unnest(p_kept)))
        returning l.parent, m.own)
    select array_agg(w.parent order by w.parent) into v_own from withdrawn w where w.own;
    return coalesce(v_own, '{}');
end
$fn$;

-- cancel_unwanted: cancel these members, and recursively their own members, unless a job still gathers them. Internal.
--
-- Depth    A loop walks the generations. Meanwhile a setting stops bury_jobs from calling this function again.
-- Time     It stops after 2 seconds of statement time, or a quarter of statement_timeout. Timers cover the rest.
-- Reason   `operator` if an operator cancelled the member's workflow, otherwise `parent` (recorded through
--          `append_event`).
-- Rights   those of its owner: a worker may not run operator commands.
create or replace function {schema}.cancel_unwanted(p_ids bigint[]) returns void
language plpgsql security definer
set search_path = pg_catalog, pg_temp {pinned_joins} as $fn$
declare
    v_until  timestamptz := statement_timestamp()
                            + least(interval '2 seconds', nullif(current_setting('statement_timeout')::interval, '0') / 4);
    v_todo   bigint[] := p_ids;
    v_busy   bigint[] := '{}';
    v_batch  bigint[];
    v_locked bigint[];
    c_batch  constant integer := 200;
begin
    if p_ids = '{}' then
        return;
    end if;
    perform set_config('pg_supervisor.cancelling', 'on', true);
    while v_todo <> '{}' and clock_timestamp() < v_until loop
        v_batch := v_todo[1 : c_batch];
        v_locked := array(select j.id from {schema}.job j where j.id = any (v_batch) for update skip locked);
        v_busy := v_busy || array(select j.id from {schema}.job j where j.id = any (v_batch) and j.id <> all (v_locked));
        v_batch := array(
            select m.id from unnest(v_locked) as m (id)
             where {schema}.gatherers(m.id) = '{}');
        update {schema}.job j
           set cancel_at = clock_timestamp(),
               errors = {schema}.append_event(j.errors, jsonb_build_object(
                   'at', clock_timestamp(), 'event', 'cancelled', 'by', session_user, 'claims', j.claims, 'parent', j.headers ->> {parent_header}))
         where j.id = any (v_batch) and j.cancel_at is null
           and case when j.headers ->> {parent_header} ~ '^[0-9]{1,18}$' then not exists (
                    select from {schema}.dead_letter d where d.id = (j.headers ->> {parent_header})::bigint and d.reason = 'operator' offset 0) end;
        v_batch := array(select c.id from {schema}.cancel_job(v_batch, null) c where c.what = 'cancelled');
        v_todo := v_todo[c_batch + 1:] || {schema}.withdraw_links(v_batch, '{}');
    end loop;
    perform set_config('pg_supervisor.cancelling', 'off', true);
    if v_todo || v_busy <> '{}' then
        {core.add_retry_timer({step_gate}, {cancel_prefix} || m.id)} from unnest(v_todo || v_busy) as m (id);
        perform {schema}.announce_timer(clock_timestamp() + interval '100 ms');
    end if;
end
$fn$;

-- cancel_gathered: cancel the own members of a workflow that is cancelled or starts afresh. Internal; the caller has
-- locked the workflow or moved it to dead_letter.
--
-- Links    are kept for a workflow in dead_letter, in case it is retried.
-- Rights   as cancel_unwanted.
create or replace function {schema}.cancel_gathered(p_id bigint) returns void
language plpgsql security definer
set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
begin
    if current_setting('pg_supervisor.cancelling', true) = 'on'
       or not exists (select from {schema}.job_after l where l.child = p_id and l.failed = 'gather') then
        return;
    end if;
    perform {schema}.cancel_unwanted({schema}.withdraw_links(array[p_id], '{}'));
    if exists (select from {schema}.job j where j.id = p_id) then
        delete from {schema}.job_after l where l.child = p_id and l.failed = 'gather';
    end if;
end
$fn$;

-- drop_gathered: cancel the own members of gathers that the handler cancelled, or whose steps were discarded. Internal;
-- the caller has locked or deleted the job.
--
-- Call it only when no replay can resume those gathers: when the job suspends or succeeds, or after discarding steps.
-- Rights   as cancel_unwanted.
create or replace function {schema}.drop_gathered(p_id bigint) returns void
language plpgsql security definer
set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
begin
    perform {schema}.cancel_unwanted({schema}.withdraw_links(array[p_id], array(
        select unnest(s.jobs) from {schema}.step s
         where s.job_id = p_id and s.kind = 'jobs' and (s.seen is distinct from {abandoned} or s.again is not null))));
    if not exists (select from {schema}.step s where s.job_id = p_id and s.kind = 'jobs') then
        delete from {schema}.job_after l where l.child = p_id and l.failed = 'gather';
    end if;
end
$fn$;

-- drop_given_up: drop_gathered for those of these jobs whose handler has cancelled a gather. Internal.
create or replace function {schema}.drop_given_up(p_ids bigint[]) returns void
language plpgsql {pinned_joins} as $fn$
begin
    perform {schema}.drop_gathered(i.id) from unnest(p_ids) as i (id)
      where case when exists (select from {schema}.job_after l where l.child = i.id offset 0)
                 then exists (select from {schema}.step s where s.job_id = i.id and s.kind = 'jobs' and s.seen = {abandoned} offset 0) end;
end
$fn$;
