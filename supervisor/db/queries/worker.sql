-- work: acknowledge finished jobs and claim the next ones, in one round trip. See functions/050_work.sql.
--
-- Params   session. ids, claims, took: array literals of one length. keep: 0, 1 or 2. queues, priorities, mark_at,
--          mark_id: array literals of one length, the best lane first. limit. lookback_s. hands: the most jobs from
--          queues with a limit. tids: array literal; null: not known. slots: how many of the jobs can start at once.
--          foreign: array literal of the kinds that are left to other supervisors. running: by lane, how many jobs of its
--          queue this worker holds; null: not counted. backlog: the position of a lane, from 1, or null. since: epoch
--          seconds.
-- Returns  the claimed jobs, then always one control row (its lane is null).
select lane, id, claims, kind, payload, headers, attempts, max_attempts, crashes, suspect, timeout_s,
       date_part('epoch', created_at), date_part('epoch', run_at), tid::text
  from {schema}.work(%(session)s, %(ids)s::bigint[], %(claims)s::bigint[], %(took)s::float8[], %(keep)s,
                     %(queues)s::text[], %(priorities)s::smallint[], %(mark_at)s::timestamptz[], %(mark_id)s::bigint[],
                     %(limit)s, make_interval(secs => %(lookback_s)s), %(hands)s,
                     %(tids)s::tid[], %(slots)s, %(foreign)s::text[], %(running)s::integer[],
                     %(backlog)s::integer, to_timestamp(%(since)s::float8))


-- claim_one: claim the job that a wake-up has named. See functions/051_claim_one.sql.
--
-- Returns  the job and the database's clock, or no row.
select id, claims, kind, queue, priority, payload, headers, attempts, max_attempts, crashes, timeout_s,
       date_part('epoch', created_at), date_part('epoch', run_at), tid::text, date_part('epoch', now)
  from {schema}.claim_one(%(session)s, %(id)s)


-- settle: end runs that did not succeed, or release jobs. See functions/060_settle.sql.
--
-- Params   session. ids, claims, events, errors, reasons, delays_s, bases_s, caps_s: arrays of one length. keep.
--          limit_s.
-- Returns  id, new status, seconds until the job is due. An id is missing if the job's lease was lost.
select id, status, due_in_s
  from {schema}.settle(%(session)s, %(ids)s::bigint[], %(claims)s::bigint[], %(events)s::text[], %(errors)s::text[],
                       %(reasons)s::text[], %(delays_s)s::float8[], %(bases_s)s::float8[], %(caps_s)s::float8[],
                       %(keep)s, %(limit_s)s)


-- finish: acknowledge jobs inside the transaction of their handler. See functions/050_work.sql.
--
-- Returns  how many jobs were acknowledged. The leases of the others were lost.
-- Locks    the jobs' rows, until the handler's transaction ends.
select (payload::jsonb ->> 'acked')::integer
  from {schema}.work(%(session)s, %(ids)s::bigint[], %(claims)s::bigint[], %(took)s::float8[], %(keep)s,
                     '{}', '{}', '{}', '{}', 0, '0', 0, null, 0, '{}', null, null, null)
 where lane is null


-- finish_with_results: acknowledge jobs and store their results. See functions/055_results.sql.
--
-- Params   session. ids, claims, took, results, for_s: arrays of one length. keep.
-- Returns  the ids that were acknowledged. An id is missing if the job's lease was lost.
select * from {schema}.finish_with_results(%(session)s, %(ids)s::bigint[], %(claims)s::bigint[], %(took)s::float8[], %(keep)s,
                                           %(results)s::text[], %(for_s)s::float8[])


-- overtaken: find runs whose results were certainly not stored, after the answer to the storing statement was lost.
--
-- Params   ids, claims: the jobs and tokens of the runs. gone: whether the stored result would have removed the job
--          from the table.
-- Returns  id and claims of two sorts of runs: the job should have been removed, but still exists; or the job was
--          charged a crash for this very run, because its lease had passed.
-- Index    job_pkey, dead_letter_pkey, history_id.
with held as (
    select h.id, h.claims, h.gone, jsonb_build_array(jsonb_build_object('event', 'crashed', 'claims', h.claims)) as charge
      from unnest(%(ids)s::bigint[], %(claims)s::bigint[], %(gone)s::boolean[]) as h (id, claims, gone))
select held.id, held.claims
  from held
 where exists (select from {schema}.job j where j.id = held.id and (held.gone or j.errors @> held.charge))
    or exists (select from {schema}.dead_letter d where d.id = held.id and d.errors @> held.charge)
    or exists (select from {schema}.history h where h.id = held.id and h.errors @> held.charge)


-- put_back: move many due jobs of unknown kinds to a later time, without claiming them. See functions/065_put_back.sql.
--
-- Params   queues, priorities, mark_at, mark_id: the lanes, and where to start in each. known: the known kinds. due_s.
--          limit_s. limit.
-- Returns  how many were put back, and whether there may be more.
select moved, more
  from {schema}.put_back(%(queues)s::text[], %(priorities)s::smallint[], %(mark_at)s::timestamptz[], %(mark_id)s::bigint[],
                         %(known)s::text[], %(due_s)s, %(limit_s)s, %(limit)s)


-- say_progress: store the progress that running jobs report. See functions/055_results.sql.
select {schema}.say_progress(%(session)s, %(ids)s::bigint[], %(claims)s::bigint[], %(shares)s::real[], %(notes)s::text[])


-- note_spent: store what runs have cost, before their ends are stored. See functions/046_gate_rate.sql.
select {schema}.note_spent(%(session)s, %(ids)s::bigint[], %(claims)s::bigint[], %(spent)s::bigint[])


-- open_session: open the session of a worker. See functions/040_session.sql.
select {schema}.open_session(%(session)s, %(parent)s, %(name)s, %(lease_s)s)


-- move_session: continue with a new session after an answer was lost. See functions/040_session.sql.
--
-- Returns  the ids that were moved. An id is missing if the job's lease was lost.
select {schema}.move_session(%(old)s, %(new)s, %(parent)s, %(name)s, %(lease_s)s, %(ids)s::bigint[], %(claims)s::bigint[])


-- renew: renew the sessions of living workers. See functions/040_session.sql.
--
-- Returns  the ids that were renewed. An id is missing if the session is closed, which is final.
select {schema}.renew(%(ids)s::bigint[], %(lease_s)s)


-- close_session: close the session of a worker that needs it no longer. See functions/040_session.sql.
select {schema}.close_session(%(session)s)


-- now: read the database's clock, in seconds since 1970.
select extract(epoch from clock_timestamp())::float8
