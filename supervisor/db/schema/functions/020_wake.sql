-- wake_text: the text of a notification that a queue has jobs. Internal; PostgreSQL inlines it.
--
-- Returns  {"queue", "priorities", "at", "kind", "job"}, and no data of jobs. "at" is the earliest run_at that the
--          statement wrote, in epoch seconds. If it lies in the future, the supervisor prepares for it; if it lies in
--          the past, the supervisor sets its low-water marks back. Without "priorities", the supervisor polls all lanes.
--          "kind" is set only if all jobs have the same kind; a supervisor that leaves this kind to others then wakes no
--          worker. "job" is the id of a job that was added alone, so that a worker can claim it without a search.
create or replace function {schema}.wake_text(p_queue text, p_priorities smallint[], p_at timestamptz, p_kind text, p_job bigint)
returns text
language sql stable as $fn$
    select json_build_object('queue', p_queue, 'priorities', p_priorities, 'kind', p_kind, 'job', p_job,
                             'at', extract(epoch from p_at))::text
$fn$;

-- wake: tell waiting supervisors that a queue has jobs.
--
-- Sends    one notification on {channel}. It leaves the priorities out if there are more than 50.
-- Silent   if no supervisor waits. The notification queue has one lock for the whole server, and busy workers find the
--          job anyway. Also silent if the caller has set pg_supervisor.notify to off: a transaction that notifies
--          cannot be prepared for two-phase commit.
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

-- job_enqueued: send one wake-up per queue and statement, for any number of inserted rows.
--
-- It is silent while enqueue_many sends several statements, because that wakes at its end. It is silent for jobs at
-- gates too, because they cannot be claimed yet; add_gated_many reports them. The function runs with the rights of its
-- owner, because a role that inserts jobs may not be able to read which supervisors wait.
create or replace function {schema}.job_enqueued() returns trigger
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
begin
    if current_setting('pg_supervisor.quiet', true) = 'on' or current_setting('pg_supervisor.notify', true) = 'off'
       or not exists (select from {schema}.waiting) then
        return null;
    end if;
    -- Most statements add one job. To group this one row would make the whole enqueue a tenth slower.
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
