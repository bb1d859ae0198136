-- Making and deleting the baselines of keys. bounds.sql explains the terms and the rules.

-- key_pages: a count of the pages of the keys' tables that this session has read. Internal.
--
-- It leaves out those that updates explain, because dealing turns updates many waiting jobs at once.
create or replace function {schema}.key_pages() returns bigint
language sql volatile as $fn$
    select pg_stat_get_xact_blocks_fetched('{schema}.gated'::regclass) + pg_stat_get_xact_blocks_fetched('{schema}.key_bound'::regclass)
         + pg_stat_get_xact_blocks_fetched('{schema}.rate'::regclass) + pg_stat_get_xact_blocks_fetched('{schema}.rate_owed'::regclass)
         - 10 * pg_stat_get_xact_tuples_updated('{schema}.gated'::regclass)
$fn$;

-- pruning_cursor: the latest cursor, if prune_marks has begun and not finished. Internal; inlined.
create or replace function {schema}.pruning_cursor() returns setof {schema}.key_mark
language sql stable as $fn$
    select m.* from {schema}.key_mark m where m.gate = -1 order by m.key desc, m.server_start desc, m.made_by desc limit 1
$fn$;

-- mark_keys: give keys a new baseline, if their gate check has read more pages than its jobs explain. Internal.
--
-- Params   p_pages: key_pages() before the check. p_jobs: how many live jobs it has read.
-- Switch   Baselines slow down every check. Busy keys can exceed those pages a little with no old snapshot, so turning
--          the switch on has a higher limit than renewing a baseline.
-- Locks    tries marks_key. Once the switch exists, only another baseline, an earlier writer or prune_marks can have that lock.
create or replace function {schema}.mark_keys(p_gate integer, p_keys text[], p_pages bigint, p_jobs bigint) returns void
language plpgsql as $fn$
declare
    c_read      constant bigint := {schema}.key_pages() - p_pages;
    c_explained constant bigint := 20 * cardinality(p_keys) + 10 * p_jobs;
    v_locked    boolean;
begin
    if c_read <= c_explained then
        return;
    end if;
    if c_read <= 3 * c_explained and not exists (select from {schema}.key_mark m where m.gate = 0) then
        return;
    end if;
    v_locked := pg_try_advisory_xact_lock({schema}.marks_key());
    -- In this order, because the last batch of prune_marks deletes the cursor and the switch without the lock.
    if exists (select from {schema}.pruning_cursor()) then
        return;
    end if;
    insert into {schema}.key_mark (gate, key) select 0, '' where not exists (select from {schema}.key_mark m where m.gate = 0);
    if v_locked then
        perform {schema}.store_marks(p_gate, p_keys);
    end if;
end
$fn$;

-- store_marks: store each key's baseline and bounds, from one snapshot. Internal; the caller has marks_key alone.
--
-- Index    those of the gate's own scans, from the bounds of the previous baseline.
create or replace function {schema}.store_marks(p_gate integer, p_keys text[]) returns void
language plpgsql {pinned_joins} set enable_sort = off as $fn$
declare
    c_range constant bigint := {schema}.turns_per_priority();
begin
    with added as (insert into {schema}.key_mark (gate, key)
                    select p_gate, {schema}.key_digest(k) from unnest(p_keys) k on conflict do nothing returning key)
    insert into {schema}.key_bound (gate, key, priority, due_at, job_id, turn, undealt_at, undealt_id, holders, start_id, debts)
    select p_gate, k.digest, x.*
      from (select distinct u.key, d.digest from unnest(p_keys) as u (key), {schema}.key_digest(u.key) as d (digest)
             where d.digest = any (array(select m.key from added m))) k
     cross join lateral {schema}.key_bounds(p_gate, k.key, null) b
     cross join lateral (
           select null::smallint, null::timestamptz,
                  (select g.job_id from {schema}.gated g
                    where p_gate = {order_gate} and g.gate = {order_gate} and g.ordering_key = k.key and g.job_id >= b.job_id
                    order by g.job_id limit 1),
                  null::bigint, u.due_at, u.job_id,
                  coalesce(b.holders, case p_gate
                      when {order_gate} then array(
                          select g.job_id from {schema}.gated g
                           where g.ordering_key = k.key
                             and (g.gate is null or g.gate in ({after_order_gate}) or (g.gate = {dead_gate} and g.ordering_hold)))
                      when {concurrency_gate} then array(
                          select g.job_id from {schema}.gated g
                           where g.concurrency_key = k.key and (g.gate is null or g.gate in ({after_concurrency_gate})))
                      else array(select g.job_id from {schema}.gated g where g.rate_key = k.key and g.gate is null) end),
                  (select s.id from {schema}.rate s where p_gate = {rate_gate} and s.key = k.key and s.id >= b.start_id order by s.id limit 1),
                  array(select o.id from {schema}.debts_of(k.key) o where p_gate = {rate_gate})
             from (select) one
             left join lateral (select * from {schema}.undealt(p_gate, k.key, 'infinity', 1) where p_gate <> {order_gate}) u on true
            union all
           select l.level, w.due_at, w.job_id, null, null, null, null, null, null
             from unnest(case when p_gate <> {order_gate} then coalesce(b.levels, {schema}.levels_at(p_gate, k.key)) end) as l (level)
            cross join lateral {schema}.key_bounds(p_gate, k.key, l.level) f
            cross join lateral (
                  select g.due_at, g.job_id from {schema}.waiting_at(p_gate, k.key) g
                   where g.priority = l.level and (g.due_at, g.job_id) >= (f.due_at, f.job_id)
                   order by g.due_at, g.job_id limit 1) w
            union all
           -- The ranges that may have turns: those of the previous bounds, or else those in the index.
          (with recursive ranges (turn, above) as (
               select null::bigint, -32768 * c_range where p_gate <> {order_gate}
                union all
               select n.turn, (n.turn & -c_range) + c_range from ranges r
                cross join lateral (
                      (select f.turn from {schema}.key_bounds(p_gate, k.key, (r.above / c_range)::smallint) f
                        where b.levels is not null and f.turn < 32767 * c_range)
                       union all
                      (select g.turn from {schema}.turns_at(p_gate, k.key) g
                        where b.levels is null and g.turn >= r.above order by g.turn limit 1)) n)
           select null, null, null, t.turn, null, null, null, null, null from ranges r
            cross join lateral (
                  select g.turn from {schema}.turns_at(p_gate, k.key) g
                   where g.turn >= r.turn and g.turn < r.above order by g.turn limit 1) t)) x;
end
$fn$;

-- await_baselines: share marks_key, after a short wait for a baseline that is not committed yet. Internal.
--
-- Busy workers may leave the lock free only for moments, but none of them gets it while this waits.
-- Returns  whether it has the lock.
create or replace function {schema}.await_baselines() returns boolean
language plpgsql set lock_timeout = '200ms' as $fn$
begin
    perform pg_advisory_xact_lock_shared({schema}.marks_key());
    return true;
exception when lock_not_available then
    return false;
end
$fn$;

-- prune_marks: delete the baselines, then bounds and switch, if no snapshot is old or the switch is an hour old.
-- Internal.
--
-- A database may never be without an old snapshot. So each batch continues after the dead rows of the previous one.
-- Params   p_limit: the most rows to delete from each table.
-- Locks    the first batch shares marks_key, because a baseline that is not committed yet needs the bounds too. Its cursor
--          then prevents baselines, so no worker can hold up the later batches. The caller runs one batch at a time.
create or replace function {schema}.prune_marks(p_limit integer) returns bigint
language plpgsql {pinned_scans} as $fn$
declare
    c_old       constant integer := 1000;  -- transactions
    c_start     constant tid := '(0,0)';
    v_marks_to  tid;
    v_bounds_to tid;
    v_marks     bigint := 0;
    v_bounds    bigint := 0;
begin
    if current_setting('transaction_isolation') <> 'read committed' then
        return 0;
    end if;
    select c.marks_to, c.bounds_to into v_marks_to, v_bounds_to from {schema}.pruning_cursor() c;
    if not found then
        if not exists (select from {schema}.key_mark m where m.gate = 0 and m.made_at < statement_timestamp() - interval '1 hour')
           and exists (select from pg_stat_activity a
                        where coalesce(a.datname = current_database(), true) and greatest(age(a.backend_xmin), age(a.backend_xid)) > c_old) then
            return 0;
        end if;
        if not {schema}.await_baselines() then
            return 0;
        end if;
    end if;
    if v_bounds_to is null then
        with deleted as (
            delete from {schema}.key_mark m where m.ctid = any (array(
                select x.ctid from {schema}.key_mark x where x.ctid > coalesce(v_marks_to, c_start) and x.gate + 0 > 0 limit p_limit))
            returning m.ctid)
        select count(*), max(d.ctid) into v_marks, v_marks_to from deleted d;
        if v_marks < p_limit then
            v_bounds_to := (select c_start where not exists (select from {schema}.key_mark m where m.gate > 0));
        end if;
    end if;
    if v_bounds_to is not null then
        with deleted as (
            delete from {schema}.key_bound b where b.ctid = any (array(select x.ctid from {schema}.key_bound x where x.ctid > v_bounds_to limit p_limit))
            returning b.ctid)
        select count(*), max(d.ctid) into v_bounds, v_bounds_to from deleted d;
        if v_bounds < p_limit then
            delete from {schema}.key_mark m where m.gate <= 0;
            return v_marks + v_bounds;
        end if;
    end if;
    insert into {schema}.key_mark (gate, key, marks_to, bounds_to) values (-1, '', v_marks_to, v_bounds_to) on conflict do nothing;
    return v_marks + v_bounds;
end
$fn$;
