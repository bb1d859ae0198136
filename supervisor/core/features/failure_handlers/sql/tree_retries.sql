-- How a retry covers a workflow's child jobs, at any depth.
--
--   the workflow is retried --await_again--> the links of its dead children are withdrawn
--   its run reaches their gather --link_gathered--> they are retried, and so on downwards
--   a child is retried by its id --await_compensations--> it waits for the failure handlers of its ancestors
--
-- In job_after, `child` waits for `parent`. So in a link of a gather, `child` is the workflow, and `parent` is one of
-- its child jobs.
--
-- What must hold   Only a run can know whether it waits for the same child jobs again. So a child job that the operator
--                  has not selected stays dead until then.

-- resumed_gathers: the gathers whose child jobs the workflow p_id waits for again under a plan of retry_plan. Internal.
create or replace function {schema}.resumed_gathers(p_id bigint, p_from integer, p_pending bigint) returns setof {schema}.step
language plpgsql stable rows 1 as $fn$
begin
    return query
    select s.* from {schema}.step s
     where s.job_id = p_id and {durable.is_open_gather(s)} and (s.place >= p_from) is not true
       and (s.name, s.number) not in (select c.name collate "C", c.number from {schema}.pending_compensations(p_pending) c);
end
$fn$;

-- resumed_members: the members of resumed_gathers, and of the open gathers of unfinished descendants among them. Internal.
create or replace function {schema}.resumed_members(p_id bigint, p_from integer, p_pending bigint) returns table (workflow bigint, members bigint[])
language plpgsql stable rows 1 {pinned_joins} as $fn$
begin
    return query
    with recursive gathers (workflow, members) as (
        select p_id, s.jobs from {schema}.resumed_gathers(p_id, p_from, p_pending) s
         union all
        select c.id, s.jobs from gathers g
         cross join lateral (select j.id, j.headers from {schema}.job j
                              where j.id = any (g.members) and j.id > g.workflow and j.gated and j.cancel_at is null
                                and j.headers ->> {parent_header} = g.workflow::text offset 0) c
         cross join lateral {schema}.resumed_gathers(c.id, null, {schema}.pending_follow_up(c.headers)) s)
    select g.workflow, g.members from gathers g;
end
$fn$;

-- await_again: let these requeued workflows retry their dead child jobs when they next wait for them. Internal; called
-- by retry_job.
create or replace function {schema}.await_again(p_ids bigint[]) returns void
language plpgsql {pinned_joins} as $fn$
declare
    r record;
begin
    for r in
        select g.workflow, {schema}.resumable_members(g.workflow, g.members) as members
          from (select j.id, j.headers from {schema}.job j
                 where j.id = any (p_ids) and exists (select from {schema}.job_after l where l.child = j.id and l.failed = 'gather' offset 0)
                offset 0) w
         cross join lateral {schema}.resumed_members(w.id, null, {schema}.pending_follow_up(w.headers)) g
    loop
        update {schema}.job_after l set withdrawn = true where l.parent = any (r.members) and l.child + 0 = r.workflow and l.failed = 'gather';
    end loop;
end
$fn$;

-- await_compensations: make child jobs that are about to be retried wait for the when_dead jobs of their ancestors.
-- Internal; called by retry_job, after await_follow_ups.
--
-- If the ancestor has been retried and needs that job to succeed, so does the child. Otherwise the child waits only
-- while that job is queued or running.
create or replace function {schema}.await_compensations(p_ids bigint[]) returns void
language plpgsql {pinned_joins} as $fn$
declare
    v_children constant bigint[] := array(select d.id from {schema}.dead_letter d where d.id = any (p_ids) and d.headers ? {parent_header});
begin
    if v_children = '{}' then
        return;
    end if;
    with waits as materialized (
        select unnest(w.ids) as id, c.id as follow_up, r.holds
          from (select a.workflow, array_agg(a.id) as ids, a.status in ('queued', 'running') or a.workflow = any (p_ids) as is_retried
                  from {schema}.workflows_above(v_children) a group by a.workflow, a.status offset 0) w
         cross join lateral {schema}.cleanups_of(array[w.workflow]) c
         cross join lateral (select w.is_retried and exists (
               select from {schema}.job_after l where l.parent = c.id and l.child + 0 = w.workflow and l.failed = 'hold' offset 0)) r (holds)
         where c.state = 'active' or r.holds),
    linked as (
        insert into {schema}.job_after (parent, child, failed)
        select w.follow_up, w.id, case when w.holds then 'hold' else 'run' end from waits w
            on conflict (parent, child) do update set failed = excluded.failed)
    insert into {schema}.gated (job_id, gate, due_at)
    select distinct w.id, {dead_gate}, now() from waits w
        on conflict do nothing;
end
$fn$;

-- workflows_to_resume: the dead or cancelled workflows that a retry of these child jobs leaves behind.
--
-- Returns  of each line of ancestors that would wait for them again, only the highest, whose retry resumes the others.
-- Locks    none.
create or replace function {schema}.workflows_to_resume(p_ids bigint[]) returns setof bigint
language plpgsql stable security definer set search_path = pg_catalog, pg_temp {pinned_joins} as $fn$
declare
    v_generation bigint[] := p_ids;
    v_reached    bigint[] := '{}';
    v_below      bigint[] := '{}';
    v_awaited    bigint[];
begin
    loop
        select array_agg(distinct w.id), array_agg(m.id) into v_generation, v_awaited
          from (select {failure_handlers.parent_of(x)} as workflow, array_agg(x.id) as ids
                  from (select j.id, j.headers from {schema}.job j where j.id = any (v_generation)
                         union all select d.id, d.headers from {schema}.dead_letter d where d.id = any (v_generation)) x
                 where {failure_handlers.parent_of(x)} < x.id group by 1 offset 0) c
         cross join lateral (select d.id, d.headers from {schema}.dead_letter d
                              where d.id = c.workflow and d.id <> all (p_ids) and d.reason <> 'committed' and not d.headers ? {cancel_header} offset 0) w
         cross join lateral (select unnest(s.jobs) from {schema}.resumed_gathers(w.id, null, case when not w.headers -> {when_dead_header} ? 'held'
                                                                                                  then {schema}.pending_follow_up(w.headers) end) s
                             intersect select unnest(c.ids)) m (id);
        exit when v_generation is null;
        v_reached := v_reached || v_generation;
        v_below := v_below || v_awaited;
    end loop;
    return query select unnest(v_reached) except select unnest(v_below) order by 1;
end
$fn$;

-- advise_on_workflows: tell the client how to resume the workflows of these requeued child jobs. Internal; called by
-- retry_job.
create or replace function {schema}.advise_on_workflows(p_ids bigint[]) returns void
language plpgsql as $fn$
declare
    v_workflows constant bigint[] := array(select {schema}.workflows_to_resume(p_ids) limit 100);
begin
    if v_workflows <> '{}' then
        raise notice 'child jobs were retried without their workflows. To resume those, call retry_job(%)', quote_literal(v_workflows);
    end if;
end
$fn$;
