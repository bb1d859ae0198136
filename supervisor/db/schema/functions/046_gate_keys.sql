-- The gates of an ordering_key and of a concurrency_key. What holds for all gates: 046_gate.sql.

-- pass_order: admit the next job of each ordering_key that no job holds.
--
-- Params   p_locked: those of p_keys that the caller has locked. It has ended the jobs that held the others. If no job
--          waits for such a key, one may be on its way, so a note causes another check.
-- Order    by id, among the committed jobs. A job holds the key if it is admitted, if it is at a later gate, or if it
--          is dead and keeps the key. What an ended job has left to do holds it too (063_endings.sql).
-- Returns  the ids that were admitted, as advance does, here and in the next functions. If the next job's row is locked,
--          no other job may go before it; a note causes another check.
-- Index    gated_order_held and gated_order_waiting. The other gates have similar indexes.
create or replace function {schema}.pass_order(p_keys text[], p_locked text[]) returns bigint[]
language plpgsql {pinned_joins} set enable_sort = off as $fn$
declare
    v_keys   text[];
    v_ids    bigint[];
    v_rows   tid[];
    v_unsure text[];
    v_passed record;
begin
    if exists (select from {schema}.key_hold h where h.key = any (p_keys) and h.ordering) then
        p_keys := {schema}.unheld_orders(p_keys);
    end if;
    select array_agg(k.key) filter (where w.job_id is not null), array_agg(w.job_id) filter (where w.job_id is not null),
           array_agg((select w.ctid from {schema}.job j where j.id = w.job_id for no key update skip locked))
               filter (where w.job_id is not null),
           array_agg(k.key) filter (where w.job_id is null and k.key <> all (p_locked))
      into v_keys, v_ids, v_rows, v_unsure
      from unnest(p_keys) as k (key)
      left join lateral (
           select g.job_id, g.ctid from {schema}.gated g
            where g.ordering_key = k.key and g.gate = {order_gate}
              and not exists (
                  select from {schema}.gated h
                   where h.ordering_key = k.key
                     and (h.gate is null or h.gate in ({after_order_gate}) or (h.gate = {dead_gate} and h.ordering_hold)))
            order by g.job_id limit 1) w on true;
    if v_unsure is not null then
        perform {schema}.freed(v_unsure, null);
    end if;
    if v_ids is null then
        return '{}';
    end if;
    v_passed := {schema}.advance({order_gate}, v_ids, v_rows, null);
    if cardinality(v_passed.moved) < cardinality(v_ids) then
        insert into {schema}.gate_note (at, gate, key)
        select clock_timestamp() + interval '100 ms', {order_gate}, k.key from unnest(v_keys, v_ids) as k (key, id)
         where k.id <> all (v_passed.moved);
    end if;
    return v_passed.let_in;
end
$fn$;

-- release_order: free the ordering_keys that dead jobs hold, so that the next jobs can run. A command of operators, for
-- jobs that will not be retried.
--
-- Returns  the ids that held a key.
-- Rights   those of its owner, as retry_job.
create or replace function {schema}.release_order(p_ids bigint[]) returns setof bigint
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
declare
    v_ids  bigint[];
    v_keys text[];
begin
    -- Lock the row of dead_letter first, as a retry does.
    perform from {schema}.dead_letter d where d.id = any (p_ids) order by d.id for update;
    with free as (
        update {schema}.gated g set ordering_hold = false
         where g.job_id = any (p_ids) and g.gate = {dead_gate} and coalesce(g.ordering_hold, false) and g.ordering_key is not null
        returning g.job_id, g.ordering_key)
    select array_agg(f.job_id order by f.job_id), array_agg(f.ordering_key) into v_ids, v_keys from free f;
    perform {schema}.freed(v_keys, null);
    return query select unnest(v_ids);
end
$fn$;

-- pass_concurrency: admit as many jobs of each concurrency_key as there is room for, by the limit of each job. The
-- caller has locked the keys.
--
-- Rounds   The limit of the job that has been due for longest says how many to take. The job after these may have a
--          higher limit, so another round follows. Where jobs take turns, only in_line knows which is first, so one is
--          always tried. If a key has room and no job passes, because they are locked or too many for one call, a note
--          causes another check.
create or replace function {schema}.pass_concurrency(p_keys text[]) returns bigint[]
language plpgsql {pinned_joins} set enable_sort = off as $fn$
declare
    c_most   constant integer := greatest(100, 1000 / greatest(1, cardinality(p_keys)));  -- jobs of a key in one call
    v_now    constant timestamptz := clock_timestamp();
    v_held   integer[];  -- by key: the permits that are taken
    v_left   integer[] := array_fill(c_most, array[cardinality(p_keys)]);
    v_room   integer[];
    v_wanted text[];     -- the keys that have room for their first job
    v_full   integer;    -- the last key whose line has come to a job that does not fit
    v_ids    bigint[];
    v_rows   tid[];
    v_passed record;
    v_in     bigint[] := '{}';
    r        record;
begin
    loop
        select array_agg(k.held), array_agg(least(greatest(w.most - k.held, w.fair::integer, 0), v_left[k.n])),
               array_agg(k.key) filter (where k.held < w.most)
          into v_held, v_room, v_wanted
          from (select u.key, u.n, coalesce(v_held[u.n], (
                           select count(*) from {schema}.gated g
                            where g.concurrency_key = u.key and (g.gate is null or g.gate in ({after_concurrency_gate})))) as held
                  from unnest(p_keys) with ordinality as u (key, n) offset 0) k
          left join lateral (
               select g.concurrency_limit as most, g.fair_key is not null as fair from {schema}.gated g
                where g.concurrency_key = k.key and g.gate = {concurrency_gate} and g.due_at <= v_now
                order by g.due_at, g.job_id limit 1) w on true;
        exit when v_room is null or 0 = all (v_room);
        v_ids := '{}';
        v_rows := '{}';
        v_full := 0;
        for r in select l.* from {schema}.in_line({concurrency_gate}, p_keys, v_room, v_now) l loop
            if r.n = v_full or v_held[r.n] >= r.most then
                v_full := r.n;
            else
                v_held[r.n] := v_held[r.n] + 1;
                v_left[r.n] := v_left[r.n] - 1;
                v_ids := v_ids || r.job_id;
                v_rows := v_rows || r.tid;
            end if;
        end loop;
        exit when v_ids = '{}';
        v_passed := {schema}.advance({concurrency_gate}, v_ids, v_rows, null);
        v_in := v_in || v_passed.let_in;
        if cardinality(v_passed.moved) < cardinality(v_ids) then
            v_held := null;  -- count again
        end if;
    end loop;
    if v_wanted is not null then
        insert into {schema}.gate_note (at, gate, key)
        select clock_timestamp() + case when k.allowed = 0 then interval '0' else '100 ms' end, {concurrency_gate}, k.key
          from unnest(p_keys, v_left) as k (key, allowed) where k.key = any (v_wanted);
    end if;
    return v_in;
end
$fn$;
