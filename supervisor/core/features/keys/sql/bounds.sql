-- Lower bounds for the scans of a key. gates.sql explains the terms.
--
-- While an old snapshot exists, the indexes keep an entry for each finished job of a key, ahead of the live ones.
--
--   bound     a row of key_bound: the first position of some waiting jobs of a key, or the ids of some of its holders
--   baseline  a row of key_mark. Its transaction has stored the bounds of all jobs of the key that its snapshot saw
--   switch    the row of key_mark with the gate 0. While it exists, each write to the key's tables stores its own bounds
--   cursor    a row of key_mark with the gate -1: how far prune_marks has got. While one exists, no key gets a baseline
--
--   a gate check reads too many pages --mark_keys--> the switch, and a baseline for each of its keys
--   a scan --key_bounds--> the lowest bounds of the latest baseline, and of each transaction that it did not see
--   no snapshot is old any more, or the switch is an hour old --prune_marks--> no baselines, no switch and no bounds
--
-- What must hold   A write that a baseline did not see has stored its bounds, however late it commits. So a transaction
--                  stores none only if it shares marks_key and then finds no switch. A baseline needs that lock alone.
--                  Only prune_marks waits for the lock, and briefly.
--                  A scan reads its bounds in its own statement. Otherwise it could see a job whose bound it has missed.
--                  A bound may be too low, or name jobs that have gone. Any baseline of a key is as right as its last.
--                  Each range of turns (deal_turns) has its own bounds, whatever gated.priority is. The two differ for a
--                  failure handler, and for a job that an earlier release has added or given its turn.

-- marks_key: the key of the advisory lock that separates baselines from writes without bounds. Internal.
create or replace function {schema}.marks_key() returns bigint
language sql immutable as $fn$
    select hashtextextended('pg-supervisor key marks ' || {schema_literal}, 0)
$fn$;

-- holds_key: whether a job at the gate p_at holds its key of the gate p_gate. Internal; inlined.
create or replace function {schema}.holds_key(p_gate integer, p_at smallint, p_ordering_hold boolean) returns boolean
language sql immutable as $fn$
    select p_at is null or p_gate = {concurrency_gate} and p_at in ({after_concurrency_gate})
        or p_gate = {order_gate} and (p_at in ({after_order_gate}) or p_at = {dead_gate} and p_ordering_hold)
$fn$;

-- store_bounds: the trigger that stores the bounds of the rows that a statement has written. Internal.
create or replace function {schema}.store_bounds() returns trigger
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
begin
    if tg_table_name = 'gated' then
        if not exists (select from written w where num_nonnulls(w.ordering_key, w.concurrency_key, w.rate_key) > 0) then
            return null;
        end if;
    end if;
    -- At another isolation level, the snapshot may be older than the switch.
    if current_setting('transaction_isolation') = 'read committed' and not exists (select from {schema}.key_mark m where m.gate = 0) then
        if pg_try_advisory_xact_lock_shared({schema}.marks_key()) then
            if not exists (select from {schema}.key_mark m where m.gate = 0) then
                return null;
            end if;
        end if;
    end if;
    if tg_table_name = 'rate' then
        insert into {schema}.key_bound (gate, key, start_id) select {rate_gate}, {schema}.key_digest(w.key), min(w.id) from written w group by w.key;
    elsif tg_table_name = 'rate_owed' then
        insert into {schema}.key_bound (gate, key, debts) select {rate_gate}, {schema}.key_digest(w.key), array_agg(w.id) from written w group by w.key;
    else
        insert into {schema}.key_bound (gate, key, priority, due_at, job_id, turn, undealt_at, undealt_id, holders)
        select k.gate, {schema}.key_digest(k.key), case when k.waits then w.priority end, min(w.due_at) filter (where k.waits),
               min(w.job_id) filter (where k.waits), min(w.turn) filter (where k.waits), min(w.due_at) filter (where k.undealt),
               min(w.job_id) filter (where k.undealt), array_agg(w.job_id) filter (where k.holds)
          from written w
         cross join lateral (
               select v.gate, v.key, w.gate = v.gate as waits, w.gate = v.gate and w.fair_key is not null and w.turn is null as undealt,
                      {schema}.holds_key(v.gate, w.gate, w.ordering_hold) as holds
                 from (values ({order_gate}, w.ordering_key), ({concurrency_gate}, w.concurrency_key), ({rate_gate}, w.rate_key)) as v (gate, key)) k
         where k.key is not null and (k.waits or k.holds)
         group by 1, 2, 3, w.turn & -{schema}.turns_per_priority();
    end if;
    return null;
end
$fn$;

do $do$
begin
    if not exists (select from pg_catalog.pg_trigger where tgrelid = '{schema}.gated'::regclass and tgname = 'gated_added') then
        create trigger gated_added after insert on {schema}.gated
            referencing new table as written for each statement execute function {schema}.store_bounds();
        create trigger gated_changed after update on {schema}.gated
            referencing new table as written for each statement execute function {schema}.store_bounds();
        create trigger rate_added after insert on {schema}.rate
            referencing new table as written for each statement execute function {schema}.store_bounds();
        create trigger rate_owed_added after insert on {schema}.rate_owed
            referencing new table as written for each statement execute function {schema}.store_bounds();
    end if;
end
$do$;

-- read_mark: do what key_bounds does, for a key that has the baseline p_mark. Internal.
create or replace function {schema}.read_mark(
    p_mark {schema}.key_mark, p_level smallint, out levels smallint[], out due_at timestamptz, out job_id bigint, out turn bigint,
    out undealt_at timestamptz, out undealt_id bigint, out holders bigint[], out start_id bigint, out debts bigint[]
) language plpgsql stable {pinned_joins} set enable_sort = on as $fn$
declare
    c_none constant bigint := 9223372036854775807;
    c_next constant xid8 := pg_snapshot_xmax(p_mark.seen);
begin
    with bounds as materialized (
        select b.* from {schema}.key_bound b where b.gate = p_mark.gate and b.key = p_mark.key and b.made_by >= c_next
         union all
        select b.* from (select pg_snapshot_xip(p_mark.seen) union all select p_mark.made_by where p_mark.made_by < c_next) as t (made_by)
         cross join lateral (
               select * from {schema}.key_bound x where x.gate = p_mark.gate and x.key = p_mark.key and x.made_by = t.made_by offset 0) b)
    select coalesce(array_agg(distinct b.priority) filter (where b.priority is not null), '{}'), coalesce(min(b.due_at), 'infinity'),
           coalesce(min(b.job_id), c_none),
           (select coalesce(min(t.turn), c_none) from bounds t where p_level is null or t.turn >= p_level * {schema}.turns_per_priority()),
           coalesce(min(b.undealt_at), 'infinity'), coalesce(min(b.undealt_id), c_none), array(select distinct unnest(h.holders) from bounds h),
           coalesce(min(b.start_id), c_none), array(select distinct unnest(d.debts) from bounds d)
      into levels, due_at, job_id, turn, undealt_at, undealt_id, holders, start_id, debts
      from bounds b where p_level is null or b.priority = p_level;
end
$fn$;

-- holders_among: those of the jobs p_ids that hold a key. Internal.
create or replace function {schema}.holders_among(p_gate integer, p_key text, p_ids bigint[]) returns bigint[]
language plpgsql stable {pinned_scans} as $fn$
begin
    return array(
        select g.job_id from {schema}.gated g
         where g.job_id = any (p_ids) and {schema}.holds_key(p_gate, g.gate, g.ordering_hold) is true
           and {schema}.gate_key(p_gate::smallint, null, g.ordering_key, g.concurrency_key, g.rate_key) = p_key);
end
$fn$;

-- key_bounds: where the scans of a key at a gate begin. Internal; inlined.
--
-- Params   p_level: only the waiting jobs of this priority, and the turns from its range on; null: all.
-- Returns  one row, with the columns of key_bound. levels: the priorities of the waiting jobs. holders: exactly the jobs
--          that hold the key. The arrays are null if the key has no baseline, and must then be read from the indexes.
create or replace function {schema}.key_bounds(p_gate integer, p_key text, p_level smallint)
returns table (levels smallint[], due_at timestamptz, job_id bigint, turn bigint, undealt_at timestamptz, undealt_id bigint,
               holders bigint[], start_id bigint, debts bigint[])
language sql stable as $fn$
    select b.levels, coalesce(b.due_at, '-infinity'), coalesce(b.job_id, 0), coalesce(b.turn, -9223372036854775807),
           coalesce(b.undealt_at, '-infinity'), coalesce(b.undealt_id, 0),
           case when b.holders is not null then {schema}.holders_among(p_gate, p_key, b.holders) end, coalesce(b.start_id, 0), b.debts
      from (select) one
      left join (select r.*
                   from (select m from {schema}.key_mark m
                          where m.gate = p_gate and m.key = {schema}.key_digest(p_key) and m.server_start = pg_postmaster_start_time()
                            and m.made_by is distinct from pg_current_xact_id_if_assigned()
                          order by m.made_by desc limit 1) as latest (baseline)
                  cross join lateral {schema}.read_mark(latest.baseline, p_level) r offset 0) b on true
$fn$;
