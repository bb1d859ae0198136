-- The captured log lines of each run.

-- store_logs: store what runs have logged so far, and delete the oldest logs of jobs that have too many.
--
-- It checks no lease, because each run has its own row and lines logged after a lost lease are still useful. Calls may
-- be repeated or arrive late: a log is never overwritten by an older version. Logs of deleted jobs are dropped, along
-- with their copies under the other jobs of the same batch.
--
-- Params   p_worker: its name. p_for_s: how many seconds logs are kept. p_most: how many runs are kept per job. The
--          next six arrays are parallel, with each run once. p_calls: the id of the batch handler's call, or null.
--          p_members, p_member_calls: all jobs of these calls, and the call of each.
--          p_logged: how many lines each run has logged, including omitted ones.
-- Locks    rows of run_log, those of other workers with SKIP LOCKED. It waits for transactions that delete jobs.
-- Index    run_log_pkey.
create or replace function {schema}.store_logs(
    p_worker text, p_for_s float8, p_most integer,
    p_ids bigint[], p_claims bigint[], p_attempts integer[], p_logged bigint[], p_lines text[],
    p_calls bigint[] default null, p_members bigint[] default null, p_member_calls bigint[] default null
) returns void
language plpgsql {pinned_scans} as $fn$
declare
    v_expires_at   constant timestamptz := clock_timestamp() + make_interval(secs => p_for_s);
    v_id           bigint;
    v_deleted_jobs bigint[];
    v_erased_calls bigint[] := '{}';
begin
    perform pg_advisory_xact_lock_shared(hashtextextended('pg-supervisor logs ' || {schema_literal}, 0));
    if cardinality(p_members) > 0 then
        v_erased_calls := array(select distinct m.call_id from unnest(p_members, p_member_calls) as m (id, call_id)
                           where exists (select from {schema}.deleted_job x where x.id = m.id offset 0));
        if v_erased_calls <> '{}' then  -- other jobs of the call may have been stored before the deleted one
            delete from {schema}.run_log l where l.job_id = any (p_members) and l.call_id = any (v_erased_calls);
        end if;
    end if;
    v_deleted_jobs := array(select x.id from {schema}.deleted_job x where x.id = any (p_ids));
    insert into {schema}.run_log as l (job_id, claims, attempt, logged, lines, call_id, worker, expires_at)
    select r.*, p_worker, v_expires_at
      from (select unnest(p_ids), unnest(p_claims), unnest(p_attempts), unnest(p_logged), unnest(p_lines), unnest(p_calls))
           as r (id, claims, attempt, logged, lines, call_id)
     where r.id <> all (v_deleted_jobs)
       and (r.call_id is null or r.call_id <> all (v_erased_calls))
        on conflict (job_id, claims) do update
       set logged = excluded.logged, lines = excluded.lines, expires_at = excluded.expires_at
     where l.logged <= excluded.logged;
    perform {schema}.keep_tags_of_done(p_ids);
    for v_id in select distinct r.id from unnest(p_ids, p_claims) as r (id, claims) where p_most < any (p_claims) and r.claims > p_most loop
        delete from {schema}.run_log l where l.job_id = v_id and l.claims = any (array(
            select x.claims from {schema}.run_log x where x.job_id = v_id
             order by x.claims desc offset p_most for update skip locked));
    end loop;
end
$fn$;
