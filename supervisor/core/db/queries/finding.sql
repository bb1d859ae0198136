-- find_jobs: read the next jobs, and return those that match a filter. See functions/079_filter.sql.
--
-- Params   as those of the function. whole: also return the line of a list for each job.
-- Returns  one row: ids, edge, looked, and the lines as JSON text (null: none), in the order of ids.
-- Index    job_pkey, dead_letter_pkey, history_id.
select f.ids, f.edge, f.looked,
       (select json_agg(j order by case when %(after)s::bigint is null then -j.id else j.id end)::text
         from (select id, status, queue, kind, priority, attempts, max_attempts, crashes, run_at, created_at, started_at,
                      finished_at, reason, {short_last_error} as last_error, waits_for {listed_columns}, {row_is_waiting} as waiting,
                      {row_waiting_steps} as waiting_steps
                 from {schema}.jobs_of(f.ids) jobs) j
         where %(whole)s::boolean)
  from {schema}.find_jobs(%(filter)s::jsonb, %(after)s::bigint, %(upto)s::bigint, %(among)s::bigint[], %(window)s::integer,
                          %(most)s::integer) f


-- last_id: read the highest job id. A long command leaves out jobs above it, so that it ends while new jobs are added.
--
-- Returns  one row: the id (0 when there are no jobs), and the database's time in whole seconds since 1970.
-- Index    job_pkey, dead_letter_pkey, history_id, kept_tags_pkey, from their upper ends.
select greatest((select max(id) from {schema}.job), (select max(id) from {schema}.dead_letter),
                ({schema}.done_span(null, null, 1, '-infinity')).highest, {schema}.last_gone_id(), 0),
       floor(extract(epoch from clock_timestamp()))::bigint


-- claimed_ids: find the jobs that may be claimed now.
--
-- No index has the running jobs, because claims must stay cheap. So this reads what workers have reported, and the
-- first rows of each lane, where claimed rows are.
-- Params   rows: how many rows to read from the lanes together; each gets 50 to 1,000 of them. queue: null reads all lanes.
-- Returns  one row: the ids, and how many rows were read.
-- Locks    none.
-- Index    job_lane from each lane's start.
with reported as (
    select (entry.job ->> 'id')::bigint as id
      from {schema}.session s
     cross join lateral jsonb_array_elements(
           case when jsonb_typeof(s.doing -> 'jobs') = 'array' then s.doing -> 'jobs' else '[]' end) as entry (job)
     where s.closed_at is null and entry.job ->> 'id' ~ '^[0-9]{1,18}$'),
front as materialized (
    select x.id, x.lease
      from (select l.queue, l.priority from {schema}.lane l
             where %(queue)s::text is null or l.queue = %(queue)s::text
             order by l.queue, l.priority limit 1000) l
     cross join lateral (
           select j.id, j.lease from {schema}.job j
            where j.queue = l.queue and j.priority = l.priority and j.run_at <= now()
            order by j.run_at, j.id + 0
            limit (select greatest(50, least(1000, %(rows)s::integer / greatest(1, count(*)))) from {schema}.lane)) x)
select array(select id from reported union select id from front where lease is not null),
       (select count(*) from front) + (select count(*) from reported)


-- names_in_use: list the kinds and the queues that a filter can suggest.
--
-- Those of done jobs come from the statistics, because today's history has no index for them.
-- Params   most: the most names of each sort. period_s: the longest period of run_stats. stats: how many of its rows to
--          read. other: the name under which it sums up what exceeds its limit on names.
-- Returns  one row: kinds, queues; both sorted.
-- Index    job_by_kind, dead_letter_by_kind, dead_letter_by_queue: one entry for each name, and none until
--          0048_filters.sql has built its last index. run_stats_pkey from its upper end.
with recursive start (name) as (
    select ''::text collate "POSIX" where to_regclass('{schema}.history_by_key') is not null),
queued_kinds (name) as (
    select name from start
     union all
    select (select j.kind collate "POSIX" from {schema}.job j where j.kind collate "POSIX" > k.name order by 1 limit 1)
      from queued_kinds k where k.name is not null),
dead_kinds (name) as (
    select name from start
     union all
    select (select d.kind collate "POSIX" from {schema}.dead_letter d where d.kind collate "POSIX" > k.name order by 1 limit 1)
      from dead_kinds k where k.name is not null),
dead_queues (name) as (
    select name from start
     union all
    select (select d.queue collate "POSIX" from {schema}.dead_letter d where d.queue collate "POSIX" > q.name order by 1 limit 1)
      from dead_queues q where q.name is not null),
in_stats as (
    select distinct nullif(s.kind, %(other)s::text) as kind, nullif(s.queue, %(other)s::text) as queue
      from (select kind, queue from {schema}.run_stats where period_s = %(period_s)s::integer
             order by at desc limit %(stats)s::integer) s)
select array(select name
               from ((select name from queued_kinds limit %(most)s::integer + 1)
                     union (select name from dead_kinds limit %(most)s::integer + 1)
                     union select kind collate "POSIX" from in_stats
                     union select jsonb_object_keys(kinds) from {schema}.handler_version) k
              where name <> '' order by name limit %(most)s::integer),
       array(select name
               from ((select name from dead_queues limit %(most)s::integer + 1)
                     union select queue collate "POSIX" from in_stats
                     union select queue collate "POSIX" from {schema}.lane) q
              where name <> '' order by name limit %(most)s::integer)
