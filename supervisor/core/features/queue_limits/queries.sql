-- queue_settings: list every queue that has settings, and how many of its permits are in use.
--
-- Returns  name, paused_at, paused_by, max_running, limited_at, counted, running (null: no max_running), rate_limit,
--          rate_period in seconds, for how many seconds it has been paused, how many jobs its rate allows to start now
--          (null: no rate), max_per_worker. Points in time are returned as texts; `parse_timestamp`
--          in core/db/sending.py explains why.
-- Locks    none.
-- Index    place_pkey and job_pkey, once per permit in use; pace_pkey.
select q.name, to_json(q.paused_at) #>> '{}', q.paused_by, q.max_running, to_json(q.limited_at) #>> '{}', q.counted,
       case when q.max_running is not null then (select cardinality(h.ids) from {schema}.held_places(q.name) h) end,
       q.rate_limit, extract(epoch from q.rate_period)::float8,
       extract(epoch from clock_timestamp() - q.paused_at)::float8,
       case when q.rate_limit is not null then (select p.free from {schema}.pace_of(q.name, clock_timestamp()) p) end,
       q.max_per_worker
  from {schema}.queue q
 order by q.name


-- queue_names: list the queues in use. They are read from the registered lanes.
--
-- Locks    none. The table has a row per (queue, priority) in use.
select distinct l.queue from {schema}.lane l order by l.queue


-- running_of: find the running jobs in the next part of a queue's rows. See core/features/queue_limits/sql/permits.sql.
select ids, tokens, priority, at, id from {schema}.running_of(%(queue)s, %(priority)s, %(at)s, %(id)s, %(most)s)


-- await_claims: wait until every claim that is under way has ended. See core/features/queue_limits/sql/permits.sql.
select {schema}.await_claims()


-- count_queue: store which jobs already ran when a queue got its limit. See core/features/queue_limits/sql/permits.sql.
select {schema}.count_queue(%(queue)s, %(limited_at)s, %(ids)s::bigint[], %(tokens)s::bigint[])
