-- needs: list what jobs lack or have lacked lately. See core/features/needs/sql/circuit_breaker.sql. Points in time are
-- returned as texts.
select n.name, n.state, to_json(n.since) #>> '{}', to_json(n.until) #>> '{}', n.closed_by, n.waiting, n.error,
       greatest(0, extract(epoch from clock_timestamp() - n.since))::float8
  from {schema}.needs() n


-- need_of_job: the name of the need that a job waits for; no row if there is none.
select w.need from {schema}.need_job w where w.job_id = %(id)s and coalesce(w.waits, false) and not w.need ^@ {paused_prefix}


-- close_need: hold the jobs that need something. See core/features/needs/sql/circuit_breaker.sql.
select {schema}.close_need(%(name)s, make_interval(secs => %(for_s)s::float8), coalesce(%(by)s::text, session_user))


-- needs_of_jobs: the same as need_of_job, for each of these jobs.
select j.id, w.need from unnest(%(ids)s::bigint[]) as j (id)
 cross join lateral (select x.need, x.waits from {schema}.need_job x where x.job_id = j.id offset 0) w
 where coalesce(w.waits, false) and not w.need ^@ {paused_prefix}
