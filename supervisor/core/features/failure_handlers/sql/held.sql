-- Held compensations. A workflow that is dead because the deployed code cannot continue it may be a perfectly
-- good order, so `compensate=` and `when_dead` wait for a person. diverged.sql says when.
--
--   follow_up_jobs --hold_compensation--> the compensation job waits, with the dead workflow as its prerequisite
--       retry_job --withdraw_held--> it is deleted, and the workflow resumes       compensate_job --> it runs
--       cancel_job --record_cancellations--> nothing runs --retry_job: apply_cancellations--> cancelled, and compensated
--
-- What must hold   The compensation job exists while it is held, so it reserves the workflow's keys (reserved_keys.sql).
--                  The workflow's child jobs go on until somebody asks for the compensation.
--                  Both decisions lock the workflow's row of dead_letter first, so only one of them takes effect.

-- hold_compensation: make the new job p_follow_up wait for a decision about the dead workflow p_id. Internal.
create or replace function {schema}.hold_compensation(p_id bigint, p_follow_up bigint) returns boolean
language plpgsql {pinned_scans} as $fn$
begin
    -- In job_after, child waits for parent, and failed says what happens if the parent is dead or cancelled.
    insert into {schema}.job_after (parent, child, failed) values (p_id, p_follow_up, 'hold');
    update {schema}.dead_letter d set headers = jsonb_set(d.headers, array[{when_dead_header}, 'held'], 'true')
     where d.id = p_id;
    return {schema}.wait_behind(p_follow_up, array[p_id]);
end
$fn$;

-- withdraw_held: delete the held compensation jobs of workflows that are about to be retried. Internal; called by
-- retry_job.
--
-- Keys     The workflow takes its ordering_key back, because it is the key's oldest job. If a newer job has taken its
--          unique_key and waits for the compensation, that job waits for the workflow instead, and keeps the key. A row
--          of key_hold remembers the key, so that reserve_keys can pass it on if the workflow fails again.
-- Locks    the dead_letter rows of the workflows in id order, then the compensation jobs and the jobs behind them.
create or replace function {schema}.withdraw_held(p_ids bigint[]) returns void
language plpgsql {pinned_joins} as $fn$
declare
    v_workflows     bigint[];
    v_compensations bigint[];
    v_keys          {schema}.key_hold[];
begin
    select array_agg(d.id), array_agg({schema}.pending_follow_up(d.headers)) into v_workflows, v_compensations
      from (select x.id, x.headers from {schema}.dead_letter x
             where x.id = any (p_ids) and x.headers -> {when_dead_header} @> '{"held": true}'
             order by x.id for update) d;
    if v_workflows is null then
        return;
    end if;
    perform from {schema}.job j
     where j.id = any (v_compensations || array(select l.child from {schema}.job_after l where l.parent = any (v_compensations)))
     order by j.id for update;
    with old_links as (delete from {schema}.job_after l where l.parent = any (v_compensations) returning l.*)
    insert into {schema}.job_after (parent, child, failed)
    select v_workflows[array_position(v_compensations, b.parent)], b.child, b.failed from old_links b where b.child <> all (v_workflows)
        on conflict do nothing;
    update {schema}.dead_letter d
       set headers = d.headers - {when_dead_header},
           unique_key = case when not exists (
               select from {schema}.job_after l
                cross join lateral (select j.unique_key from {schema}.job j where j.id = l.child offset 0) j
                where l.parent = d.id and j.unique_key = d.unique_key) then d.unique_key end
     where d.id = any (v_workflows);
    v_keys := array(select h from {schema}.key_hold h where h.job_id = any (v_compensations) and not h.ordering);
    delete from {schema}.job j where j.id = any (v_compensations);
    delete from {schema}.dead_letter d where d.id = any (v_compensations);  -- an operator has cancelled it
    perform {schema}.prune_gates(array_remove(v_compensations, null), 0);
    insert into {schema}.key_hold (key, ordering, job_id, ended)
    select k.key, false, k.ended, k.ended from unnest(v_keys) k
     where exists (select from {schema}.dead_letter d where d.id = k.ended and d.unique_key is null offset 0)
        on conflict do nothing;
end
$fn$;

-- record_cancellations: note that those of these jobs which wait for other code are cancelled. Internal; called by
-- cancel_job. The deployed compensations may be as wrong as the rest of the code, so nothing runs yet.
create or replace function {schema}.record_cancellations(p_ids bigint[]) returns setof bigint
language plpgsql {pinned_joins} as $fn$
begin
    return query
    update {schema}.dead_letter d
       set headers = jsonb_build_object({cancel_header}, jsonb_build_object('at', clock_timestamp(), 'by', session_user)) || d.headers
     where d.id = any (p_ids) and d.status <> 'cancelled' and {schema}.waits_for_code(d.id)
    returning d.id;
end
$fn$;

-- apply_cancellations: cancel those of these requeued jobs that have such a note. Internal; called by retry_job.
create or replace function {schema}.apply_cancellations(p_ids bigint[]) returns void
language plpgsql {pinned_joins} as $fn$
begin
    with cancelled as (
        update {schema}.job j set headers = j.headers - {cancel_header} where j.id = any (p_ids) and j.headers ? {cancel_header} returning j.id)
    select array_agg(n.id) into p_ids from cancelled n;
    if p_ids is not null then
        perform {schema}.cancel_job(p_ids, null);
        perform {schema}.restart_for_messages(i.id) from unnest(p_ids) as i (id);
    end if;
end
$fn$;

-- delete_held: delete the held compensation jobs of workflows that are about to be deleted. Internal; called by
-- delete_job.
create or replace function {schema}.delete_held(p_ids bigint[]) returns void
language plpgsql {pinned_joins} as $fn$
declare
    v_compensations constant bigint[] := array(
        select {schema}.pending_follow_up(d.headers) from {schema}.dead_letter d
         where d.id = any (p_ids) and d.headers -> {when_dead_header} @> '{"held": true}'
        except select unnest(p_ids || null::bigint));
begin
    if v_compensations <> '{}' then
        perform {schema}.delete_job(v_compensations);
    end if;
end
$fn$;

-- held_families: those of these workflows whose compensation is held, and their own child jobs, recursively. Internal.
create or replace function {schema}.held_families(p_ids bigint[]) returns bigint[]
language plpgsql stable {pinned_joins} as $fn$
begin
    return array(
        with recursive descendants (id) as (
            select i.id from unnest(p_ids) as i (id) where {schema}.held_compensation(i.id) is not null
             union
            -- A workflow waits for its child jobs, so in job_after it is the child and they are the parents.
            select l.parent from descendants o
             cross join lateral (select x.parent from {schema}.job_after x
                                  where x.child = o.id and x.failed = 'gather' offset 0) l
             cross join lateral (select j.headers from {schema}.job j where j.id = l.parent
                                  union all
                                 select d.headers from {schema}.dead_letter d where d.id = l.parent offset 0) m
             where m.headers ->> {parent_header} = o.id::text)
        select o.id from descendants o);
end
$fn$;

-- compensate_job: run the compensations of dead workflows that wait for a decision.
--
-- The compensations of a workflow are held if it is dead because the deployed code cannot continue it. Its child
-- jobs are cancelled first, and their held compensations run too. To resume the workflow instead, call `retry_job`.
-- Returns  the ids of the workflows. A missing job has no held compensation.
-- Rights   as retry_job.
create or replace function {schema}.compensate_job(p_ids bigint[]) returns setof bigint
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
declare
    v_id           bigint;
    v_compensation bigint;
begin
    perform from {schema}.dead_letter d
     where d.id = any (array(select unnest(p_ids || {schema}.held_families(p_ids)))) order by d.id for update;
    foreach v_id in array array(select d.id from {schema}.dead_letter d
                                 where d.id = any (array(select unnest({schema}.held_families(p_ids))))
                                 order by d.id for update)
    loop
        perform {schema}.cancel_gathered(v_id);
        v_compensation := {schema}.held_compensation(v_id);
        perform from {schema}.job j where j.id = v_compensation for update;
        continue when not found;
        update {schema}.dead_letter d set headers = (d.headers - {cancel_header}) #- array[{when_dead_header}, 'held'] where d.id = v_id;
        delete from {schema}.job_after l where l.parent = v_id and l.child = v_compensation;
        perform {schema}.announce_timer({schema}.add_gate_timers(array[v_compensation]));
        perform {schema}.reserve_for_cleanups(array[v_id]);
        perform {schema}.restart_for_messages(v_id);
        if v_id = any (p_ids) then
            return next v_id;
        end if;
    end loop;
end
$fn$;
