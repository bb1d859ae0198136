-- show_job: read everything that is known about some jobs.
--
-- Params   ids. most: a payload, headers or a result that take more bytes of storage are left out; null: never.
-- Returns  their rows of the view jobs, with the result and the sizes of payload, headers and result. The result is
--          null if none is kept, or if it is too large; result_bytes tells the two apart. No row if the job never
--          existed, or if the history no longer has it. waiting: whether people see it as waiting. parent: the
--          job that has enqueued it in a gather. follows, follow_up: the two ends of when_dead.
--          compensation_held: its compensation waits for a decision. missing_version: the version under which it
--          started, if only older code is deployed.
-- Locks    none.
-- Index    job_pkey, dead_letter_pkey, history_id, result_pkey.
select id, status, queue, kind, priority, attempts, max_attempts, crashes, max_crashes, suspect, claims,
       locked_by, locked_until,
       coalesce(unique_key, (select h.unique_key from {schema}.unique_hold h where h.job_id = id)) as unique_key,
       extract(epoch from timeout)::float8 as timeout_s,
       created_at, run_at, started_at, finished_at, cancel_at, reason, last_error, errors,
       case when %(most)s::integer is null or pg_column_size(payload) <= %(most)s::integer then payload end as payload,
       case when %(most)s::integer is null or pg_column_size(headers) <= %(most)s::integer then headers end as headers,
       case when headers ->> {parent_header} ~ '^[0-9]{1,18}$' then (headers ->> {parent_header})::bigint end as parent,
       case when headers ->> {when_dead_of_header} ~ '^[0-9]{1,18}$' then (headers ->> {when_dead_of_header})::bigint end as follows,
       case when headers -> {when_dead_header} ->> 'id' ~ '^[0-9]{1,18}$'
            then (headers -> {when_dead_header} ->> 'id')::bigint end as follow_up,
       pg_column_size(payload) as payload_bytes, pg_column_size(headers) as headers_bytes,
       waits_for, ordering_key, concurrency_key, rate_key {listed_columns}, progress, progress_note, progress_at,
       workflow_state as state,
       case when %(most)s::integer is null or pg_column_size(r.value) <= %(most)s::integer then r.value end as result,
       pg_column_size(r.value) as result_bytes, coalesce(r.expires_at, result_until) as result_until,
       (select j.finish_by from {schema}.job j where j.id = jobs.id) as finish_by,
       (select j.start_by from {schema}.job j where j.id = jobs.id) as start_by, {row_is_waiting} as waiting,
       exists (select from (select jobs.status, jobs.headers) d
                where d.status in ('dead', 'cancelled') and {is_held}) as compensation_held,
       (select {begun_version} from {schema}.job j join {schema}.follow_up f on f.kind = j.kind
         where j.id = jobs.id and {begun_version} > {deployed_version}) as missing_version
  from {lookup.jobs_of(%(ids)s::bigint[])} jobs
  left join {schema}.result r on r.job_id = jobs.id and r.expires_at > now() and r.owed_by is null


-- job_names: read what a link to each of these jobs says.
--
-- Returns  a row per job that exists: id, kind, status, run_at, started_at, finished_at, reason, and waiting as in show_job.
-- Locks    none.
-- Index    job_pkey, dead_letter_pkey, history_id.
select id, kind, status, run_at, started_at, finished_at, reason, {row_is_waiting} as waiting
  from {lookup.jobs_of(%(ids)s::bigint[])} jobs
 order by array_position(%(ids)s::bigint[], id)


-- job_steps: read the steps of some jobs, for people.
--
-- Params   ids. most: the most steps of a job; null: all. chars: the most characters of a value; null: all. Values
--          that take more than 8 KiB of storage are then left out, because the server would have to read them in full.
-- Returns  a row per step, in the order in which the job began them. If there are more than most: those that have not
--          ended, and the latest ones. value: JSON text. cut: whether it is not all of the value. jobs: some of the jobs
--          that it has gathered, and jobs_all how many are known. failed: if some of these have failed: how many, of how
--          many, and [id, kind, status] of some. steps_all: how many steps the job has. state: as in the table, or
--          cancelled: the handler has cancelled the step. needs_answer: its function has run, but the value cannot be
--          stored or read. The stored form of an error is left out: last_error has its text.
--          A past step is undone, or superseded: it has followed from an undone one. item: null if it is encrypted.
--          own_state: its state before that. left_at: when it became a past step, if the job is not done.
--          postponed_to: the future time before which no signal, message or child job resumes the job.
--          job_id: whose step it is.
-- Locks    none.
-- Index    step_pkey, history_id.
-- Each lookup in the history is planned anew, so one serves all jobs.
select shown.*, wanted.id as job_id
  from (select distinct on (u.id) u.id, u.steps
          from (select h.id, h.steps from {lookup.done_jobs(%(ids)s::bigint[])} h union all select unnest(%(ids)s::bigint[]), null) u
         order by u.id, u.steps is null) wanted
 cross join lateral (
    with all_steps as (
        select s.place, s.name, s.number, s.kind, s.state, s.value, s.failures, s.last_error, s.began_at, s.ended_at,
               s.until, s.signal, s.jobs, s.seen, s.again, null::bigint as follow_up, null::timestamptz as undone_at,
               case when s.item is not null then s.identity ->> 'item' end as item, null::timestamptz as left_at, s.not_before
          from {schema}.step s where s.job_id = wanted.id and s.kind <> 'branch'
         union all
        select s.place, s.name, s.number, s.kind, s.state, s.value, s.failures, s.last_error, s.began_at, s.ended_at,
               null, null, s.jobs, s.seen, null, s.follow_up, s.undone_at, s.identity ->> 'item', s.left_at, null
          from {schema}.past_step s where s.job_id = wanted.id and s.follow_up is not null
         union all
        select e.ordinality, e.name, e.number, e.kind, e.state, e.value, e.failures, e.last_error, e.began_at, e.ended_at,
               null, null, e.jobs, e.seen, null, e.follow_up, e.undone_at, e.item, null, null
          from rows from (json_to_recordset(wanted.steps) as (
               name text, number integer, kind text, state text, value json, failures integer, last_error text,
               began_at timestamptz, ended_at timestamptz, jobs bigint[], seen integer, follow_up bigint, undone_at timestamptz,
               item text)) with ordinality as e),
    shown_steps as materialized (
        select k.*, k.state = 'failed' and k.last_error is not null as has_error, count(*) over () as steps_all from all_steps k
         order by (k.ended_at is null and k.seen is distinct from {abandoned} or k.again = 'answer') is true desc, k.place desc
         limit %(most)s::integer)
    select c.name, c.number, c.kind,
           case when c.undone_at is not null then 'undone' when c.follow_up is not null then 'superseded' else o.state end as state,
           c.again is not distinct from 'answer' as needs_answer,
           left(v.text, coalesce(%(chars)s::integer, length(v.text))) as value,
           c.value is not null and not c.has_error and (v.text is null or length(v.text) > %(chars)s::integer) is true as cut, c.failures,
           c.last_error, c.began_at, c.ended_at, nullif(c.until, {parked_at}) as until, c.signal,
           case when %(most)s::integer is null then c.jobs else c.jobs[:10] end as jobs, cardinality(c.jobs) as jobs_all,
           case when c.kind = 'jobs' and c.state = 'failed' and json_typeof(c.value -> 'failed') = 'array' then (
               select json_build_object('count', json_array_length(c.value -> 'failed'), 'total', c.value -> 'total', 'jobs',
                                        json_agg(json_build_array(f.child -> 0, f.child -> 1, f.child -> 2)))
                 from (select e.child from json_array_elements(c.value -> 'failed') as e (child) limit 10) f) end as failed,
           c.steps_all, c.item, c.follow_up, c.undone_at, o.state as own_state, c.left_at,
           case when c.not_before > now() and c.state in ('waiting', 'woken') and c.kind <> 'sleep' then c.not_before end as postponed_to
      from shown_steps c
     cross join lateral (
           select case when c.seen = {abandoned} and c.again is distinct from 'answer' then 'cancelled' else c.state end) o (state)
     cross join lateral (
           select case when not c.has_error and (%(chars)s::integer is null or pg_column_size(c.value) <= 8192) then c.value::text end as text
           offset 0) v
     order by c.place, c.began_at, c.name, c.number) shown
