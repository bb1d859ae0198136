-- 0053_key_priority: jobs can pass a concurrency_key or a rate_key in the order of their priorities.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

-- A copy of the job's priority. Jobs that are already waiting count as 0, because the table may be too large to rewrite.
alter table {schema}.gated add column priority smallint not null default 0;

-- The last condition is always true. It keeps the planner from choosing this index for queries that lack it.
create index concurrently gated_by_priority on {schema}.gated (gate, (case when gate = 3 then concurrency_key else rate_key end), priority, due_at, job_id)
 where gate in (3, 4) and priority + 0 is not null;

-- Has a row once a supervisor has run with SUPERVISOR_KEY_PRIORITY. Such supervisors keep `until` in the future.
create table {schema}.key_priority (
    one    boolean     primary key default true check (one),
    until  timestamptz not null,
    ageing interval    not null
) with (fillfactor = 50);
