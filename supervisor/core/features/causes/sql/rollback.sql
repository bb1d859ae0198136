-- Going back to release 0.10, which does not know seeds (seeds.sql).

-- prepare_rollback: prepare a rollback to release 0.10, which would give some jobs other idempotency keys.
--
-- For the next 24 hours, new scheduled runs, child jobs and failure handlers get keys that both releases compute alike.
-- Returns  the queued, running, dead and cancelled jobs that only this release may run. Roll back when none of them is
--          queued or running, and do not retry the others on 0.10.
-- Rights   as retry_job.
create or replace function {schema}.prepare_rollback() returns table (id bigint, kind text, status text)
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
#variable_conflict use_column
begin
    insert into {schema}.past_release values ('rollback', clock_timestamp() + interval '24 hours')
        on conflict (release) do update set until = excluded.until;
    return query
    select j.id, j.kind, j.status
      from (select x.id, x.kind, case when x.lease is null then 'queued' else 'running' end as status, x.headers from {schema}.job x
             union all select d.id, d.kind, d.status, d.headers from {schema}.dead_letter d) j
     where {schema}.own_seed(j.id, j.headers) is not null
        -- A compensation that takes a ChildJob derives the keys of that job.
        or exists (select from {schema}.job_after l where l.child in (j.id, {failure_handlers.ended_of(j)}) and l.member ->> 'seed' is not null)
     order by j.id;
end
$fn$;
