-- job_logs: the logs of the latest runs of one job, the latest first.
--
-- Index    run_log_pkey.
select l.claims, l.attempt, l.worker, l.logged, l.lines
  from {schema}.run_log l
 where l.job_id = %(id)s::bigint and l.expires_at > now()
 order by l.claims desc
 limit %(most)s
