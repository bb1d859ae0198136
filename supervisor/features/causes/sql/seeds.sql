-- Seeds: what the jobs that the queue creates derive their idempotency keys from.
--
--   a scheduled run      the database, the schedule's name and the tick
--   a child job          its gather, its own kind and arguments (durable/journal/keys.py), and earlier repetitions
--   a failure handler    the failed job, the sort of handler, and how many of that sort the job has had
--
-- Header           A worker reads the seed from a header, which also has the job's id. So a copy of the header has no
--                  effect on another job.
-- What must hold   Release 0.10 ignores the header, so it must never run a job that has one.

-- seed_from: the seed that stands for a text. Internal; inlined.
create or replace function {schema}.seed_from(p_text text) returns uuid
language sql stable as $fn$
    select encode(substr(sha256(convert_to(p_text, 'UTF8')), 1, 16), 'hex')::uuid
$fn$;

-- own_seed: the seed in the headers of the job p_id, or null if it has none of its own. Internal; inlined.
create or replace function {schema}.own_seed(p_id bigint, p_headers jsonb) returns text
language sql immutable as $fn$
    select case when split_part(p_headers ->> {seed_header}, ' ', 1) = p_id::text then split_part(p_headers ->> {seed_header}, ' ', 2) end
$fn$;

-- tick_seed: the seed of a schedule's run. Internal.
--
-- The time of the first migration identifies the database: a backup keeps it, and an unrelated database has another.
create or replace function {schema}.tick_seed(p_name text, p_tick timestamptz) returns uuid
language sql stable as $fn$
    select {schema}.seed_from(concat_ws(' ', 'schedule', {causes.as_text(m.applied_at)}, {causes.as_text(p_tick)}, p_name))
      from {schema}.migration m order by m.version limit 1
$fn$;

-- derives_keys: whether new jobs get seeds. Internal.
--
-- A supervisor whose report has expired may only be cut off, so it counts until retention deletes its row.
create or replace function {schema}.derives_keys() returns boolean
language sql stable as $fn$
    select not exists (select from {schema}.parent p where p.version ^@ '0.10.')
       and not exists (select from {schema}.past_release r where r.release = 'rollback' and r.until > statement_timestamp())
$fn$;

-- prepare_rollback: prepare a rollback to release 0.10, which would give some jobs other idempotency keys.
--
-- For the next 24 hours, new scheduled runs, child jobs and failure handlers get keys that both releases compute alike.
-- Returns  the queued, running, dead and cancelled jobs that only this release may run. Roll back when none of them is
--          queued or running, and do not retry the others on 0.10.
-- Rights   as retry_job.
create or replace function {schema}.prepare_rollback() returns table (id bigint, kind text, status text)
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
#variable_conflict use_column
begin
    insert into {schema}.past_release values ('rollback', clock_timestamp() + interval '24 hours')
        on conflict (release) do update set until = excluded.until;
    return query
    select j.id, j.kind, j.status
      from (select x.id, x.kind, case when x.lease is null then 'queued' else 'running' end as status, x.headers from {schema}.job x
             union all select d.id, d.kind, d.status, d.headers from {schema}.dead_letter d) j
     where {schema}.own_seed(j.id, j.headers) is not null
        -- A compensation that takes a ChildJob derives the keys of that job.
        or exists (select from {schema}.job_after l where l.child in (j.id, {follow_ups.ended_of(j)}) and l.member ->> 'seed' is not null)
     order by j.id;
end
$fn$;
