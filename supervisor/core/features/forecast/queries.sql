-- recent_runs: add up the runs that ended within the last 15 minutes, by lane and kind.
--
-- Params   pages: the most pages of the history that are read, from its end.
-- Returns  queue, priority, kind, number of runs, seconds that they took together, their times as JSON (from the shortest
--          to the longest as 21 evenly spaced quantiles), the seconds that all these rows cover, and as JSON how
--          long ago the latest 100, 50, 20, 10, 3 and 1 percent of the runs began.
-- Locks    none.
-- Index    none: rows are only ever added at the end of a partition, so its last pages hold the latest runs.
with days as (  -- the partitions that cover the 15 minutes, and the page of each at which to start
    select d.since, (sum(pg_relation_size(c.oid)) over (order by d.since desc))::bigint
                    / current_setting('block_size')::integer - %(pages)s::integer as first_page
      from generate_series(date_trunc('day', now() - interval '15 minutes', 'UTC'), now(), interval '24 hours') as d (since)
      join pg_class c on c.relname = ('history_' || to_char(d.since at time zone 'UTC', 'YYYYMMDD'))::name
      join pg_namespace n on n.oid = c.relnamespace and n.nspname = {schema_literal}
), recent as materialized (
    select h.*
      from days
     cross join lateral {lookup.done_lately(greatest(now() - interval '15 minutes', days.since), days.since + interval '24 hours',
                                             greatest(0, days.first_page))} h)
select r.queue, r.priority, r.kind, count(*), sum(r.took_s),
       to_json(percentile_disc(array[0, .05, .1, .15, .2, .25, .3, .35, .4, .45, .5, .55, .6, .65, .7, .75, .8, .85, .9, .95, 1])
               within group (order by r.took_s))::text,
       (select extract(epoch from clock_timestamp() - min(x.started_at))::float8 from recent x),
       to_json(percentile_disc(array[1, .5, .2, .1, .03, .01])
               within group (order by extract(epoch from statement_timestamp() - r.started_at)::float8))::text
  from recent r
 group by r.queue, r.priority, r.kind


-- forecast_job: read what a forecast needs to know of a job.
--
-- Params   id.
-- Returns  the time, status, queue, priority, kind, run_at, started_at, finished_at, what it waits for, whether it runs
--          alone next, and as JSON each supervisor's slots, queues, capacities, bottlenecks and what the job's kind
--          waits for there. Times are seconds since 1970. No row: there is no such job.
-- Locks    none.
-- Index    job_pkey, dead_letter_pkey, history_id.
select extract(epoch from clock_timestamp())::float8, v.status, v.queue, v.priority, v.kind,
       extract(epoch from v.run_at)::float8, extract(epoch from v.started_at)::float8, extract(epoch from v.finished_at)::float8,
       v.waits_for, v.suspect,
       (select coalesce(jsonb_agg(jsonb_build_object(
                   'slots', case when jsonb_typeof(p.detail -> 'slots') = 'number' and jsonb_typeof(p.detail -> 'workers') = 'array'
                                 then (p.detail -> 'slots')::integer * coalesce(  -- a dead worker is soon replaced
                                      (p.detail ->> 'processes')::integer, jsonb_array_length(p.detail -> 'workers')) else 0 end,
                   'queues', p.detail -> 'queues', 'excluded_queues', p.detail -> 'excluded_queues',
                   'capacities', p.detail -> 'capacities', 'bottlenecks', p.detail -> 'bottlenecks',
                   'kind_waits_for', p.detail -> 'kinds_wait' -> v.kind)), '[]')::text
          from {schema}.parent p
         where p.expires_at > clock_timestamp() and p.state not like 'drain%%')
  from {lookup.jobs_of(array[%(id)s::bigint])} v


-- jobs_before: count the queued jobs that start before a job of the same queue, by kind.
--
-- Params   id: the job. most: the most jobs that are counted per lane.
-- Returns  kind, count, and for how many seconds the oldest of them has been due.
-- Locks    none.
-- Index    job_pkey, then job_lane from each lane's mark on.
select b.kind, count(*), extract(epoch from statement_timestamp() - min(b.due_at))::float8
  from {schema}.job t
  join {schema}.lane l on l.queue = t.queue and l.priority <= t.priority
 cross join lateral (
       select j.kind, greatest(j.run_at, j.created_at) as due_at from {schema}.job j
        where j.queue = l.queue and j.priority = l.priority and j.lease is null
          and j.run_at <= greatest(now(), t.run_at)
          and (j.run_at, j.id + 0) >= (l.mark_at, l.mark_id)
          and (l.priority < t.priority or (j.run_at, j.id + 0) < (t.run_at, t.id))
        order by j.run_at, j.id + 0 limit %(most)s) b
 where t.id = %(id)s::bigint
 group by b.kind
