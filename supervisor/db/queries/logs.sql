-- store_logs: store what runs have logged so far. See functions/056_logs.sql.
select {schema}.store_logs(
    %(worker)s, %(for_s)s, %(most)s,
    %(ids)s::bigint[], %(claims)s::bigint[], %(attempts)s::integer[], %(logged)s::bigint[], %(lines)s::text[],
    %(calls)s::bigint[], %(members)s::bigint[], %(member_calls)s::bigint[])


-- job_logs: the logs of the latest runs of one job, the latest first.
--
-- Index    run_log_pkey.
select l.claims, l.attempt, l.worker, l.logged, l.lines
  from {schema}.run_log l
 where l.job_id = %(id)s::bigint and l.expires_at > now()
 order by l.claims desc
 limit %(most)s
