-- silent_jobs: list the running jobs that have shown no progress for a while, with the run times of their kinds.
--
-- Progress A call of job.progress(), or the start or end of a step.
-- Params   least_s: for how many seconds at least. most: the most running jobs that are read, those that began first.
-- Returns  id, kind, queue, seconds since its run began, seconds without progress, its timeout in seconds (null: none),
--          whether it has steps, and as JSON the rows [run_s, runs, done, failed] of the latest 28 periods of six hours
--          in which its kind ran in its queue (null: none). The longest silence comes first.
--          A kind or a queue without rows of its own may have been counted as 'other'.
-- Locks    none.
-- Index    job_pkey for the jobs that supervisors report, so no lane is read. step_pkey and run_stats_pkey only for jobs
--          that are silent.
with reported as materialized (
    select s.id as session, (entry.job ->> 'id')::bigint as id
      from {schema}.session s
     cross join lateral jsonb_array_elements(
           case when jsonb_typeof(s.doing -> 'jobs') = 'array' then s.doing -> 'jobs' else '[]' end) as entry (job)
     where s.closed_at is null and s.expires_at > now() and entry.job ->> 'id' ~ '^[0-9]{1,18}$'
     order by entry.job -> 'started' limit %(most)s),
silent as materialized (
    select j.id, j.kind, j.queue, j.started_at, greatest(j.started_at, j.progress_at, step.at) as since, j.timeout,
           step.at is not null as has_steps
      from reported r
     cross join lateral (
           select j.id, j.kind, j.queue, j.started_at, j.progress_at, j.timeout from {schema}.job j
            where j.id = r.id and j.lease = r.session
              and greatest(j.started_at, j.progress_at) < now() - make_interval(secs => %(least_s)s) offset 0) j
     cross join lateral (select max(greatest(s.began_at, s.ended_at)) from {schema}.step s where s.job_id = j.id) as step (at)),
kind_stats as materialized (
    select k.queue, k.kind,
           (select max((v.kinds -> k.kind -> 'diagnostics' ->> 'timeout_s')::float8)
              from {schema}.handler_version v where v.expires_at > now()) as timeout_s,
           (select history.runs from unnest(array[k.kind, 'other']) as candidate (kind)
             cross join lateral (
                   select json_agg(json_build_array(x.run_s, x.runs, x.done, x.failed)) from (
                       select t.* from generate_series(0, 143) as periods_ago
                        cross join lateral (
                              select t.run_s, t.runs, t.done, t.failed + t.dead as failed from {schema}.run_stats t
                               where t.period_s = 21600 and t.queue = any (array[k.queue, 'other']) and t.kind = candidate.kind
                                 and t.at = date_bin('6 hours', now(), 'epoch') - periods_ago * interval '6 hours'
                                 and t.run_s > 0 offset 0) t
                        limit 28) x) as history (runs)
             where history.runs is not null limit 1) as runs
      from (select distinct queue, kind from silent) k)
select s.id, s.kind, s.queue, extract(epoch from now() - s.started_at)::float8, extract(epoch from now() - s.since)::float8,
       coalesce(extract(epoch from s.timeout)::float8, u.timeout_s), s.has_steps, u.runs::text
  from silent s
  join kind_stats u using (queue, kind)
 where s.since < now() - make_interval(secs => %(least_s)s)
 order by s.since, s.id
