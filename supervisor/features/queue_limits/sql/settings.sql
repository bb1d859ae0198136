-- Queue settings, which apply to the whole cluster: pause, concurrency limit (max_running) and rate limit. A queue with
-- max_running has that many permits, one per running job. The table `place` records which runs hold them.
--
-- What must hold   A transaction that sets a limit may not see claims that are in progress. Every claim therefore holds
--                  a shared advisory lock (claims_key) from before it reads the settings until it commits. Running jobs
--                  are counted only after all claims that may have missed the limit have ended: await_claims, then
--                  running_of, then count_queue. Until then nothing is claimed from the queue, so the count can only
--                  fall.
-- Who counts       supervisors, as soon as they learn of the limit, and `supervisor queues set`.
-- Rights           Functions for operators and readers run with the rights of their owner, as retry_job does.

-- claims_key: the key of the advisory lock that claims share. Internal.
create or replace function {schema}.claims_key() returns bigint
language sql immutable as $fn$
    select hashtextextended('pg-supervisor claims ' || {schema_literal}, 0)
$fn$;

-- check_queue: raise an error for an invalid queue name. Internal.
create or replace function {schema}.check_queue(p_queue text) returns void
language plpgsql as $fn$
begin
    if p_queue is null or octet_length(p_queue) not between 1 and 128 then
        raise exception 'queue must be 1 to 128 bytes long, not %', coalesce(octet_length(p_queue)::text, 'null')
            using errcode = '22023';
    end if;
end
$fn$;

-- tell_queue: announce a queue's current settings. Internal.
--
-- Sends    one notification, even if no supervisor is idle, because busy ones need it too. Older releases ignore
--          "settings" and treat it as a wake-up.
create or replace function {schema}.tell_queue(p_queue text) returns void
language plpgsql as $fn$
declare
    v_queue {schema}.queue;
begin
    select q.* into v_queue from {schema}.queue q where q.name = p_queue;
    perform pg_notify({channel}, json_build_object(
        'queue', p_queue,
        'priorities', '[]'::json,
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
    v_new boolean;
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
    v_new := found;
    if v_new then
        perform {schema}.tell_queue(pause_queue.queue);
    end if;
    return v_new;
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
    if set_queue.rate_limit not between 1 and 1000000 then
        raise exception 'rate_limit is %, must be 1 to 1000000', set_queue.rate_limit using errcode = '22023',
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
    v_places boolean := coalesce(unset_queue.what, 'max_running') = 'max_running';
    v_rate   boolean := coalesce(unset_queue.what, 'rate') = 'rate';
    v_each   boolean := coalesce(unset_queue.what, 'max_per_worker') = 'max_per_worker';
begin
    perform {schema}.check_queue(unset_queue.queue);
    if unset_queue.what not in ('max_running', 'max_per_worker', 'rate') then
        raise exception 'what is %, must be max_running, max_per_worker or rate', quote_literal(left(unset_queue.what, 100)) using errcode = '22023';
    end if;
    update {schema}.queue q
       set max_running = case when not v_places then q.max_running end,
           max_per_worker = case when not v_each then q.max_per_worker end,
           limited_at = case when not v_places then q.limited_at end,
           counted = q.counted and not v_places,
           rate_limit = case when not v_rate then q.rate_limit end,
           rate_period = case when not v_rate then q.rate_period end,
           updated_at = clock_timestamp()
     where q.name = unset_queue.queue
       and ((v_places and q.max_running is not null) or (v_rate and q.rate_limit is not null)
            or (v_each and q.max_per_worker is not null));
    if not found then
        return false;
    end if;
    delete from {schema}.place p where v_places and p.queue = unset_queue.queue;
    delete from {schema}.pace p where v_rate and p.queue = unset_queue.queue;
    perform {schema}.forget_queue(unset_queue.queue);
    perform {schema}.tell_queue(unset_queue.queue);
    return true;
end
$fn$;

-- held_places: the permits of a queue that are in use, in this statement's snapshot. Internal.
--
-- Returns  one row. turn: the sequence number of the latest row of `place`, or 0. ids, tokens: the runs with a permit.
-- Index    place_pkey from its end; job_pkey once per permit of the last claim.
create or replace function {schema}.held_places(p_queue text) returns table (turn bigint, ids bigint[], tokens bigint[])
language plpgsql security definer
set search_path = pg_catalog, pg_temp {pinned_joins} set enable_sort = off as $fn$
#variable_conflict use_column
declare
    v_ids    bigint[];
    v_tokens bigint[];
begin
    select p.turn, p.ids, p.tokens into turn, v_ids, v_tokens from {schema}.place p
     where p.queue = p_queue order by p.turn desc limit 1;
    -- A run that finishes between the two statements counts as finished, which is safe. The jobs are looked up one by
    -- one, because a join might scan all jobs on every claim.
    select coalesce(array_agg(held.id), '{}'), coalesce(array_agg(held.token), '{}') into ids, tokens
      from unnest(v_ids, v_tokens) as held (id, token)
     cross join lateral (
           select from {schema}.job j where j.id = held.id and j.claims = held.token and j.lease is not null limit 1) run;
    turn := coalesce(turn, 0);
    return next;
end
$fn$;

-- free_places: how many jobs max_running and the rate limit allow to start now. null: the queue has neither limit. 0
-- also if it is paused or not counted yet. The result can be stale unless the caller has called hold_places.
create or replace function {schema}.free_places(p_queue text) returns integer
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
declare
    v_queue {schema}.queue;
begin
    select q.* into v_queue from {schema}.queue q where q.name = p_queue;
    if v_queue.paused_at is not null or (v_queue.max_running is not null and not v_queue.counted) then
        return 0;
    end if;
    return least(case when v_queue.rate_limit is not null
                      then (select p.free from {schema}.pace_of(p_queue, clock_timestamp()) p) end,
                 case when v_queue.max_running is not null
                      then greatest(0, v_queue.max_running - (select cardinality(h.ids) from {schema}.held_places(p_queue) h)) end);
end
$fn$;

-- hold_places: lock a limited queue against other claims until this transaction ends. Internal.
--
-- Returns  free: how many permits the caller may hand out, ignoring the rate limit (see pace_of). It is 0 if another
--          claim or a settings change has locked the queue, because waiting would delay acknowledgements too. turn,
--          ids, tokens: as in held_places; null if the queue has only a rate limit.
-- Locks    the queue's row, with SKIP LOCKED, and only if a first check finds a free permit, so claims on a full queue
--          write nothing. The permits are then read in a new statement, because a snapshot from before the lock may
--          miss what the previous lock holder wrote.
create or replace function {schema}.hold_places(p_queue text)
returns table (free integer, turn bigint, ids bigint[], tokens bigint[])
language plpgsql as $fn$
#variable_conflict use_column
declare
    v_most integer;
    v_rate integer;
begin
    free := 0;
    if {schema}.free_places(p_queue) > 0 then
        select q.max_running, q.rate_limit into v_most, v_rate from {schema}.queue q
         where q.name = p_queue and q.paused_at is null and (q.counted or q.max_running is null)
           for no key update skip locked;
        if v_most is not null then
            select h.turn, h.ids, h.tokens into turn, ids, tokens from {schema}.held_places(p_queue) h;
            free := greatest(0, v_most - cardinality(ids));
        else
            free := coalesce(v_rate, 0);
        end if;
    end if;
    return next;
end
$fn$;

-- take_places: store which runs hold the permits now. Internal; the caller has called hold_places.
create or replace function {schema}.take_places(p_queue text, p_turn bigint, p_ids bigint[], p_tokens bigint[]) returns void
language plpgsql
set plan_cache_mode = force_generic_plan
set enable_seqscan = off
set enable_bitmapscan = off
as $fn$
begin
    insert into {schema}.place (queue, turn, ids, tokens) values (p_queue, p_turn + 1, p_ids, p_tokens);
    delete from {schema}.place p where p.queue = p_queue and p.turn = p_turn;
end
$fn$;

-- await_claims: wait for all claims in progress to end. New claims queue behind this lock, so it gives up after 200 ms
-- with 55P03, and the caller retries later. Call it in its own transaction, which releases the lock.
create or replace function {schema}.await_claims() returns void
language sql security definer set search_path = pg_catalog, pg_temp set lock_timeout = '200ms' as $fn$
    select pg_advisory_xact_lock({schema}.claims_key())
$fn$;

-- running_of: find a queue's running jobs, reading p_most rows per call in index order.
--
-- Params   priority, at, id: continue after this row; null: start.
-- Returns  one row: the ids and fencing tokens of the runs, and the cursor for the next call (null at the end).
-- Index    job_lane.
create or replace function {schema}.running_of(p_queue text, p_priority smallint, p_at timestamptz, p_id bigint, p_most integer)
returns table (ids bigint[], tokens bigint[], priority smallint, at timestamptz, id bigint)
language plpgsql security definer
set search_path = pg_catalog, pg_temp {pinned_scans} set enable_sort = off as $fn$
#variable_conflict use_column
declare
    v_read integer;
begin
    with part as materialized (
        select j.id, j.claims, j.lease, j.priority, j.run_at from {schema}.job j
         where j.queue = p_queue
           and (j.priority, j.run_at, j.id + 0) > (coalesce(p_priority, '-32768'), coalesce(p_at, '-infinity'), coalesce(p_id, 0))
         order by j.queue, j.priority, j.run_at, j.id + 0 limit p_most)
    select count(*), coalesce(array_agg(part.id) filter (where part.lease is not null), '{}'),
           coalesce(array_agg(part.claims) filter (where part.lease is not null), '{}'),
           (array_agg(part.priority))[p_most], (array_agg(part.run_at))[p_most], (array_agg(part.id))[p_most]
      into v_read, ids, tokens, priority, at, id
      from part;
    return next;
end
$fn$;

-- count_queue: record the jobs that were already running when a limit was set, which lets claims resume.
--
-- Params   p_at: limited_at of the limit for which the jobs were counted.
-- Returns  false if the limit has changed since, or its jobs were already counted.
create or replace function {schema}.count_queue(p_queue text, p_at timestamptz, p_ids bigint[], p_tokens bigint[]) returns boolean
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
begin
    update {schema}.queue q set counted = true where q.name = p_queue and q.limited_at = p_at and not q.counted;
    if not found then
        return false;
    end if;
    perform {schema}.take_places(p_queue, coalesce((select max(p.turn) from {schema}.place p where p.queue = p_queue), 0),
                                 p_ids, p_tokens);
    perform {schema}.tell_queue(p_queue);
    return true;
end
$fn$;
