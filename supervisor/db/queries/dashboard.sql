-- list_jobs: list jobs next to an id. Jobs below it come latest first, jobs above it earliest first.
--
-- A filter that matches few jobs would have to read all of them. So one call reads the next *window* rows of each table
-- and returns those that match. The next call goes on from the edge.
-- Params   before: only ids below it; null: from the latest on. after: only ids above it; null: `before` applies.
--          living, buried, done: whether to read job, dead_letter and history. queued, running, dead, cancelled: which
--          statuses match. scheduled: if true, only queued jobs that are due later. queue, kind, failure: null matches any.
--          holds: jsonb that the payload must contain. says: text in lower case that must occur in the payload;
--          written: the same text as a JSON string writes it, if that differs; null matches any. window: at least 1.
--          error: text that must occur in the last error. within_s: the job has ended, or else was added, at most so long
--          before `at` (in seconds since 1970; null: now). Jobs that have ended after `at` do not match. Nor do those
--          that have started after it, unless queued jobs match. limit: the most jobs returned. whole: false returns only ids.
-- Returns  edge: the id up to which every table was read; null: all is read. looked: how many rows were read. Then the
--          job: id, status, queue, kind, priority, attempts, max_attempts, crashes, run_at, created_at, started_at,
--          finished_at, reason, last_error, waits_for. There is at least one row; its id is null if no job matches.
-- Place    The column `place` is the id, or the negative id if the ids rise. So the nearest job has the highest place.
-- Locks    none.
-- Index    job_pkey, dead_letter_pkey, history_id, and failed_job_pkey if a failure is given; each from the given id
--          on, so the cost is the same at any depth.
--          Each direction has a select of its own, because only a plan for one fixed order can stop early.
with direction as (
    select case when %(after)s::bigint is null then 1 else -1 end as sign),
seen as materialized (
    select x.id * (select d.sign from direction d) as place, x.source,
           case x.status when 'queued' then %(queued)s::boolean when 'running' then %(running)s::boolean
                         when 'dead' then %(dead)s::boolean when 'cancelled' then %(cancelled)s::boolean else true end
           and (%(scheduled)s::boolean is null or x.due_at is null or x.due_at > now())
           and (%(queue)s::text is null or x.queue = %(queue)s::text)
           and (%(kind)s::text is null or x.kind = %(kind)s::text)
           and (%(failure)s::text is null or coalesce(%(failure)s::text = (
                    select f.failure from {schema}.failed_job f where f.job_id = x.id), false))
           and (%(within_s)s::integer is null
                or x.at >= coalesce(to_timestamp(%(at)s::bigint), now()) - make_interval(secs => %(within_s)s::integer))
           and (%(at)s::bigint is null or x.entered_at is null or x.entered_at < to_timestamp(%(at)s::bigint + 1))
           and (%(error)s::text is null or coalesce(strpos(lower(x.last_error), lower(%(error)s::text)) > 0, false))
           and (%(holds)s::jsonb is null or coalesce(x.payload @> %(holds)s::jsonb, false))
           and (%(says)s::text is null or coalesce(
                    strpos(lower(x.payload::text), %(says)s::text) > 0
                    or case when %(written)s::text is not null
                            then strpos(lower(x.payload::text), %(written)s::text) > 0 else false end, false)) as fits
      from (select j.id, 'job' as source, case when j.lease is null then 'queued' else 'running' end as status,
                   coalesce(g.due_at, j.run_at) as due_at, j.queue, j.kind, j.payload, j.last_error, j.created_at as at,
                   case when not %(queued)s::boolean then j.started_at end as entered_at
              from ((select * from {schema}.job
                      where %(living)s::boolean and %(after)s::bigint is null
                        and id <= coalesce(%(before)s::bigint - 1, 9223372036854775807)
                      order by id desc limit %(window)s::integer)
                    union all
                    (select * from {schema}.job where %(living)s::boolean and id > %(after)s::bigint
                      order by id limit %(window)s::integer)) j
              left join lateral (select g.due_at from {schema}.gated g
                                  where j.gated and g.job_id = j.id and g.gate is not null offset 0) g on true
            union all
            select d.id, 'dead_letter', d.status, null, d.queue, d.kind, d.payload, d.last_error, d.finished_at, d.finished_at
              from ((select * from {schema}.dead_letter
                      where %(buried)s::boolean and %(after)s::bigint is null
                        and id <= coalesce(%(before)s::bigint - 1, 9223372036854775807)
                      order by id desc limit %(window)s::integer)
                    union all
                    (select * from {schema}.dead_letter where %(buried)s::boolean and id > %(after)s::bigint
                      order by id limit %(window)s::integer)) d
            union all
            select h.id, 'history', 'done', null, h.queue, h.kind, h.payload, h.last_error, h.finished_at, h.finished_at
              from ((select * from {schema}.history
                      where %(done)s::boolean and %(after)s::bigint is null
                        and id <= coalesce(%(before)s::bigint - 1, 9223372036854775807)
                      order by id desc limit %(window)s::integer)
                    union all
                    (select * from {schema}.history where %(done)s::boolean and id > %(after)s::bigint
                      order by id limit %(window)s::integer)) h) x),
edge as materialized (
    select (select max(read.last) from (select min(s.place) as last from seen s
                                         group by s.source having count(*) = %(window)s::integer) read) as place,
           (select count(*) from seen) as looked)
select edge.place * direction.sign as edge, edge.looked, found.place * direction.sign as id,
       j.status, j.queue, j.kind, j.priority, j.attempts, j.max_attempts, j.crashes, j.run_at, j.created_at,
       j.started_at, j.finished_at, j.reason, left(j.last_error, 2000) as last_error, j.waits_for
  from edge
 cross join direction
  left join lateral (
       select s.place from seen s
        where s.fits and s.place >= coalesce(edge.place, s.place)
        order by s.place desc limit %(limit)s) found on true
  left join lateral (select * from {schema}.jobs where %(whole)s::boolean and id = found.place * direction.sign offset 0) j on true
 order by found.place desc


-- payload_starts: read how the payloads of some jobs begin.
--
-- Params   ids. chars: the most characters of each. most: a payload that takes more bytes of storage is not read.
-- Returns  id, bytes of storage, the text (null: too large), and whether it is encrypted. No row if it is not kept.
-- Index    job_pkey, dead_letter_pkey, history_id.
select named.id, j.bytes, left(j.payload::text, %(chars)s::integer),
       case when jsonb_typeof(j.payload) = 'object'
            then j.payload ?& '{key_id,encrypted}' and j.payload - 'key_id' - 'encrypted' = '{}' else false end
  from unnest(%(ids)s::bigint[]) as named (id)
 cross join lateral (select pg_column_size(x.payload) as bytes,
                            case when pg_column_size(x.payload) <= %(most)s::integer then x.payload end as payload
                       from {schema}.jobs x where x.id = named.id offset 0) j
 where j.bytes is not null


-- whole_seconds: read the database's clock.
--
-- Returns  the seconds since 1970, rounded down.
select floor(extract(epoch from clock_timestamp()))::bigint


-- named_jobs: read the kinds, queues and counts of queued and running jobs.
--
-- Params   ids.
-- Returns  id, kind, queue, attempts, max_attempts, crashes. Jobs that have ended are missing.
-- Index    job_pkey.
select j.id, j.kind, j.queue, j.attempts, j.max_attempts, j.crashes
  from unnest(%(ids)s::bigint[]) as named (id)
 cross join lateral (select * from {schema}.job j where j.id = named.id offset 0) j


-- holder: find the worker that runs a job, and what was reported about the job.
--
-- Params   id.
-- Returns  the worker's name, the end of its lease, when the job started there, and the job's part of `doing` (null:
--          not reported yet). No row if the job does not run.
-- Index    job_pkey, session_pkey.
select s.name, s.expires_at, j.started_at,
       (select one.job from jsonb_array_elements(
               case when jsonb_typeof(s.doing -> 'jobs') = 'array' then s.doing -> 'jobs' else '[]' end) as one (job)
         where one.job ->> 'id' = j.id::text limit 1)
  from {schema}.job j
  join {schema}.session s on s.id = j.lease
 where j.id = %(id)s::bigint


-- running_jobs: list the jobs that are claimed now, the latest start first.
--
-- No index has the running jobs, because claims must stay cheap. So this reads what workers have reported, and the
-- first rows of each lane, where claimed rows are.
-- Params   window: how many of the first rows of each lane to read. queue, kind, holds, says, written, error, within_s:
--          as in list_jobs. limit: the most rows returned.
-- Returns  looked: how many rows were read; then a job as in list_jobs. There is at least one row; its id is null if
--          nothing runs.
-- Locks    none.
-- Index    job_lane from each lane's start, job_pkey.
with said as (
    select (one.job ->> 'id')::bigint as id
      from {schema}.session s
     cross join lateral jsonb_array_elements(
           case when jsonb_typeof(s.doing -> 'jobs') = 'array' then s.doing -> 'jobs' else '[]' end) as one (job)
     where s.closed_at is null and one.job ->> 'id' ~ '^[0-9]{1,18}$'),
front as materialized (
    select x.id, x.lease
      from (select l.queue, l.priority from {schema}.lane l
             where %(queue)s::text is null or l.queue = %(queue)s::text
             order by l.queue, l.priority limit 1000) l
     cross join lateral (
           select j.id, j.lease from {schema}.job j
            where j.queue = l.queue and j.priority = l.priority and j.run_at <= now()
            order by j.run_at, j.id + 0 limit %(window)s::integer) x),
held as (
    select id from said union select id from front where lease is not null)
select n.looked, j.id, j.status, j.queue, j.kind, j.priority, j.attempts, j.max_attempts, j.crashes, j.run_at, j.created_at,
       j.started_at, j.finished_at, j.reason, left(j.last_error, 2000) as last_error, j.waits_for
  from (select (select count(*) from front) + (select count(*) from said) as looked) n
  left join lateral (
       select j.id, j.started_at
         from held
        cross join lateral (select * from {schema}.job j where j.id = held.id offset 0) j
        where j.lease is not null
          and (%(queue)s::text is null or j.queue = %(queue)s::text)
          and (%(kind)s::text is null or j.kind = %(kind)s::text)
          and (%(within_s)s::integer is null or j.created_at >= now() - make_interval(secs => %(within_s)s::integer))
          and (%(error)s::text is null or strpos(lower(j.last_error), lower(%(error)s::text)) > 0)
          and (%(holds)s::jsonb is null or j.payload @> %(holds)s::jsonb)
          and (%(says)s::text is null or strpos(lower(j.payload::text), %(says)s::text) > 0
                or case when %(written)s::text is not null
                        then strpos(lower(j.payload::text), %(written)s::text) > 0 else false end)
        order by j.started_at desc, j.id desc limit %(limit)s) found on true
  left join lateral (select * from {schema}.jobs where id = found.id offset 0) j on true
 order by found.started_at desc, found.id desc


-- workers: list the workers whose sessions are open, and what they run.
--
-- Params   limit: the most rows returned.
-- Returns  parent (the id of its supervisor, which may have stopped), name, opened_at, seconds until the lease ends,
--          seconds since `doing` was written (null: never), doing.
-- Locks    none. The table has a row for each worker process of the last hour.
select s.parent, s.name, s.opened_at, extract(epoch from s.expires_at - clock_timestamp())::float8,
       extract(epoch from clock_timestamp() - s.seen_at)::float8, s.doing
  from {schema}.session s
 where s.closed_at is null
 order by s.parent, s.name, s.id
 limit %(limit)s


-- tally_lines: count how many jobs ended in which way, for each minute.
--
-- Params   minutes: how many minutes, up to the current one. queues: which queues; null: all queues together.
-- Returns  queue ('' for all together), event, minute (0 is the oldest, minutes - 1 the current one), count.
-- Locks    none.
-- Index    tally_pkey: one range of minutes.
select case when %(queues)s::text[] is null then '' else t.queue end as queue, t.event,
       (%(minutes)s::integer - 1
        - extract(epoch from date_trunc('minute', clock_timestamp()) - t.minute)::integer / 60) as minute,
       sum(t.n)::bigint as n
  from {schema}.tally t
 where t.minute > date_trunc('minute', clock_timestamp()) - make_interval(mins => %(minutes)s::integer)
   and t.minute <= date_trunc('minute', clock_timestamp())
   and (%(queues)s::text[] is null or t.queue = any (%(queues)s::text[]))
 group by 1, 2, 3


-- look: tell all supervisors that a page is being watched, so that they report at once what their workers run.
--
-- Sends    a notification that says for how many seconds. Older releases do not know it. For them it cancels job 0,
--          which does not exist, so it changes nothing.
select pg_notify({channel}, json_build_object('look', %(seconds)s::float8, 'cancel', 0, 'session', 0, 'claims', 0)::text)
