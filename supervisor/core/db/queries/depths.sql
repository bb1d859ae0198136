-- lane_depths: count the jobs of each lane that are due now and later, and read how long the first one has waited.
--
-- Params   limit: the most due jobs, and the most later jobs, that are counted per lane; a count of limit means "or
--          more".
--          Here and below, only one row per lane is read in the queues that probe_queues has named.
-- Returns  per lane: queue, priority, due (run_at has come), later (run_at has not come; parked jobs are not included,
--          see waiting_depths), seconds that the first due job has waited (null: none is due), how many of the later
--          jobs wait in a step, and whether more of these may lie beyond the limit.
-- Locks    none.
-- Index    job_lane, from the lane's published low-water mark on. So the cost is at most limit rows per lane, even with
--          ten million queued jobs, or with dead rows before the mark that an old snapshot keeps.
select l.queue, l.priority, due.count, later.count,
       extract(epoch from clock_timestamp() - due.first)::float8, later.waiting,
       later.count = %(limit)s and (later.waiting > 0 or exists (
           select from {schema}.step s where s.state = 'waiting' order by s.kind, s.began_at offset 0))
  from {schema}.lane l
 cross join lateral (
       select count(*), min(x.run_at) as first from (
           select j.run_at from {schema}.job j
            where j.queue = l.queue and j.priority = l.priority and j.lease is null and j.run_at <= now()
              and (j.run_at, j.id + 0) >= (l.mark_at, l.mark_id)
            order by j.run_at, j.id + 0
            limit case when (select nullif(current_setting('pg_supervisor.probed', true), '')::jsonb -> 'due') ? l.queue
                       then 1 else %(limit)s end) x) due
 cross join lateral (
       select count(*), count(*) filter (where {is_waiting}) as waiting from (
           select j.id, j.run_at, j.gated from {schema}.job j
            where j.queue = l.queue and j.priority = l.priority and j.lease is null and j.run_at > now()
              and j.run_at < {parked_at}
            order by j.run_at, j.id + 0
            limit case when (select nullif(current_setting('pg_supervisor.probed', true), '')::jsonb -> 'later') ? l.queue
                       then 1 else %(limit)s end) x) later
 order by l.queue, l.priority


-- waiting_depths: count the jobs of each lane that wait at a gate, for a need, or in a step without a time limit.
--
-- Params   limit: the most jobs counted per lane; a count of limit means "or more".
-- Returns  queue, count. A lane without such jobs is missing.
-- Locks    none.
-- Index    job_lane. These jobs are parked: they have the latest possible run_at and stand at the end of the lane. Jobs
--          that have passed their gates leave dead entries there. While an old snapshot keeps these, this may have to
--          read many of them, so the caller limits the time.
select l.queue, x.count
  from {schema}.lane l
 cross join lateral (
       select count(*) from (
           select from {schema}.job j
            where j.queue = l.queue and j.priority = l.priority and j.run_at = {parked_at}
            order by j.run_at, j.id + 0
            limit case when (select nullif(current_setting('pg_supervisor.probed', true), '')::jsonb -> 'parked') ? l.queue
                       then 1 else %(limit)s end) y) x
 where x.count > 0


-- later_at_gates: count the jobs of each lane that wait at a gate and are due later. They are scheduled too.
--
-- Params   limit: the most parked jobs that are read per lane.
-- Returns  per lane: queue, count, and whether the limit was reached.
-- Locks    none.
-- Index    job_lane, as waiting_depths; gated_pkey and step_pkey for each job.
select l.queue, x.count, x.more
  from {schema}.lane l
 cross join lateral (
       select count(*) filter (where exists (
                  select from {schema}.gated g
                   where g.job_id = y.id and g.gate is not null and g.due_at > now() and not {in_step} offset 0)),
              count(*) = %(limit)s as more
         from (select j.id from {schema}.job j
                where j.queue = l.queue and j.priority = l.priority and j.run_at = {parked_at}
                order by j.run_at, j.id + 0
                limit case when (select nullif(current_setting('pg_supervisor.probed', true), '')::jsonb -> 'parked') ? l.queue
                           then 1 else %(limit)s end) y) x
 where x.count > 0 or x.more


-- probe_queues: make the counts of this transaction only check whether some queues have any jobs.
--
-- Params   queues: a JSON object that maps due, later and parked to the names of queues.
select from set_config('pg_supervisor.probed', %(queues)s, true)


-- health_lanes: count the lanes.
--
-- Locks    none. The table has a row per (queue, priority) in use.
select count(*) from {schema}.lane


-- health_running: count the claimed jobs of each lane, and read how long the oldest one has run.
--
-- Params   limit: the most rows read per lane, from its start, where claimed jobs usually are.
-- Returns  queue, count, seconds since the first start, and whether a worker may hold jobs beyond the limit.
-- Locks    none.
-- Index    job_lane from its start. Before a lane's low-water mark there may be many dead rows that an old snapshot
--          keeps from being vacuumed. They make this count slow, so the caller limits the time.
select l.queue, x.count, extract(epoch from clock_timestamp() - x.first)::float8,
       x.rows_read = %(limit)s and exists (select from {schema}.session s where s.closed_at is null)
  from {schema}.lane l
 cross join lateral (
       select count(y.lease), min(y.started_at) filter (where y.lease is not null) as first, count(*) as rows_read
         from (select j.lease, j.started_at from {schema}.job j
                where j.queue = l.queue and j.priority = l.priority and j.run_at <= now()
                order by j.run_at, j.id + 0
                limit case when (select nullif(current_setting('pg_supervisor.probed', true), '')::jsonb -> 'due') ? l.queue
                           then 1 else %(limit)s end) y) x
 where x.rows_read > 0


-- dead_depths: count the dead jobs of each queue.
--
-- Params   limit: the most jobs counted per queue; a count of limit means "or more".
-- Returns  queue, count. A queue without dead jobs is missing.
-- Locks    none.
-- Index    dead_letter_kinds, twice per queue. A migration may still be building it, so the caller limits the time.
with recursive dead_queues as (
    (select d.queue from {schema}.dead_letter d order by d.queue limit 1)
    union all
    select (select d.queue from {schema}.dead_letter d where d.queue > o.queue order by d.queue limit 1)
      from dead_queues o where o.queue is not null)
select o.queue, x.count
  from dead_queues o
 cross join lateral (
       select count(*) from (
           select from {schema}.dead_letter d where d.queue = o.queue and d.status = 'dead' order by d.kind limit %(limit)s) y) x
 where x.count > 0


-- sampled_due: estimate the due jobs of each queue from evenly spaced pages of the table.
--
-- Params   limit: the most pages that are read. Their distance is a power of two, so that the same pages are read while
--          the table grows. Two estimates then differ by what has changed, and hardly by chance.
-- Returns  queue, the estimate, and on how many of the pages the queue has due jobs.
-- Locks    none.
-- Index    none: each page is read by its number.
select x.queue, (sum(x.jobs) * s.stride)::bigint, count(*)
  from (select pg_relation_size('{schema}.job') / current_setting('block_size')::integer) as t (pages)
 cross join lateral (select (2 ^ ceil(log(2, greatest(1, t.pages::numeric / %(limit)s::integer))))::bigint) as s (stride)
 cross join lateral generate_series(s.stride / 2, t.pages - 1, s.stride) as page
 cross join lateral (
       select j.queue || '' as queue, count(*) as jobs from {schema}.job j
        where j.ctid >= ('(' || page || ',0)')::tid and j.ctid < ('(' || page + 1 || ',0)')::tid
          and j.lease is null and (j.run_at <= now()) is true
        group by 1) x
 group by x.queue, s.stride
