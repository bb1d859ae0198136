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
        with recursive family (id) as (
            select p_id
             union all
            select c.job_id from family f
             cross join lateral (select x.job_id from {schema}.cause x where x.parent = f.id offset 0) c where c.job_id > f.id)
        select f.id from family f where f.id <> p_id);
end
$fn$;
