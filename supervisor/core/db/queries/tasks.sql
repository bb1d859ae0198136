-- task_job: read one job as the result of a Django task. See django/results.py.
--
-- Params   id.
-- Returns  one JSON document, so that the codecs of the caller's library do not matter. `value` is what the task
--          returned; null if that is not kept. `has_expired`: whether it was kept, but no longer is. `secret`: the
--          random part of the result's id, if it has one. `unstored`: the remedy if the value was
--          never stored, or 'owed' if its worker has not said. No row if there is no such job.
-- Locks    none.
-- Index    job_pkey, dead_letter_pkey, history_id, result_pkey.
select row_to_json(task)::text
  from (select j.id, j.status, j.kind, j.queue, j.priority, j.attempts, j.created_at, j.run_at, j.started_at, j.finished_at,
               j.locked_by, j.waits_for, j.last_error, j.errors, j.payload,
               case when strpos(r.exact::text, chr(92) || 'u0000') > 0 then r.exact else r.value::json end as value,
               case when j.result_until = j.finished_at or r.owed_by = 0 and r.owed_claims is null then 'result_for'
                    when r.owed_by = 0 then 'set_result' when r.owed_by > 0 then 'owed' end as unstored,
               j.status = 'done' and j.result_until > j.finished_at and j.result_until <= now() and r.job_id is null as has_expired,
               j.headers ->> {result_id_header} as secret
          from {lookup.jobs_of(array[%(id)s::bigint])} j
          left join {schema}.result r on r.job_id = %(id)s::bigint and r.expires_at > now()) task


-- task_created_at: when a job was enqueued.
--
-- Params   id.
-- Returns  the time as text. No row if there is no such job.
-- Locks    none.
-- Index    job_pkey, dead_letter_pkey, history_id.
select to_json(j.created_at) #>> '{}' from {lookup.jobs_of(array[%(id)s::bigint])} j
