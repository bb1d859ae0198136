-- payload_starts: read how the payloads of some jobs begin.
--
-- Params   ids. chars: the most characters of each. most: a payload that takes more bytes of storage is not read.
-- Returns  id, bytes of storage, the text (null: too large), and whether it is encrypted. No row if it is not kept.
-- Index    job_pkey, dead_letter_pkey, history_id.
select j.id, j.bytes, left(j.payload::text, %(chars)s::integer),
       case when jsonb_typeof(j.payload) = 'object'
            then j.payload ?& '{key_id,encrypted}' and j.payload - 'key_id' - 'encrypted' = '{}' else false end
  from (select x.id, pg_column_size(x.payload) as bytes,
               case when pg_column_size(x.payload) <= %(most)s::integer then x.payload end as payload
          from {schema}.jobs_of(%(ids)s::bigint[]) x offset 0) j
 where j.bytes is not null


-- with_new_keys: find the jobs with a compensated step, which gets a new idempotency key when a retry repeats it.
--
-- Params   ids.
-- Returns  id.
-- Index    past_step_pkey.
select i.id from unnest(%(ids)s::bigint[]) as i (id)
 where exists (select from {schema}.past_step s where s.job_id = i.id and s.undone_at is not null offset 0)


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
  from unnest(%(ids)s::bigint[]) as requested (id)
 cross join lateral (select * from {schema}.job j where j.id = requested.id offset 0) j


-- holder: find the worker that runs a job, and what was reported about the job.
--
-- Params   id.
-- Returns  the worker's name, the end of its lease, when the job started there, and the job's part of `doing` (null:
--          not reported yet). No row if the job does not run.
--          session.doing is the latest report of what the worker runs.
-- Index    job_pkey, session_pkey.
select s.name, s.expires_at, j.started_at,
       (select entry.job from jsonb_array_elements(
               case when jsonb_typeof(s.doing -> 'jobs') = 'array' then s.doing -> 'jobs' else '[]' end) as entry (job)
         where entry.job ->> 'id' = j.id::text limit 1)
  from {schema}.job j
  join {schema}.session s on s.id = j.lease
 where j.id = %(id)s::bigint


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
        - extract(epoch from date_trunc('minute', statement_timestamp()) - t.minute)::integer / 60) as minute,
       sum(t.n)::bigint as n
  from {schema}.tally t
 where t.minute > date_trunc('minute', statement_timestamp()) - make_interval(mins => %(minutes)s::integer)
   and t.minute <= date_trunc('minute', statement_timestamp())
   and (%(queues)s::text[] is null or t.queue = any (%(queues)s::text[]))
 group by 1, 2, 3


-- look: tell all supervisors that a page is being watched, so that they report at once what their workers run.
--
-- Sends    a notification that says for how many seconds.
select pg_notify({channel}, json_build_object('look', %(seconds)s::float8)::text)


-- note_submission: record that a form is being carried out, or store the answer to it (functions/085_submissions.sql).
select {schema}.note_submission(%(name)s::text, %(value)s::jsonb)


-- submission_answer: read the answer to a form that has been carried out.
--
-- Params   name: the form's key.
-- Returns  the answer. No row if there is none yet.
-- Index    submission_pkey.
select s.answer from {schema}.submission s where s.key = %(name)s::text and s.answer is not null


-- take_turn: wait until no other form is comparing and changing things of this sort.
--
-- Params   name: a noun such as "queue".
-- Locks    an advisory lock, until the transaction ends. Operators have no right to lock the rows themselves.
select pg_advisory_xact_lock(hashtextextended('pg-supervisor form ' || %(name)s::text, 0))


-- job_versions: read what a command for a job depends on.
--
-- Params   ids. most: a payload that takes more bytes of storage is not read.
-- Returns  id, status, finished_at, run_at, queue, priority, and a digest of the payload (null: too large, or not kept).
-- Index    job_pkey, dead_letter_pkey, history_id.
select j.id, j.status, j.finished_at, j.run_at, j.queue, j.priority,
       case when pg_column_size(j.payload) <= %(most)s::integer then left(md5(j.payload::text), 8) end
  from {schema}.jobs_of(%(ids)s::bigint[]) j


-- job_groups: count jobs by kind, status and error.
--
-- Params   ids.
-- Returns  kind, status, the first line of the last error ('' if none), how many jobs, and how many of them were cancelled
--          before a due time that is still to come.
-- Index    job_pkey, dead_letter_pkey, history_id.
select j.kind, j.status, coalesce(left(split_part(j.last_error, E'\n', 1), 200), ''), count(*),
       count(*) filter (where j.status = 'cancelled' and j.run_at > now() and j.run_at < '9999-01-01')
  from {schema}.jobs_of(%(ids)s::bigint[]) j
 group by 1, 2, 3


-- recent_failures: count the jobs whose last failure was in the last minutes, whatever the name of their queue.
--
-- Params   minutes: how many minutes, up to the current one. most: the most dead jobs to read, and the most retried ones.
-- Returns  queue, 'dead' or 'failed' (it was tried again), minute (as in tally_lines), count.
-- Index    dead_letter_status and failed_job_old, from their latest ends; job_pkey, dead_letter_pkey, history_id.
with since as (select date_trunc('minute', statement_timestamp()) - make_interval(mins => %(minutes)s::integer - 1) as at),
retried as materialized (
    select f.job_id, f.at from {schema}.failed_job f where not f.dead and f.at >= (table since) order by f.at desc limit %(most)s)
select x.queue, x.event, floor(extract(epoch from x.at - (table since)) / 60)::integer, count(*)
  from ((select d.queue, 'dead', d.finished_at from {schema}.dead_letter d
          where d.status || '' = 'dead' and d.finished_at >= (table since) order by d.finished_at desc limit %(most)s)
        union all
        select j.queue, 'failed', r.at from {schema}.jobs_of(array(select job_id from retried)) j join retried r on r.job_id = j.id
       ) as x (queue, event, at)
 group by 1, 2, 3
