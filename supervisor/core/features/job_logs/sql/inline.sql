-- The SQL for job logs that is pasted into core functions (core/db/schema/functions/seams.sql).


-- ids_with_data(ids): those of these jobs that have logs, and when they expire.
select l.job_id, l.expires_at from {schema}.run_log l where l.job_id = any ($ids)


-- block_writers(): take the lock that store_logs shares, so that no log is stored unseen before a deletion commits.
perform pg_advisory_xact_lock(hashtextextended('pg-supervisor logs ' || {schema_literal}, 0));


-- erase(ids): delete the logs of these jobs.
delete from {schema}.run_log l  -- each job of a batch has the lines of the whole call
 where l.call_id = any (array(select x.call_id from {schema}.run_log x where x.job_id = any ($ids)));
delete from {schema}.run_log l where l.job_id = any ($ids);


-- prune(now, limit): the retention task for expired logs.
when 'logs' then
    delete from {schema}.run_log l where l.ctid = any (array(
        select x.ctid from {schema}.run_log x where x.expires_at < $now order by x.expires_at limit $limit for update skip locked));
