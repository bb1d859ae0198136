-- job_to_correct: lock a job that can be corrected, and read it. See functions/083_edit_job.sql.
--
-- Returns  its kind, its payload, the arguments that its handler's keys and tags name, and its headers.
select j.kind, j.payload::text, coalesce(j.declared -> 'arguments', '{}')::text,
       coalesce((select v.headers::text from {schema}.jobs_of(array[%(id)s::bigint]) v), '{}')
  from {schema}.job_to_correct(%(id)s::bigint) j


-- note_unset_fields: replace the header that lists a job's unset fields. See functions/083_edit_job.sql.
select {schema}.note_unset_fields(%(id)s::bigint, %(header)s::jsonb)


-- correct_job: a command of an operator. See functions/083_edit_job.sql.
--
-- Params   remove: a JSON array.
select * from {schema}.correct_job(
    %(id)s::bigint, %(arguments)s::jsonb, array(select jsonb_array_elements_text(%(remove)s::jsonb)), %(queue)s::text,
    %(priority)s::integer, %(retry)s::boolean, %(by)s::text, %(from_step)s::text)


-- store_correction: the same for a job whose payload the caller has encrypted anew.
--
-- Params   changed: a JSON array.
select * from {schema}.store_correction(
    %(id)s::bigint, %(payload)s::jsonb, array(select jsonb_array_elements_text(%(changed)s::jsonb)), %(before)s::jsonb,
    %(after)s::jsonb, %(queue)s::text, %(priority)s::integer, %(retry)s::boolean, %(by)s::text, %(from_step)s::text)
