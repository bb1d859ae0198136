-- add_run_stats: add what workers have counted to the rows of each period.
--
-- Params   rows: a JSON array of objects with the columns of run_stats, each key once. `at` is in seconds since 1970.
-- Locks    the changed rows, in the order of the key. So supervisors that add at the same time cannot deadlock.
-- Index    run_stats_pkey.
insert into {schema}.run_stats as s (period_s, at, queue, kind, done, failed, crashed, dead, run_s, runs, wait_s, waits)
select r.period_s, to_timestamp(r.at), r.queue, r.kind, r.done, r.failed, r.crashed, r.dead, r.run_s, r.runs, r.wait_s, r.waits
  from json_to_recordset(%(rows)s::json) as r (
       period_s integer, at bigint, queue text, kind text, done bigint, failed bigint, crashed bigint, dead bigint,
       run_s float8, runs bigint[], wait_s float8, waits bigint[])
 order by 1, 2, 3, 4
    on conflict (period_s, at, queue, kind) do update
   set done = s.done + excluded.done, failed = s.failed + excluded.failed, crashed = s.crashed + excluded.crashed,
       dead = s.dead + excluded.dead, run_s = s.run_s + excluded.run_s, wait_s = s.wait_s + excluded.wait_s,
       runs = array(select b.old_count + b.added_count from unnest(s.runs, excluded.runs) as b (old_count, added_count)),
       waits = array(select b.old_count + b.added_count from unnest(s.waits, excluded.waits) as b (old_count, added_count))


-- run_sums: add up a range of time, once for each period and once for each queue or kind.
--
-- Params   period_s. first: the start of the first period, in seconds since 1970. points: how many periods.
--          queue, kind: null matches any. by: 'queue' or 'kind'.
-- Returns  the start of a period or the name (the other is null), then done, failed, crashed, dead, run_s, runs, wait_s,
--          waits. Each bucket has a sum of its own, because unnest would make 15 rows of each.
-- Locks    none.
-- Index    run_stats_pkey: one range.
select extract(epoch from at)::bigint, name,
       sum(done)::bigint, sum(failed)::bigint, sum(crashed)::bigint, sum(dead)::bigint,
       sum(run_s),
       array[sum(runs[1]), sum(runs[2]), sum(runs[3]), sum(runs[4]), sum(runs[5]), sum(runs[6]), sum(runs[7]), sum(runs[8]),
             sum(runs[9]), sum(runs[10]), sum(runs[11]), sum(runs[12]), sum(runs[13]), sum(runs[14]), sum(runs[15])]::bigint[],
       sum(wait_s),
       array[sum(waits[1]), sum(waits[2]), sum(waits[3]), sum(waits[4]), sum(waits[5]), sum(waits[6]), sum(waits[7]),
             sum(waits[8]), sum(waits[9]), sum(waits[10]), sum(waits[11]), sum(waits[12]), sum(waits[13]), sum(waits[14])]::bigint[]
  from (select s.*, case %(by)s::text when 'queue' then s.queue else s.kind end as name
          from {schema}.run_stats s
         where s.period_s = %(period_s)s::integer and s.at >= to_timestamp(%(first)s::bigint)
           and s.at < to_timestamp(%(first)s::bigint + %(points)s::integer * %(period_s)s::integer)
           and (%(queue)s::text is null or s.queue = %(queue)s::text)
           and (%(kind)s::text is null or s.kind = %(kind)s::text)) x
 group by grouping sets (at, name)


-- run_lines: count the good and the bad ends of some queues or kinds over time.
--
-- Params   as for run_sums. names: which queues or kinds. bar_s: the seconds of one count, a multiple of period_s.
-- Returns  name, bar (0 is the oldest), done, and failed + crashed + dead.
-- Locks    none.
-- Index    run_stats_pkey: one range.
select case %(by)s::text when 'queue' then s.queue else s.kind end,
       (date_part('epoch', s.at)::bigint - %(first)s::bigint) / %(bar_s)s::integer,
       sum(s.done)::bigint, sum(s.failed + s.crashed + s.dead)::bigint
  from {schema}.run_stats s
 where s.period_s = %(period_s)s::integer and s.at >= to_timestamp(%(first)s::bigint)
   and s.at < to_timestamp(%(first)s::bigint + %(points)s::integer * %(period_s)s::integer)
   and (%(queue)s::text is null or s.queue = %(queue)s::text)
   and (%(kind)s::text is null or s.kind = %(kind)s::text)
   and case %(by)s::text when 'queue' then s.queue else s.kind end = any (%(names)s::text[])
 group by 1, 2


-- add_rare_events: add to the counts of the current minute. So what happened during an outage is still recent after it.
--
-- Params   rows: a JSON array of objects with event, supervisor, detail and n, each key once.
-- Locks    the changed rows, in the order of the key. So supervisors that add at the same time cannot deadlock.
-- Index    rare_event_pkey.
insert into {schema}.rare_event as e (minute, event, supervisor, detail, n)
select date_trunc('minute', now()), r.event, r.supervisor, r.detail, r.n
  from json_to_recordset(%(rows)s::json) as r (event text, supervisor text, detail text, n bigint)
 order by 2, 3, 4
    on conflict (minute, event, supervisor, detail) do update set n = e.n + excluded.n


-- recent_events: count the interruptions of the last hour, the other rare events of the last 10 minutes, and the jobs
-- that have died in the last 15 minutes.
--
-- Params   most: the most dead jobs to read, the latest first.
-- Returns  the event, its supervisor and detail (for dead_jobs: queue and kind), and the count. A workflow that has
--          failed because of a child job that is still dead counts as 0 (blame_children).
-- Index    rare_event_pkey, dead_letter_status: one range each.
select e.event, e.supervisor, e.detail, sum(e.n)::bigint from {schema}.rare_event e
 where e.minute > now() - interval '61 minutes' and (e.event = 'interruptions' or e.minute > now() - interval '11 minutes')
 group by 1, 2, 3
 union all
select 'dead_jobs', d.queue collate "C", d.kind collate "C",
       count(*) filter (where not exists (select from {schema}.dead_letter c where c.id = d.cause and c.status = 'dead' offset 0))
  from (select x.queue, x.kind, (x.errors -> -1 ->> 'cause')::bigint as cause from {schema}.dead_letter x
         where x.status || '' = 'dead' and x.finished_at > now() - interval '15 minutes'
         order by x.finished_at desc limit %(most)s) d
 group by 2, 3
