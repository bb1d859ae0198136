-- The concurrency limit of a queue. A queue with max_running has that many permits, one per running job. The table
-- `place` records which runs hold them.
--
-- What must hold   A transaction that sets a limit may not see claims that are in progress. Every claim therefore holds
--                  a shared advisory lock (claims_key) from before it reads the settings until it commits. Running jobs
--                  are counted only after all claims that may have missed the limit have ended: await_claims, then
--                  running_of, then count_queue. Until then nothing is claimed from the queue, so the count can only
--                  fall.
-- Who counts       supervisors, as soon as they learn of the limit, and `supervisor queues set`.
-- Rights           Functions for operators and readers run with the rights of their owner, as retry_job does.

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
-- also if it is paused or not counted yet. The result can be stale unless the caller has called lock_permits.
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

-- lock_permits: lock a limited queue against other claims until this transaction ends. Internal.
--
-- Returns  free: how many permits the caller may hand out, ignoring the rate limit (see pace_of). It is 0 if another
--          claim or a settings change has locked the queue, because waiting would delay acknowledgements too. turn,
--          ids, tokens: as in held_places; null if the queue has only a rate limit.
-- Locks    the queue's row, with SKIP LOCKED, and only if a first check finds a free permit, so claims on a full queue
--          write nothing. The permits are then read in a new statement, because a snapshot from before the lock may
--          miss what the previous lock holder wrote.
create or replace function {schema}.lock_permits(p_queue text)
returns table (free integer, turn bigint, ids bigint[], tokens bigint[])
language plpgsql as $fn$
#variable_conflict use_column
declare
    v_max_running integer;
    v_rate_limit  integer;
begin
    free := 0;
    if {schema}.free_places(p_queue) > 0 then
        select q.max_running, q.rate_limit into v_max_running, v_rate_limit from {schema}.queue q
         where q.name = p_queue and q.paused_at is null and (q.counted or q.max_running is null)
           for no key update skip locked;
        if v_max_running is not null then
            select h.turn, h.ids, h.tokens into turn, ids, tokens from {schema}.held_places(p_queue) h;
            free := greatest(0, v_max_running - cardinality(ids));
        else
            free := coalesce(v_rate_limit, 0);
        end if;
    end if;
    return next;
end
$fn$;

-- store_permits: store which runs hold the permits now. Internal; the caller has called lock_permits.
create or replace function {schema}.store_permits(p_queue text, p_turn bigint, p_ids bigint[], p_tokens bigint[]) returns void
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
    v_scanned integer;
begin
    with part as materialized (
        select j.id, j.claims, j.lease, j.priority, j.run_at from {schema}.job j
         where j.queue = p_queue
           and (j.priority, j.run_at, j.id + 0) > (coalesce(p_priority, '-32768'), coalesce(p_at, '-infinity'), coalesce(p_id, 0))
         order by j.queue, j.priority, j.run_at, j.id + 0 limit p_most)
    select count(*), coalesce(array_agg(part.id) filter (where part.lease is not null), '{}'),
           coalesce(array_agg(part.claims) filter (where part.lease is not null), '{}'),
           (array_agg(part.priority))[p_most], (array_agg(part.run_at))[p_most], (array_agg(part.id))[p_most]
      into v_scanned, ids, tokens, priority, at, id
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
    perform {schema}.store_permits(p_queue, coalesce((select max(p.turn) from {schema}.place p where p.queue = p_queue), 0),
                                 p_ids, p_tokens);
    perform {schema}.tell_queue(p_queue);
    return true;
end
$fn$;
