-- The workflows above many jobs at once, for the retries and deletions that must respect them.
--
-- In job_after, `child` waits for `parent`. So in a link of a gather, `child` is the workflow.

-- workflows_above: the ancestors of these jobs that have not succeeded.
--
-- Returns  a row for each job and ancestor. status: queued, running, dead or cancelled.
-- History  It may have dropped a done job's headers. Its link or its cause then names its workflow.
-- Locks    none.
create or replace function {schema}.workflows_above(p_ids bigint[]) returns table (id bigint, workflow bigint, status text)
language plpgsql stable security definer set search_path = pg_catalog, pg_temp {pinned_joins} as $fn$
#variable_conflict use_column
declare
    v_generation bigint[] := p_ids;
    v_parents    jsonb := '{}';  -- by the id of the child
    v_found      jsonb;
    v_done       bigint[];
begin
    while v_generation <> '{}' loop
        select jsonb_object_agg(i.id, {failure_handlers.parent_of(x)}) filter (where {failure_handlers.parent_of(x)} < i.id),
               array_agg(i.id) filter (where x.is_found is null)
          into v_found, v_done
          from unnest(v_generation) as i (id)
          left join lateral (select true as is_found, j.headers from {schema}.job j where j.id = i.id
                              union all select true, d.headers from {schema}.dead_letter d where d.id = i.id offset 0) x on true;
        v_found := coalesce(v_found, '{}');
        if v_done is not null then
            select coalesce(jsonb_object_agg(p.id, p.parent), '{}') || v_found into v_found
              from (select l.parent, l.child from {schema}.job_after l where l.parent = any (v_done) and l.failed = 'gather' and l.joined is not true
                     union all
                    select c.job_id, c.parent from {schema}.cause c where c.job_id = any (v_done) and c.type = 'gather'
                     union all
                    select h.id, {failure_handlers.parent_of(h)} from {schema}.done_jobs(v_done) h) p (id, parent)
             where p.parent < p.id;
        end if;
        -- A job that a handler has enqueued with a copy of its headers is no child job.
        v_found := v_found - array(select c.job_id::text from {schema}.cause c where c.job_id = any (v_generation) and c.type = 'enqueue' and not c.is_gone);
        v_parents := v_parents || v_found;
        v_generation := array(select distinct f.parent::bigint from jsonb_each_text(v_found) as f (id, parent) where not v_parents ? f.parent);
    end loop;
    return query
    with recursive above (id, workflow) as (
        select i.id, (v_parents ->> i.id::text)::bigint from unnest(p_ids) as i (id) where v_parents ? i.id::text
         union
        select a.id, (v_parents ->> a.workflow::text)::bigint from above a where v_parents ? a.workflow::text)
    select unnest(a.ids), a.workflow, w.status
      from (select x.workflow, array_agg(x.id) as ids from above x group by x.workflow) a
     cross join lateral (select case when j.lease is null then 'queued' else 'running' end from {schema}.job j where j.id = a.workflow
                          union all select d.status::text from {schema}.dead_letter d where d.id = a.workflow offset 0) w (status);
end
$fn$;
