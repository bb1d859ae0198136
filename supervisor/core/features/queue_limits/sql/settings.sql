-- Queue settings, which apply to the whole cluster: pause, concurrency limit (permits.sql), rate limit (rate_limit.sql)
-- and max_per_worker. Every claim enforces them (inline.sql).
--
-- Rights   Functions for operators run with the rights of their owner, as retry_job does.

-- check_queue: raise an error for an invalid queue name. Internal.
create or replace function {schema}.check_queue(p_queue text) returns void
language plpgsql as $fn$
begin
    if p_queue is null or octet_length(p_queue) not between 1 and {max_name_bytes} then
        raise exception 'queue must be 1 to {max_name_bytes} bytes long, not %', coalesce(octet_length(p_queue)::text, 'null')
            using errcode = '22023';
    end if;
end
$fn$;

-- tell_queue: announce a queue's current settings. Internal.
--
-- Sends    one notification, even if no supervisor is idle, because busy ones need it too.
create or replace function {schema}.tell_queue(p_queue text) returns void
language plpgsql as $fn$
declare
    v_queue {schema}.queue;
begin
    select q.* into v_queue from {schema}.queue q where q.name = p_queue;
    perform pg_notify({channel}, json_build_object(
        'queue', p_queue,
        'at', extract(epoch from clock_timestamp()),
        'settings', json_build_object('paused', v_queue.paused_at is not null, 'max_running', v_queue.max_running,
                                      'counted', coalesce(v_queue.counted, true), 'rate_limit', v_queue.rate_limit,
                                      'rate_period', extract(epoch from v_queue.rate_period),
                                      'max_per_worker', v_queue.max_per_worker))::text);
end
$fn$;

-- forget_queue: delete the row of a queue that has no settings. Internal; the caller has locked the row.
create or replace function {schema}.forget_queue(p_queue text) returns void
language sql as $fn$
    delete from {schema}.queue q
     where q.name = p_queue and q.paused_at is null and num_nonnulls(q.max_running, q.rate_limit, q.max_per_worker) = 0
$fn$;

-- pause_queue: stop workers from claiming a queue's jobs. Running jobs continue, and you can still enqueue.
--
-- Params   by: who is pausing the queue, for display. At most 200 bytes.
-- Returns  true if this call paused the queue. If it was already paused, the original time and name are kept.
-- When     on commit, although a claim in progress may still succeed. Claimed jobs that have not started are released.
create or replace function {schema}.pause_queue(queue text, by text default null) returns boolean
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
#variable_conflict use_column
declare
    v_changed boolean;
begin
    perform {schema}.check_queue(pause_queue.queue);
    if octet_length(pause_queue.by) > 200 then
        raise exception 'by must be at most 200 bytes long, not %', octet_length(pause_queue.by) using errcode = '22023';
    end if;
    insert into {schema}.queue as q (name, paused_at, paused_by)
    values (pause_queue.queue, clock_timestamp(), pause_queue.by)
        on conflict (name) do update
       set paused_at = excluded.paused_at, paused_by = excluded.paused_by, updated_at = clock_timestamp()
     where q.paused_at is null;
    v_changed := found;
    if v_changed then
        perform {schema}.tell_queue(pause_queue.queue);
    end if;
    return v_changed;
end
$fn$;

-- resume_queue: resume a paused queue immediately, in the whole cluster.
--
-- Returns  whether the queue was paused.
create or replace function {schema}.resume_queue(queue text) returns boolean
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
#variable_conflict use_column
begin
    perform {schema}.check_queue(resume_queue.queue);
    update {schema}.queue q
       set paused_at = null, paused_by = null, updated_at = clock_timestamp()
     where q.name = resume_queue.queue and q.paused_at is not null;
    if not found then
        return false;
    end if;
    perform {schema}.forget_queue(resume_queue.queue);
    perform {schema}.tell_queue(resume_queue.queue);
    return true;
end
$fn$;

-- set_queue: set a queue's limits. A null argument leaves that limit unchanged. Use `unset_queue` to remove a limit.
--
-- Params   max_running: how many of the queue's jobs may run at once in the whole cluster, 1 to 10000. rate_limit,
--          rate_period: at most `rate_limit` jobs (1 to 1000000) start in any `rate_period` (1 second to 366 days),
--          evenly spaced (rate_limit.sql). The period defaults to its previous value, or 1 second. max_per_worker: how
--          many of the queue's jobs each worker runs at once, 1 to 1000.
-- When     on commit. Running jobs count towards `max_running`, but not towards a rate limit if the queue had none.
--          Lowering a limit does not interrupt running jobs: new jobs wait until the queue is below the limit.
create or replace function {schema}.set_queue(
    queue          text,
    max_running    integer  default null,
    rate_limit     integer  default null,
    rate_period    interval default null,
    max_per_worker integer  default null
) returns void
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
#variable_conflict use_column
begin
    perform {schema}.check_queue(set_queue.queue);
    if num_nonnulls(set_queue.max_running, set_queue.rate_limit, set_queue.rate_period, set_queue.max_per_worker) = 0 then
        raise exception 'nothing to set: give max_running, max_per_worker or rate_limit' using errcode = '22023',
            hint = 'to remove limits, use unset_queue';
    end if;
    if set_queue.max_running not between 1 and 10000 then
        raise exception 'max_running is %, must be 1 to 10000', set_queue.max_running using errcode = '22023',
            hint = 'to stop a queue, use pause_queue';
    end if;
    if set_queue.max_per_worker not between 1 and 1000 then
        raise exception 'max_per_worker is %, must be 1 to 1000', set_queue.max_per_worker using errcode = '22023',
            hint = 'to stop a queue, use pause_queue';
    end if;
    if set_queue.rate_limit not between 1 and {max_rate} then
        raise exception 'rate_limit is %, must be 1 to {max_rate}', set_queue.rate_limit using errcode = '22023',
            hint = 'to stop a queue, use pause_queue';
    end if;
    if set_queue.rate_period not between interval '1 second' and interval '366 days' then
        raise exception 'rate_period is %, must be 1 second to 366 days', set_queue.rate_period using errcode = '22023';
    end if;
    if set_queue.rate_limit is null and set_queue.rate_period is not null
       and not exists (select from {schema}.queue q where q.name = set_queue.queue and q.rate_limit is not null) then
        raise exception 'rate_period needs rate_limit: the queue has no rate' using errcode = '22023';
    end if;
    insert into {schema}.queue as q (name, max_per_worker, max_running, limited_at, rate_limit, rate_period)
    values (set_queue.queue, set_queue.max_per_worker, set_queue.max_running,
            case when set_queue.max_running is not null then clock_timestamp() end, set_queue.rate_limit,
            case when set_queue.rate_limit is not null then coalesce(set_queue.rate_period, interval '1 second') end)
        on conflict (name) do update
       set max_running = coalesce(excluded.max_running, q.max_running),
           max_per_worker = coalesce(excluded.max_per_worker, q.max_per_worker),
           limited_at = coalesce(q.limited_at, excluded.limited_at),
           counted = q.counted and q.limited_at is not null,
           rate_limit = coalesce(excluded.rate_limit, q.rate_limit),
           rate_period = coalesce(set_queue.rate_period, q.rate_period, excluded.rate_period),
           updated_at = clock_timestamp();
    perform {schema}.tell_queue(set_queue.queue);
end
$fn$;

-- unset_queue: remove limits from a queue. A paused queue stays paused.
--
-- Params   what: `max_running`, `max_per_worker` or `rate`, or null for all three.
-- Returns  whether there was anything to remove.
create or replace function {schema}.unset_queue(queue text, what text default null) returns boolean
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
#variable_conflict use_column
declare
    v_unset_running    boolean := coalesce(unset_queue.what, 'max_running') = 'max_running';
    v_unset_rate       boolean := coalesce(unset_queue.what, 'rate') = 'rate';
    v_unset_per_worker boolean := coalesce(unset_queue.what, 'max_per_worker') = 'max_per_worker';
begin
    perform {schema}.check_queue(unset_queue.queue);
    if unset_queue.what not in ('max_running', 'max_per_worker', 'rate') then
        raise exception 'what is %, must be max_running, max_per_worker or rate', quote_literal(left(unset_queue.what, 100)) using errcode = '22023';
    end if;
    update {schema}.queue q
       set max_running = case when not v_unset_running then q.max_running end,
           max_per_worker = case when not v_unset_per_worker then q.max_per_worker end,
           limited_at = case when not v_unset_running then q.limited_at end,
           counted = q.counted and not v_unset_running,
           rate_limit = case when not v_unset_rate then q.rate_limit end,
           rate_period = case when not v_unset_rate then q.rate_period end,
           updated_at = clock_timestamp()
     where q.name = unset_queue.queue
       and ((v_unset_running and q.max_running is not null) or (v_unset_rate and q.rate_limit is not null)
            or (v_unset_per_worker and q.max_per_worker is not null));
    if not found then
        return false;
    end if;
    -- The table place has the permits in use, and pace has the latest starts under a rate limit.
    delete from {schema}.place p where v_unset_running and p.queue = unset_queue.queue;
    delete from {schema}.pace p where v_unset_rate and p.queue = unset_queue.queue;
    perform {schema}.forget_queue(unset_queue.queue);
    perform {schema}.tell_queue(unset_queue.queue);
    return true;
end
$fn$;
