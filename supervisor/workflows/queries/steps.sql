-- store_steps: store what running jobs have begun, ended or seen. See workflows/sql/journal.sql.
--
-- Params   session. The others are arrays with one entry for each step.
-- Returns  the positions in the arrays (from 1) that were stored. If one is missing, the run has lost its job.
select * from {schema}.store_steps(
    %(session)s, %(ids)s::bigint[], %(claims)s::bigint[], %(names)s::text[], %(numbers)s::integer[], %(places)s::integer[],
    %(kinds)s::text[], %(states)s::text[], %(vals)s::text[], %(failures)s::integer[], %(errors)s::text[], %(ran_s)s::float8[],
    %(origins)s::text[], %(seens)s::integer[], %(agains)s::text[], %(pauses_s)s::float8[],
    %(identities)s::text[], %(items)s::text[])


-- journal_of: the steps that jobs have begun, for each job in their order. See workflows/sql/journal.sql.
--
-- Returns  also a row of the kind `inferred` for each job that a supervisor with inferred replay may have run. If a wait
--          has just got a value, a separator and the note of its unset fields may follow that.
select id, name, number, place, kind, state,
       case when ends = 'done' and value is not null then concat_ws({exact_separator}, value, {schema}.wait_note(id, name, number))
            else value end,
       failures, origin, seen, again, took_s, left_s, ends, ago_s, last_error, identity
  from {schema}.read_journals(%(ids)s::bigint[])
 union all
select x.id, '', 0, 0, 'inferred', '', null, 0, null, null, null, null, null, null, null, null, null
  from unnest(%(ids)s::bigint[]) as i (id)
 cross join lateral (select j.id, j.created_at, j.errors from {schema}.job j where j.id = i.id offset 0) x
  join {schema}.past_release p on p.release = '0.10'
 where {may_be_inferred}


-- await_steps: say in which steps running jobs wait, and learn which waits are over. See workflows/sql/journal.sql.
--
-- Returns  no row for a run that has lost its job. Otherwise an empty row, and then one for each wait, in their order.
select id, ends, value, ago_s, left_s,
       case when value is not null then {schema}.wait_note(id, (%(names)s::text[])[nth], (%(numbers)s::integer[])[nth]) end
  from {schema}.await_steps(
    %(session)s, %(ids)s::bigint[], %(claims)s::bigint[], %(jobs)s::bigint[],
    %(names)s::text[], %(numbers)s::integer[], %(places)s::integer[], %(kinds)s::text[],
    %(origins)s::text[], %(signals)s::text[], %(untils)s::timestamptz[], %(fors_s)s::float8[],
    %(identities)s::text[], %(items)s::text[])
 order by nth


-- gathered: how jobs have ended. One row per id, in any order. status is null if the record of a job is gone.
select id, status, value, reason, last_error, attempts from {schema}.await_results(null, %(ids)s::bigint[], 0)


-- jobs_without_key: the id and kind of those jobs that exist and have no unique key.
--
-- The key of a Celery task does not count, because tasks may share it. A successor has its key only in unique_hold, and
-- so has a job whose unique_states lack `queued` or `running`.
select x.id, x.kind
  from {schema}.jobs_of(%(ids)s::bigint[]) x
 where starts_with(x.unique_key, 'celery:')
    or x.unique_key is null and not exists (select from {schema}.unique_hold h where h.job_id = x.id offset 0)
 order by x.id
