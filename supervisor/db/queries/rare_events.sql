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
-- Returns  the event, its supervisor and detail (for dead_jobs: queue and kind), and the count.
-- Index    rare_event_pkey, dead_letter_status: one range each.
select e.event, e.supervisor, e.detail, sum(e.n)::bigint from {schema}.rare_event e
 where e.minute > now() - interval '61 minutes' and (e.event = 'interruptions' or e.minute > now() - interval '11 minutes')
 group by 1, 2, 3
 union all
select 'dead_jobs', d.queue collate "C", d.kind collate "C", count(*)
  from (select x.queue, x.kind from {schema}.dead_letter x
         where x.status || '' = 'dead' and x.finished_at > now() - interval '15 minutes'
         order by x.finished_at desc limit %(most)s) d
 group by 2, 3
