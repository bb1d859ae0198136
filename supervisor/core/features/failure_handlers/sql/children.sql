-- Finding the child jobs of a workflow, and keeping what its compensation needs to know about them.
--
-- In job_after, `child` waits for `parent`. So in a link of a gather, `child` is the workflow.

-- gathers_of: the present and past gathers of jobs in any state. Internal.
create or replace function {schema}.gathers_of(p_ids bigint[])
returns table (workflow bigint, kind text, name text, number integer, members bigint[], undone_at timestamptz, is_past boolean)
language plpgsql stable rows 1 {pinned_joins} as $fn$
declare
    v_done constant bigint[] := array(select i.id from unnest(p_ids) as i (id) where {schema}.kind_of_ended(i.id) is null);
begin
    return query
    select s.job_id, {schema}.kind_of_ended(s.job_id), s.name::text, s.number, s.jobs, null::timestamptz, (s.origin = {forgotten_origin}) is true
      from {schema}.step s where s.job_id = any (p_ids) and s.jobs is not null
     union all
    select s.job_id, {schema}.kind_of_ended(s.job_id), s.name::text, s.number, s.jobs, s.undone_at, true
      from {schema}.past_step s where s.job_id = any (p_ids) and s.jobs is not null;
    if v_done <> '{}' then
        return query
        select h.id, h.kind::text, e.name, e.number, e.jobs, e.undone_at, true from {schema}.done_jobs(v_done) h
         cross join lateral json_to_recordset(h.steps) as e (name text, number integer, jobs bigint[], undone_at timestamptz)
         where e.jobs is not null;
    end if;
end
$fn$;

-- descendants_of: the child jobs that these workflows have enqueued, recursively, including replaced ones. Internal.
--
-- A child job that has succeeded counts too, because it may have handled the failure of its own child.
create or replace function {schema}.descendants_of(p_ids bigint[]) returns bigint[]
language plpgsql stable {pinned_joins} as $fn$
declare
    v_descendants bigint[] := '{}';
begin
    while p_ids <> '{}' loop
        p_ids := array(
            select distinct m.id from {schema}.gathers_of(p_ids) g cross join lateral unnest(g.members) as m (id)
             where m.id > g.workflow and not exists (
                   select from (select j.headers from {schema}.job j where j.id = m.id
                                 union all select d.headers from {schema}.dead_letter d where d.id = m.id) x
                    where x.headers ->> {parent_header} is distinct from g.workflow::text offset 0));
        v_descendants := v_descendants || p_ids;
    end loop;
    return v_descendants;
end
$fn$;

-- child_record: a child job for its workflow's compensation (ChildRecord in core/model/child_job.py). Internal.
create or replace function {schema}.child_record(p_kind text, p_created_at timestamptz, p_headers jsonb, p_payload jsonb) returns jsonb
language sql stable as $fn$
    select jsonb_build_object('kind', p_kind, 'created_s', extract(epoch from p_created_at), 'restarts', p_headers -> {round_header},
                              'seed', p_headers -> {seed_header}, 'stored', p_payload)
$fn$;

-- record_children: keep what the compensation of a new gather will need, because the history may not. Internal; called
-- by begin_gather.
create or replace function {schema}.record_children(p_id bigint, p_name text, p_members bigint[]) returns void
language plpgsql {pinned_joins} as $fn$
declare
    v_declared constant jsonb := (select f.job from {schema}.follow_up f where f.kind = (select j.kind from {schema}.job j where j.id = p_id));
begin
    if v_declared -> 'wants_kind' ? p_name then
        update {schema}.job_after l
           set member = (select {schema}.child_record(j.kind, j.created_at, j.headers,
                                             case when v_declared -> 'wants_child' ? p_name then j.payload end) from {schema}.job j where j.id = l.parent)
         where l.parent = any (p_members) and l.child + 0 = p_id and l.member is null;
    end if;
end
$fn$;
