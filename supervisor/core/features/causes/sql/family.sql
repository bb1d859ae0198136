-- Reading a job's family. Only the table `cause` is searched, so the size of the history does not matter.
--
-- What must hold   A job has a higher id than its cause, so there are no cycles.

-- ids_by_cause: all jobs that the job p_id has caused, directly or not. Internal; called by find_jobs.
--
-- Index    cause_parent.
create or replace function {schema}.ids_by_cause(p_id bigint) returns bigint[]
language plpgsql stable {pinned_joins} as $fn$
begin
    return array(
        with recursive generation (ids) as (
            select array[p_id]
             union all
            select array(select c.job_id from {schema}.cause c where c.parent = any (g.ids) and c.job_id > c.parent)
              from generation g where g.ids <> '{}')
        select i.id from generation g, unnest(g.ids) as i (id) where i.id <> p_id);
end
$fn$;
