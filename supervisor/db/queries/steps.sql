-- note_steps: store steps that running jobs have begun or ended. See functions/057_steps.sql.
--
-- Params   session. Arrays of one length: ids, claims, names, numbers, places, kinds, states, vals, failures, errors, ran_s.
-- Returns  the positions in the arrays (from 1) that were stored. If one is missing, the run has lost its job.
select * from {schema}.note_steps(
    %(session)s, %(ids)s::bigint[], %(claims)s::bigint[], %(names)s::text[], %(numbers)s::integer[], %(places)s::integer[],
    %(kinds)s::text[], %(states)s::text[], %(vals)s::text[], %(failures)s::integer[], %(errors)s::text[], %(ran_s)s::float8[])


-- steps_of: the steps that a job has begun, in their order. See functions/057_steps.sql.
select name, number, place, kind, state, value, failures from {schema}.steps_of(%(id)s)


-- wait_step: let a running job wait in a step, or learn that the wait is over. See functions/057_steps.sql.
select state, value, jobs from {schema}.wait_step(
    %(session)s, %(id)s, %(claims)s, %(name)s, %(number)s, %(place)s, %(kind)s, %(until)s::timestamptz, %(for_s)s, %(signal)s, %(jobs)s::bigint[])


-- gathered: how jobs have ended. One row per id, in any order. status is null if the record of a job is gone.
select id, status, value, reason, last_error, attempts from {schema}.await_results(null, %(ids)s::bigint[], 0)
