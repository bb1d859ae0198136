-- settle: end runs that did not succeed, or release jobs. See functions/060_settle.sql.
--
-- Params   session. ids, claims, events, errors, reasons, delays_s, bases_s, caps_s: arrays of one length. keep.
--          limit_s.
-- Returns  id, new status, seconds until the job is due. An id is missing if the job's lease was lost.
select id, status, due_in_s
  from {schema}.settle(%(session)s, %(ids)s::bigint[], %(claims)s::bigint[], %(events)s::text[], %(errors)s::text[],
                       %(reasons)s::text[], %(delays_s)s::float8[], %(bases_s)s::float8[], %(caps_s)s::float8[],
                       %(keep)s, %(limit_s)s)


-- finish_job: acknowledge one job in the transaction of its handler, or fail. See functions/055_results.sql.
select {schema}.finish_job(%(session)s, %(id)s, %(claims)s, %(took)s, %(keep)s)


-- finish_with_results: acknowledge jobs and store their results. See functions/055_results.sql.
--
-- Params   session. ids, claims, took, results, for_s: arrays of one length. keep.
-- Returns  the ids that were acknowledged. An id is missing if the job's lease was lost.
select * from {schema}.finish_with_results(%(session)s, %(ids)s::bigint[], %(claims)s::bigint[], %(took)s::float8[], %(keep)s,
                                           %(results)s::text[], %(for_s)s::float8[])


-- bury_finished: make a job dead that its handler's transaction has ended before a step. See functions/055_results.sql.
select {schema}.bury_finished(%(job)s::jsonb || jsonb_build_object('payload', %(payload)s::jsonb, 'headers', %(headers)s::jsonb), %(keep)s)


-- say_progress: store the progress that running jobs report. See functions/055_results.sql.
select {schema}.say_progress(%(session)s, %(ids)s::bigint[], %(claims)s::bigint[], %(shares)s::real[], %(notes)s::text[])


-- note_spent: store what runs have cost, before their ends are stored. See functions/046_gate_rate.sql.
select {schema}.note_spent(%(session)s, %(ids)s::bigint[], %(claims)s::bigint[], %(spent)s::bigint[])
