-- What Celery's `inspect` and `purge` read and change (supervisor/celery/inspection.py, queues.py).
--
-- What must hold   Producers call these functions, so they show and change only the jobs of Celery tasks.
--                  Each call reads a limited number of jobs.

-- celery_nodes: the running supervisors that have Celery tasks.
--
-- Returns  queues: their names, or `*`. tasks: the name of each task with its usual queue.
create or replace function {schema}.celery_nodes()
returns table (id bigint, name text, host text, pid integer, state text, uptime_s float8, detail jsonb, queues jsonb, tasks jsonb)
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
begin
    return query
    select p.id, p.name, p.host, p.pid, p.state, extract(epoch from clock_timestamp() - p.started_at)::float8, p.detail,
           p.detail -> 'queues', t.tasks
      from {schema}.parent p
     cross join lateral (
           select jsonb_object_agg(k.kind, substr(k.options #>> '{when_dead,job,kind}', length('celery.ended.') + 1)) as tasks
             from {schema}.handler_version v cross join lateral jsonb_each(v.kinds) as k (kind, options)
            where v.digest = p.detail ->> 'handlers'
              and starts_with(k.options #>> '{when_dead,job,kind}', 'celery.ended.')) t
     where p.expires_at > clock_timestamp() and t.tasks is not null
     order by p.name, p.started_at desc;
end
$fn$;

-- celery_lanes: the first 1000 (queue, priority) pairs with jobs. The table `lane` lags slightly behind. Internal.
--
-- Index    job_lane, once per lane.
create or replace function {schema}.celery_lanes() returns table (queue text, priority smallint)
language plpgsql stable {pinned_scans} set enable_sort = off as $fn$
declare
    v_queue    text := '';
    v_priority smallint := -32768;
begin
    for i in 1 .. 1000 loop
        select j.queue, j.priority into v_queue, v_priority from {schema}.job j
         where (j.queue, j.priority) > (v_queue, v_priority) order by j.queue, j.priority, j.run_at, j.id + 0 limit 1;
        exit when not found;
        return query select v_queue, v_priority;
    end loop;
end
$fn$;

-- celery_queues: the names of the queues that have jobs, or have had some during the last day.
create or replace function {schema}.celery_queues() returns setof text
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
begin
    return query select l.queue from {schema}.lane l union select l.queue from {schema}.celery_lanes() l;
end
$fn$;

-- celery_label: the label of a task's job (celery/message.py); null if it has none. Internal.
create or replace function {schema}.celery_label(p_key text, p_tags text[]) returns text
language sql immutable as $fn$
    select label from unnest(p_key || p_tags) label where starts_with(label, 'celery:') limit 1
$fn$;

-- celery_is_task: whether a job runs a Celery task. Internal.
--
-- A job that was added by the name of a task has no label, and a task that no supervisor has declared has only its
-- label. A failure handler inherits the tags of its job, so it can have a label too.
create or replace function {schema}.celery_is_task(p_job {schema}.job) returns boolean
language plpgsql stable as $fn$
begin
    if exists (select from {schema}.follow_up f where f.kind = p_job.kind and starts_with(f.job #>> '{job,kind}', 'celery.ended.')) then
        return true;
    end if;
    return {schema}.celery_label(p_job.unique_key, p_job.tags) is not null and (p_job.headers ? {when_dead_of_header}) is not true
           and (p_job.payload ? 'celery' or p_job.payload ?& '{key_id,encrypted}');
end
$fn$;

-- celery_requests: the tasks that workers have claimed, or the tasks that are due later.
--
-- Params   p_which: held, scheduled, or named (the tasks of p_labels that are either). p_most: the most jobs to read
--          per lane or rate_key, and to return. Claimed jobs are normally at the head of their lane. Those behind a
--          backlog that only other supervisors can run are found through the workers' reports.
-- Returns  parent, worker: the supervisor that holds the job and the worker's session, with the worker's last report;
--          null for a job that is due later. at: when it was claimed, or when it is due. payload: null after 64 MiB.
-- Index    job_lane, gated_rate_waiting, job_pkey.
create or replace function {schema}.celery_requests(p_which text, p_labels text[], p_most integer)
returns table (id bigint, kind text, queue text, label text, at float8, parent bigint, worker bigint, doing jsonb, payload text)
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_joins} as $fn$
#variable_conflict use_column
declare
    v_now        constant timestamptz := clock_timestamp();
    v_bytes_left bigint := 64 * 1024 * 1024;
    v_ids        bigint[];
    v_job        {schema}.job;
    v_at         timestamptz;
begin
    if p_which = 'named' then
        v_ids := array(select j.id from {schema}.celery_jobs(p_labels) j);
    elsif p_which = 'held' then
        v_ids := array(
            select j.id from {schema}.celery_lanes() l
             cross join lateral (
                   select x.id, x.lease from {schema}.job x
                    where x.queue = l.queue and x.priority = l.priority and x.run_at <= v_now
                    order by x.run_at, x.id + 0 limit p_most) j
             where j.lease is not null
             union
            select jsonb_path_query(s.doing, '$.jobs[*].id')::bigint from {schema}.session s where s.closed_at is null);
    else
        v_ids := array(
            select j.id from {schema}.celery_lanes() l
             cross join lateral (
                   select x.id from {schema}.job x
                    where x.queue = l.queue and x.priority = l.priority and x.run_at > v_now and x.run_at < {schema}.parked_at()
                    order by x.run_at, x.id + 0 limit p_most) j
             union
            select g.job_id from {schema}.follow_up f
             cross join lateral (
                   select x.job_id from {schema}.gated x
                    where x.gate = {rate_gate} and x.rate_key = 'celery:' || f.kind and x.due_at > v_now
                    order by x.due_at, x.job_id limit p_most) g);
    end if;
    for v_job in
        select j.* from unnest(v_ids) as i (id) cross join lateral (select x.* from {schema}.job x where x.id = i.id offset 0) j
         order by j.started_at, j.priority, j.run_at, j.id
    loop
        v_at := case when v_job.lease is not null then v_job.started_at
                     when v_job.run_at < {schema}.parked_at() then v_job.run_at
                     else (select g.due_at from {schema}.gated g where g.job_id = v_job.id and g.due_at < {schema}.parked_at()) end;
        continue when (case when v_job.lease is null then v_at > v_now and p_which <> 'held' else p_which <> 'scheduled' end) is not true
                      or not {schema}.celery_is_task(v_job);
        select s.parent, s.doing into parent, doing from {schema}.session s where s.id = v_job.lease and s.closed_at is null;
        continue when v_job.lease is not null and not found;
        id := v_job.id;
        kind := v_job.kind;
        queue := v_job.queue;
        label := {schema}.celery_label(v_job.unique_key, v_job.tags);
        at := extract(epoch from v_at);
        worker := v_job.lease;
        payload := case when v_bytes_left > 0 then v_job.payload::text end;
        v_bytes_left := v_bytes_left - coalesce(octet_length(payload), 0);
        return next;
        p_most := p_most - 1;
        exit when p_most <= 0;
    end loop;
end
$fn$;

-- celery_revoked: the ids that were revoked during the last three hours.
create or replace function {schema}.celery_revoked(p_most integer) returns setof text
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} set enable_sort = off as $fn$
begin
    return query
    select substr(r.key, length('revoked:') + 1) collate "default"
      from (select s.key, s.expires_at from {schema}.celery_state s
             where s.key >= 'revoked:' and s.key < 'revoked;' order by s.key limit p_most) r
     where r.expires_at > clock_timestamp();
end
$fn$;

-- celery_backlog: count the due tasks among the next p_most jobs of a queue. With p_purge, cancel all queued tasks among
-- these jobs instead, and count those. A purged task gets no failure handler (features/failure_handlers/sql/when_dead.sql).
--
-- Params   p_after: what the previous call has returned; null: start.
-- Returns  the count, and where to continue; null at the end of the queue.
-- Locks    the jobs that it purges, in the order of cancel_job. It waits for a locked job, and skips it only if it may
--          have started. It can deadlock like cancel_job.
-- Index    job_lane, job_pkey.
create or replace function {schema}.celery_backlog(p_queue text, p_purge boolean, p_after jsonb, p_most integer,
                                                   out tasks integer, out after jsonb)
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_joins} set enable_sort = off as $fn$
declare
    v_priority constant smallint := coalesce(p_after ->> 0, '-32768');
    v_at       constant timestamptz := coalesce(p_after ->> 1, '-infinity');
    v_id       constant bigint := coalesce(p_after ->> 2, '0');
    v_ids      bigint[];
begin
    select array_agg(p.id) filter (where p.is_counted), (array_agg(jsonb_build_array(p.priority, p.run_at, p.id)))[p_most]
      into v_ids, after
      from (select j.id, j.priority, j.run_at,
                   (j.lease is null or {schema}.is_unstarted(j)) and {schema}.celery_is_task(j)
                   and (p_purge or coalesce(case when j.gated then {schema}.due_at_gate(j.id) end, j.run_at) <= clock_timestamp()) as is_counted
              from {schema}.job j
             where j.queue = p_queue and (j.priority, j.run_at, j.id + 0) > (v_priority, v_at, v_id)
             order by j.queue, j.priority, j.run_at, j.id + 0 limit p_most) p;
    if p_purge then
        v_ids := array(select j.id from {schema}.job j where j.id = any (v_ids) and (j.lease is null or {schema}.is_unstarted(j))
                        order by {schema}.key_of(j.id, j.unique_key) nulls first, j.id for update);
    end if;
    tasks := coalesce(cardinality(v_ids), 0);
    if p_purge and tasks > 0 then
        perform {schema}.bury_jobs(
            v_ids, array_fill('cancelled'::text, array[tasks]), array_fill('operator'::text, array[tasks]), null, null, null,
            array_fill(jsonb_build_object('at', clock_timestamp(), 'event', 'cancelled', 'by', session_user, 'purged', true), array[tasks]));
    end if;
end
$fn$;

-- celery_follow_up: choose the queue for a Celery task's failure handler. Internal; called by follow_up_jobs.
--
-- A caller can send a task to any queue, and that may be the only queue with supervisors. The failure handler therefore
-- goes to the task's queue, unless no running supervisor serves that queue and one serves the handler's usual queue.
-- Params   p_job: as the handler declares it. p_queue: the queue of the job that has ended.
create or replace function {schema}.celery_follow_up(p_job jsonb, p_queue text) returns jsonb
language plpgsql as $fn$
declare
    v_usual_queue constant text := substring(p_job ->> 'kind' from '^celery[.]ended[.](.*)');
begin
    if v_usual_queue is null or v_usual_queue = p_queue then
        return p_job;
    end if;
    if (select not bool_or(p.detail -> 'queues' ?| array['*', p_queue] and (p.detail -> 'excluded_queues' ? p_queue) is not true)
               and bool_or(p.detail -> 'queues' ?| array['*', v_usual_queue] and (p.detail -> 'excluded_queues' ? v_usual_queue) is not true
                           and v.kinds ? (p_job ->> 'kind'))
          from {schema}.parent p join {schema}.handler_version v on v.digest = p.detail ->> 'handlers'
         where p.expires_at > clock_timestamp() and v.kinds ? 'celery.accumulate') then
        return p_job;
    end if;
    return p_job || jsonb_build_object('queue', p_queue);
end
$fn$;
