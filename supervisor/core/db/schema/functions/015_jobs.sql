-- The public view `jobs`, and two helpers that other SQL uses.

-- parked_at: the run_at of parked jobs, which are blocked and must not be claimed (features/keys/sql/gates.sql). It is
-- later than any real time, but finite, because some drivers cannot read infinity.
create or replace function {schema}.parked_at() returns timestamptz
language sql immutable as $fn$
    select {parked_at}
$fn$;

-- own_priority: the priority with which a job was enqueued. A suspect is a job that may have crashed its worker. Its
-- stored priority has an offset, which this removes.
create or replace function {schema}.own_priority(p_priority smallint) returns smallint
language sql immutable as $fn$
    select (case when p_priority > {suspects} / 2 then p_priority - {suspects} else p_priority end)::smallint
$fn$;

-- jobs: a view of all jobs in every state.
--
-- Columns  never change order, name or type, because users' views may depend on them. Job columns that later releases
--          add are appended automatically (job_columns.py).
-- Rights   those of the caller, who may lack EXECUTE on our functions. The view therefore computes the priority inline.
-- Locks    Replacing a view waits for every transaction that reads it, such as a long dump. The view is therefore
--          replaced only if its text changed, which is detected by a digest in its comment.
do $do$
declare
    v_text    constant text := $view$
select j.id,
       case when j.lease is null then 'queued' else 'running' end as status,
       j.queue, j.kind, (case when j.priority > {suspects} / 2 then j.priority - {suspects} else j.priority end)::smallint as priority,
       case when g.gate is null then j.run_at else g.due_at end as run_at,
       j.attempts, j.max_attempts, j.crashes, j.max_crashes, j.priority > {suspects} / 2 as suspect, j.claims,
       s.name as locked_by, s.expires_at as locked_until,
       j.unique_key, j.timeout, j.created_at, j.started_at, null::timestamptz as finished_at,
       null::text as reason, j.last_error, j.errors, j.cancel_at, j.payload, j.headers,
       coalesce(case when n.need ^@ {paused_prefix} then 'resume' when n.waits then 'need' end,
                case when j.gated and j.lease is null
                     then (select w.kind from {schema}.step w where w.job_id = j.id and w.state || '' = 'waiting' order by w.place limit 1)
                end, ({gate_names})[g.gate]) as waits_for, g.ordering_key, g.concurrency_key, g.rate_key,
       case when {has_progress} then j.progress end as progress,
       case when {has_progress} then j.progress_note end as progress_note,
       case when {has_progress} then j.progress_at end as progress_at,
       null::timestamptz as result_until {j.added_columns}
  from {schema}.job j
  left join {schema}.session s on s.id = j.lease
  left join {schema}.gated g on j.gated and g.job_id = j.id
  left join {schema}.need_job n on j.run_at = {parked_at} and j.lease is null and n.job_id = j.id and coalesce(n.waits, false)
union all
select d.id, d.status, d.queue, d.kind, d.priority, d.run_at,
       d.attempts, d.max_attempts, d.crashes, d.max_crashes, false, d.claims,
       null, null,
       d.unique_key, d.timeout, d.created_at, d.started_at, d.finished_at,
       d.reason, d.last_error, d.errors, null, d.payload, d.headers,
       null, null, null, null,
       null, null, null, null {d.added_columns}
  from {schema}.dead_letter d
union all
select h.id, 'done', h.queue, h.kind, h.priority, h.run_at,
       h.attempts, h.max_attempts, h.crashes, h.max_crashes, false, h.claims,
       null, null,
       h.unique_key, null, h.created_at, h.started_at, h.finished_at,
       null, h.last_error, coalesce(h.errors, '[]'), null, h.payload, h.headers,
       null, null, null, null,
       null, null, null, h.result_until {h.added_columns}
  from {schema}.history h
$view$;
    v_comment constant text := 'Every job, whatever has become of it. Definition ' || md5(v_text);
begin
    if obj_description(to_regclass('{schema}.jobs'), 'pg_class') is distinct from v_comment then
        execute 'create or replace view {schema}.jobs as ' || v_text;
        execute 'comment on view {schema}.jobs is ' || quote_literal(v_comment);
    end if;
end
$do$;
