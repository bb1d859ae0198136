-- The gates for ordering keys and concurrency limits. gates.sql explains the terms and the rules of all gates.

-- pass_order: admit the next job of each ordering_key that is not held.
--
-- Params   p_locked: the keys of p_keys that the caller has locked. It has just finished the holders of the other keys.
--          If no job is waiting for one of those, an enqueue may be uncommitted, so a timer schedules another check.
-- Order    by id, among committed jobs. A key is held by a job that is admitted, is at a later gate, or is dead with
--          on_dead = hold. A failed job's pending child jobs or failure handler hold it too
--          (core/features/failure_handlers/sql/reserved_keys.sql).
-- Returns  the admitted ids, as advance does (so do the other pass_* functions). If the next job's row is locked, no
--          job may overtake it, and a timer schedules another check.
-- Index    gated_order_held and gated_order_waiting. The other gates have similar indexes.
create or replace function {schema}.pass_order(p_keys text[], p_locked text[]) returns bigint[]
language plpgsql {pinned_joins} set enable_sort = off set enable_memoize = off as $fn$
declare
    v_keys         text[];
    v_ids          bigint[];
    v_rows         tid[];
    v_recheck_keys text[];
    v_passed       record;
    v_pages        constant bigint := {schema}.key_pages();
    v_has_holds    constant boolean := exists (select from {schema}.key_hold h where h.key = any (p_keys) and h.ordering);
begin
    if v_has_holds then
        p_keys := {schema}.unheld_orders(p_keys);
    end if;
    select array_agg(k.key) filter (where w.job_id is not null), array_agg(w.job_id) filter (where w.job_id is not null),
           array_agg((select w.ctid from {schema}.job j where j.id = w.job_id for no key update skip locked))
               filter (where w.job_id is not null),
           array_agg(k.key) filter (where w.job_id is null and k.key <> all (p_locked))
      into v_keys, v_ids, v_rows, v_recheck_keys
      from unnest(p_keys) as k (key)
     cross join lateral {schema}.key_bounds({order_gate}, k.key, null) b
      left join lateral (
           select g.job_id, g.ctid from {schema}.gated g
            where g.ordering_key = k.key and g.gate = {order_gate} and g.job_id >= b.job_id
              and coalesce(b.holders = '{}', not exists (
                  select from {schema}.gated h
                   where h.ordering_key = k.key
                     and (h.gate is null or h.gate in ({after_order_gate}) or (h.gate = {dead_gate} and h.ordering_hold)) offset 0))
              -- In the same snapshot, because the holder may have finished since unheld_orders.
              and not (v_has_holds and exists (select from {schema}.key_hold h
                                                where h.key = k.key and h.ordering and h.ended = h.job_id
                                                  and {schema}.is_rejoining(h.job_id, k.key) offset 0))
            order by g.job_id limit 1) w on true;
    perform {schema}.mark_keys({order_gate}, p_keys, v_pages, 0);
    if v_recheck_keys is not null then
        perform {schema}.freed(v_recheck_keys, null);
    end if;
    if v_ids is null then
        return '{}';
    end if;
    v_passed := {schema}.advance({order_gate}, v_ids, v_rows, null);
    if cardinality(v_passed.moved) < cardinality(v_ids) then
        {core.add_retry_timer({order_gate}, k.key)} from unnest(v_keys, v_ids) as k (key, id)
         where k.id <> all (v_passed.moved);
    end if;
    return v_passed.let_in;
end
$fn$;

-- release_order: release the ordering keys that these dead jobs hold, so that the next jobs can run. Use it for jobs
-- with `on_dead => 'hold'` that you will not retry.
--
-- Returns  the ids of the jobs that held a key.
-- Rights   those of its owner, as retry_job.
create or replace function {schema}.release_order(p_ids bigint[]) returns setof bigint
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
declare
    v_ids  bigint[];
    v_keys text[];
begin
    -- Lock the row of dead_letter first, as a retry does.
    perform from {schema}.dead_letter d where d.id = any (p_ids) order by d.id for update;
    with released as (
        update {schema}.gated g set ordering_hold = false
         where g.job_id = any (p_ids) and g.gate = {dead_gate} and coalesce(g.ordering_hold, false) and g.ordering_key is not null
        returning g.job_id, g.ordering_key)
    select array_agg(f.job_id order by f.job_id), array_agg(f.ordering_key) into v_ids, v_keys from released f;
    perform {schema}.freed(v_keys, null);
    return query select unnest(v_ids);
end
$fn$;

-- pass_concurrency: admit jobs of each concurrency_key up to each job's own limit. The caller has locked the keys.
--
-- A permit is the right to run one job of a key. It is held by every job that has passed this gate.
-- Rounds   The oldest due job's limit decides how many to take. The next job may have a higher limit, so the loop
--          repeats. With fair keys, only in_line knows which job is first, so at least one is always tried. If a key
--          has room but its jobs are locked or too many for one call, a timer schedules another check.
create or replace function {schema}.pass_concurrency(p_keys text[]) returns bigint[]
language plpgsql {pinned_joins} set enable_sort = off as $fn$
declare
    c_max_jobs  constant integer := greatest(100, 1000 / greatest(1, cardinality(p_keys)));  -- jobs of a key in one call
    v_now       constant timestamptz := clock_timestamp();
    v_permits   integer[];  -- by key: the permits that are taken
    v_budget    integer[] := array_fill(c_max_jobs, array[cardinality(p_keys)]);
    v_room      integer[];
    v_open_keys text[];     -- the keys that have room for their first job
    v_full_key  integer;    -- the last key whose next job exceeded its limit
    v_ids       bigint[];
    v_rows      tid[];
    v_passed    record;
    v_admitted  bigint[] := '{}';
    v_pages     constant bigint := {schema}.key_pages();
    r           record;
begin
    loop
        select array_agg(k.held), array_agg(least(greatest(w.most - k.held, w.fair::integer, 0), v_budget[k.n])),
               array_agg(k.key) filter (where k.held < w.most)
          into v_permits, v_room, v_open_keys
          from (select u.key, u.n, b.due_at, b.job_id,
                       coalesce(v_permits[u.n], cardinality(b.holders), (
                           select count(*) from {schema}.gated g
                            where g.concurrency_key = u.key and (g.gate is null or g.gate in ({after_concurrency_gate})))) as held
                  from unnest(p_keys) with ordinality as u (key, n)
                 cross join lateral {schema}.key_bounds({concurrency_gate}, u.key, null) b offset 0) k
          left join lateral (
               select g.concurrency_limit as most, g.fair_key is not null as fair from {schema}.gated g
                where g.concurrency_key = k.key and g.gate = {concurrency_gate} and g.due_at <= v_now
                  and (g.due_at, g.job_id) >= (k.due_at, k.job_id)
                order by g.due_at, g.job_id limit 1) w on true;
        exit when v_room is null or 0 = all (v_room);
        v_ids := '{}';
        v_rows := '{}';
        v_full_key := 0;
        for r in select l.* from {schema}.in_line({concurrency_gate}, p_keys, v_room, v_now) l loop
            if r.n = v_full_key or v_permits[r.n] >= r.most then
                v_full_key := r.n;
            else
                v_permits[r.n] := v_permits[r.n] + 1;
                v_budget[r.n] := v_budget[r.n] - 1;
                v_ids := v_ids || r.job_id;
                v_rows := v_rows || r.tid;
            end if;
        end loop;
        exit when v_ids = '{}';
        v_passed := {schema}.advance({concurrency_gate}, v_ids, v_rows, null);
        v_admitted := v_admitted || v_passed.let_in;
        if cardinality(v_passed.moved) < cardinality(v_ids) then
            v_permits := null;  -- count again
        end if;
    end loop;
    perform {schema}.mark_keys({concurrency_gate}, p_keys, v_pages, (select sum(p.held) from unnest(v_permits) as p (held)));
    if v_open_keys is not null then
        {core.add_timer_at(clock_timestamp() + case when k.allowed = 0 then interval '0' else '100 ms' end,
                           {concurrency_gate}, k.key)}
          from unnest(p_keys, v_budget) as k (key, allowed) where k.key = any (v_open_keys);
    end if;
    return v_admitted;
end
$fn$;
