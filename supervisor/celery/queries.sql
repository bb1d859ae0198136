-- celery_put: store a value. This and the next twelve call celery/sql/task_state.sql.
select {schema}.celery_put(%(key)s, %(value)s::json, %(final)s, %(keep_s)s::float8)


-- celery_get: the values of keys.
select g.key, g.value from {schema}.celery_get(%(keys)s::text[]) g


-- celery_has: whether any key has a prefix, and the time of this answer.
select {schema}.celery_has(%(key)s), extract(epoch from now())::float8


-- celery_swap: replace a value, unless it has changed.
select {schema}.celery_swap(%(key)s, %(old)s::text, %(value)s::json)


-- celery_expire: set when a key expires.
select {schema}.celery_expire(%(key)s, %(keep_s)s::float8)


-- celery_forget: erase a key.
select true from {schema}.celery_forget(%(key)s)


-- celery_size_chord: set the size of a chord, or add to it.
select true from {schema}.celery_size_chord(%(key)s, %(size)s::int, %(more)s::int, %(keep_s)s::float8)


-- celery_end_member: store how a member of a chord has ended.
select {schema}.celery_end_member(%(key)s, %(part)s, %(value)s::json, %(final)s, %(keep_s)s::float8)


-- celery_cancel: cancel the jobs of tasks.
select {schema}.celery_cancel(%(keys)s::text[], %(kill)s)


-- celery_revoke: cancel the jobs of waiting tasks, and perhaps stop running ones.
select {schema}.celery_cancel(%(keys)s::text[], %(kill)s, %(kill_after_s)s::float8)


-- celery_uncommitted: whether the open transaction has added one of these tasks.
select {schema}.celery_uncommitted(%(keys)s::text[])


-- celery_fill: give a job that this transaction has added its large payload.
select true from {schema}.celery_fill(%(id)s::bigint, %(payload)s::jsonb)


-- celery_nodes: the supervisors that have Celery tasks. This and the next four call celery/sql/inspect.sql.
select to_json(n)::text from {schema}.celery_nodes() n


-- celery_queues: the queues that are in use.
select {schema}.celery_queues()


-- celery_requests: the tasks that workers hold, or those that are due later.
select to_json(r)::text from {schema}.celery_requests(%(which)s, %(keys)s::text[], %(most)s::int) r


-- celery_revoked: the ids that were revoked lately.
select {schema}.celery_revoked(%(most)s::int)


-- celery_backlog: count or purge the next tasks of a queue.
select b.tasks, b.after::text from {schema}.celery_backlog(%(queue)s, %(purge)s, %(cursor)s::jsonb, %(most)s::int) b


-- celery_kinds: the kinds that running supervisors have as Celery tasks.
select distinct k.kind from {schema}.handler_version v cross join lateral jsonb_each(v.kinds) as k (kind, options)
 where v.expires_at > now() and starts_with(k.options -> 'when_dead' -> 'job' ->> 'kind', 'celery.ended.')


-- celery_ping: whether the database answers.
select true


-- celery_resume: make the running attempt of a job its last one, and read what has happened to the job.
--
-- Returns  its last event with its error, whether an operator has retried it, and the events of runs that may have
--          started. No row: the run has lost the job.
-- Index    job_pkey.
update {schema}.job j set max_attempts = greatest(j.attempts, 1)
 where j.id = %(id)s and j.claims = %(token)s and j.lease is not null
returning jsonb_path_query_array(j.errors, '$[*].event ? (@ != "unknown" && @ != "rescheduled" && @ != "sent")') ->> -1, j.last_error,
          j.errors @> '[{"event": "retried"}]',
          array(select e.entry ->> 'event' from jsonb_path_query(j.errors, '$[*] ? (@.began != null)') as e (entry)
                 where e.entry ->> 'event' not in ('unknown', 'released', 'held', 'expired'))


-- celery_requeue: record that a running task has rejected its message. A snooze alone leaves no event.
--
-- Index    job_pkey.
update {schema}.job j
   set errors = {schema}.append_event(j.errors, jsonb_build_object(
           'at', clock_timestamp(), 'event', 'snoozed', 'attempt', j.attempts, 'claims', j.claims, 'began', j.started_at,
           'error', 'the task raised Reject(requeue=True)'))
 where j.id = %(id)s and j.claims = %(token)s and j.lease is not null
   and not j.errors @> jsonb_build_array(jsonb_build_object('event', 'snoozed', 'claims', j.claims))
returning true


-- celery_owns_key: whether a job has a unique key, or had it when it was recorded as crashed.
--
-- Returns  a row if so.
-- Index    job_pkey, dead_letter_pkey.
select true from {schema}.job j where j.id = %(id)s and j.unique_key = %(key)s
union all
select true from {schema}.dead_letter d where d.id = %(id)s and d.unique_key = %(key)s and d.reason = 'crashes'


-- celery_retry: allow a running job one more attempt, with this payload.
--
-- Returns  no row if the run has lost the job.
-- Index    job_pkey.
update {schema}.job j set max_attempts = j.attempts + 1, payload = %(payload)s::jsonb
 where j.id = %(id)s and j.claims = %(token)s and j.lease is not null
returning true
