-- Wake-ups: the notifications that tell idle supervisors about new jobs. A lane is the jobs of one queue and priority,
-- and its low-water mark is the position from which claims read it (050_work.sql).
--
-- The table `waiting` has a row for each supervisor that has idle workers and wants notifications.

-- wake_text: the payload of a wake-up. Internal; inlined.
--
-- Returns  {"queue", "priorities", "at", "kind", "job"}, never job data. "at" is the earliest run_at written, in epoch
--          seconds. The supervisor prepares for a future time, and rewinds its low-water marks to a past one. Without
--          "priorities", it polls all lanes. "kind" is set if all jobs share one kind, so that a supervisor that leaves
--          that kind to others wakes no worker. "job" is set for a single job, which a worker can then claim by id.
create or replace function {schema}.wake_text(p_queue text, p_priorities smallint[], p_at timestamptz, p_kind text, p_job bigint)
returns text
language sql stable as $fn$
    select json_build_object('queue', p_queue, 'priorities', p_priorities, 'kind', p_kind, 'job', p_job,
                             'at', extract(epoch from p_at))::text
$fn$;

-- wake: tell idle supervisors that a queue has jobs.
--
-- Sends    one notification on {channel}. It leaves the priorities out if there are more than 50.
-- Silent   if no supervisor is idle, because NOTIFY takes a server-wide lock and busy workers find the job anyway. Also
--          if the caller set pg_supervisor.notify to off, because a transaction that notifies cannot be prepared.
create or replace function {schema}.wake(p_queue text, p_priorities smallint[], p_at timestamptz, p_kind text default null,
                                         p_job bigint default null)
returns void
language plpgsql as $fn$
begin
    if exists (select from {schema}.waiting) and current_setting('pg_supervisor.notify', true) is distinct from 'off' then
        perform pg_notify({channel}, {schema}.wake_text(
            p_queue, case when cardinality(p_priorities) <= 50 then p_priorities end, p_at, p_kind, p_job));
    end if;
end
$fn$;

-- job_enqueued: statement trigger that sends one wake-up per queue, however many rows were inserted.
--
-- It sends nothing during a multi-statement enqueue_many, which sends its own wake-ups at the end. It ignores blocked
-- jobs, which cannot be claimed yet and are announced by add_gated_many. It runs with its owner's rights, because a
-- role that inserts jobs may not be allowed to read the table `waiting`.
create or replace function {schema}.job_enqueued() returns trigger
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
begin
    if current_setting('pg_supervisor.quiet', true) = 'on' or current_setting('pg_supervisor.notify', true) = 'off'
       or not exists (select from {schema}.waiting) then
        return null;
    end if;
    -- Most statements insert one job. Grouping that single row would make the whole enqueue a tenth slower.
    perform pg_notify({channel}, {schema}.wake_text(n.queue, array[n.priority], n.run_at, n.kind, n.id))
       from inserted n
      where n.gated is not true and not exists (select from inserted offset 1);
    if not found then
        perform {schema}.wake(n.queue, array_agg(distinct n.priority), min(n.run_at),
                              case when min(n.kind) = max(n.kind) then min(n.kind) end,
                              case when count(*) = 1 then min(n.id) end)
           from inserted n
          where n.gated is not true
          group by n.queue;
    end if;
    return null;
end
$fn$;

-- Replacing the trigger would wait for every producer. To change it, drop it in a migration.
do $do$
begin
    if not exists (select from pg_catalog.pg_trigger where tgrelid = '{schema}.job'::regclass and tgname = 'job_enqueued') then
        create trigger job_enqueued
            after insert on {schema}.job
            referencing new table as inserted
            for each statement execute function {schema}.job_enqueued();
    end if;
end
$do$;
