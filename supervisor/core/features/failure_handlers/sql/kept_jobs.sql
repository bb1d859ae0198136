-- The jobs that a deletion by filter keeps, so that no compensation is lost.

-- needed_by_cleanups: those of these jobs that a deletion by filter must keep.
--
-- They are the queued, running or dead jobs of failure handlers, the jobs that those for when_dead handle, and the
-- child jobs of all these at any depth. A when_dead job reads those child jobs' outcomes. A cancelled one has been
-- given up.
-- Locks    none.
create or replace function {schema}.needed_by_cleanups(p_ids bigint[]) returns setof bigint
language plpgsql stable security definer set search_path = pg_catalog, pg_temp {pinned_joins} as $fn$
begin
    return query
    with recursive ancestors (id, ancestor) as (
        select i.id, i.id from unnest(p_ids) as i (id)
         union
        -- A workflow waits for its child jobs, so in job_after it is the child. A done job has only that link.
        select a.id, w.id from ancestors a
         cross join lateral (select l.child from {schema}.job_after l where l.parent = a.ancestor and l.failed = 'gather'
                              union all select {failure_handlers.parent_of(j)} from {schema}.job j where j.id = a.ancestor
                              union all select {failure_handlers.parent_of(d)} from {schema}.dead_letter d where d.id = a.ancestor offset 0) w (id)
         where w.id is not null)
    select distinct a.id from ancestors a
     cross join lateral (select j.headers from {schema}.job j where j.id = a.ancestor
                          union all select d.headers from {schema}.dead_letter d where d.id = a.ancestor offset 0) x
     cross join lateral (values (case when x.headers ?| array[{when_dead_of_header}, {on_failure_of_header}] then a.ancestor end),
                                (case when x.headers ? {when_dead_header} then {schema}.pending_follow_up(x.headers) end)) f (id)
     where f.id is not null
       and not exists (select from {schema}.dead_letter d where d.id = f.id and d.status = 'cancelled' offset 0);
end
$fn$;
