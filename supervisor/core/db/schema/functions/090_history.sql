-- The history of successful jobs, which has one partition per day: creating, indexing, thinning and dropping
-- partitions.

-- make_partitions: create the partitions of history for today (UTC) and the days ahead.
--
-- Params   p_days_ahead: at most 31 are created.
-- Returns  how many were created. A partition that another supervisor is creating is skipped. A day that already has
--          rows in the default partition cannot get its own, and its rows stay there.
-- Rights   those of its owner, as for drop_partitions. A worker does not own the history and may not delete from it.
create or replace function {schema}.make_partitions(p_days_ahead integer) returns integer
language plpgsql security definer set search_path = pg_catalog, pg_temp set timezone = 'UTC' set lock_timeout = '200ms' as $fn$
declare
    v_day     date;
    v_name    text;
    v_created integer := 0;
begin
    for i in 0 .. least(p_days_ahead, 31) loop
        v_day := (clock_timestamp() at time zone 'UTC')::date + i;
        v_name := 'history_' || to_char(v_day, 'YYYYMMDD');
        continue when exists (select from pg_catalog.pg_class c join pg_catalog.pg_namespace n on n.oid = c.relnamespace
                               where n.nspname = {schema_literal} and c.relname = v_name);
        begin
            execute format('create table %I.%I partition of %I.history for values from (%L) to (%L)',
                           {schema_literal}, v_name, {schema_literal}, v_day::timestamptz, (v_day + 1)::timestamptz);
            -- The table has no primary key. Without this setting, a publication for all tables would forbid deletes.
            execute format('alter table %I.%I replica identity full', {schema_literal}, v_name);
            v_created := v_created + 1;
        exception
            when duplicate_table or check_violation then null;
            -- Acknowledgements queue behind each lock attempt, so try only once. Later calls have days to succeed.
            when lock_not_available then exit;
        end;
    end loop;
    return v_created;
end
$fn$;

-- drop_partitions: drop the oldest partition of history whose day ended more than p_keep ago, and never a current one.
--
-- Returns  the partition's name, or no row. A long reader can block the drop, and acknowledgements would queue behind
--          it, so it gives up after 200 ms (55P03) and the next call tries again. Each call drops only one partition,
--          so that a later failure cannot roll it back.
create or replace function {schema}.drop_partitions(p_keep interval) returns setof text
language plpgsql security definer set search_path = pg_catalog, pg_temp set timezone = 'UTC' set lock_timeout = '200ms' as $fn$
declare
    v_name text;
begin
    for v_name in
        select c.relname from pg_catalog.pg_inherits i
          join pg_catalog.pg_class c on c.oid = i.inhrelid
         where i.inhparent = format('%I.history', {schema_literal})::regclass
           and c.relname ~ '^history_[0-9]{8}$'
           and to_date(substr(c.relname, length('history_') + 1), 'YYYYMMDD') + 1 < clock_timestamp() - greatest(p_keep, '0')
         order by 1 limit 1
    loop
        execute format('drop table %I.%I', {schema_literal}, v_name);
        return next v_name;
    end loop;
end
$fn$;

-- empty_expired_days: delete rows from the daily partitions that could be dropped, without DDL. Internal.
--
-- Params   p_table: history or outbox_sent.
-- Returns  how many rows were deleted, at most p_limit.
-- Index    the one on id, so that a call does not read the pages that earlier calls have emptied.
create or replace function {schema}.empty_expired_days(p_table regclass, p_keep interval, p_limit integer) returns integer
language plpgsql set timezone = 'UTC' set enable_seqscan = off set enable_sort = off set jit = off as $fn$
declare
    v_partition regclass;
    v_count     integer;
    v_total     integer := 0;
begin
    for v_partition in
        select i.inhrelid from pg_catalog.pg_inherits i
         where i.inhparent = p_table
           and to_date(substring(i.inhrelid::regclass::text from '_([0-9]{8})"?$'), 'YYYYMMDD') + 1 < clock_timestamp() - greatest(p_keep, '0')
    loop
        execute format('delete from %1$s where ctid = any (array(select ctid from %1$s order by id limit $1))', v_partition)
          using p_limit - v_total;
        get diagnostics v_count = row_count;
        v_total := v_total + v_count;
        exit when v_total >= p_limit;
    end loop;
    return v_total;
end
$fn$;

-- kept_for: a job's retention period. A rule for its kind overrides a rule for its queue. Internal; inlined.
--
-- Params   p_rules: seconds by "kind:NAME" and "queue:NAME", and by "*" for all other jobs.
create or replace function {schema}.kept_for(p_rules jsonb, p_queue text, p_kind text) returns interval
language sql immutable as $fn$
    select make_interval(secs => coalesce(p_rules -> ('kind:' || p_kind), p_rules -> ('queue:' || p_queue), p_rules -> '*')::float8)
$fn$;

-- kept_between: the shortest and the longest retention period in such rules. Internal.
create or replace function {schema}.kept_between(p_rules jsonb[], out shortest interval, out longest interval)
language sql immutable as $fn$
    select make_interval(secs => min(e.value::float8)), make_interval(secs => max(e.value::float8))
      from unnest(p_rules) as r (rules), jsonb_each(r.rules) e
$fn$;

-- thinned_after: the age by which a job with this retention is deleted. The slack lets one pass delete many. Internal.
create or replace function {schema}.thinned_after(p_keep interval) returns interval
language sql immutable as $fn$
    select p_keep + least(interval '1 day', greatest(interval '10 minutes', p_keep / 4))
$fn$;

-- history_days: the partitions of history, each with the beginning of its day; null for the default one. Internal.
create or replace function {schema}.history_days() returns table (part text, relation oid, day timestamptz)
language sql stable as $fn$
    select c.relname::text, c.oid, to_date(nullif(substr(c.relname, length('history_') + 1), 'default'), 'YYYYMMDD')::timestamp at time zone 'UTC'
      from pg_catalog.pg_inherits i join pg_catalog.pg_class c on c.oid = i.inhrelid
     where i.inhparent = format('%I.history', {schema_literal})::regclass and c.relname ~ '^history_([0-9]{8}|default)$'
    offset 0
$fn$;

-- indexed_until: the start of the first day that index_day has not indexed yet.
create or replace function {schema}.indexed_until() returns timestamptz
language plpgsql stable security definer set search_path = pg_catalog, pg_temp set quote_all_identifiers = off as $fn$
begin
    -- Every filtered page calls this, so it gets the names from the catalog cache instead of history_days.
    return (select coalesce(to_date(min(substring(p.name from '[.]history_([0-9]{8})$')), 'YYYYMMDD')::timestamp at time zone 'UTC', 'infinity')
              from (select i.inhrelid::regclass::text from pg_inherits i where i.inhparent = '{schema}.history'::regclass offset 0) p (name)
             where case when p.name not like '%"' then to_regclass(p.name || '_by_queue') is null end);
end
$fn$;

-- index_day: index the first unindexed partition by kind and by queue, once its day is over (as in 0048_filters.sql).
--
-- Returns  the name of its partition; null if there is none, or if another supervisor does this.
-- Locks    the partition, against deletes. It gives up as drop_partitions does.
create or replace function {schema}.index_day() returns text
language plpgsql security definer set search_path = pg_catalog, pg_temp set lock_timeout = '200ms' as $fn$
declare
    v_partition text;
    v_column    text;
begin
    if pg_try_advisory_xact_lock(hashtextextended('pg-supervisor index ' || {schema_literal}, 0)) then
        for v_partition, v_column in
            select d.part, unnest('{kind, queue}'::text[]) from {schema}.history_days() d
             where d.day = (select {schema}.indexed_until()) and d.day < now() - interval '25 hours'  -- late writes are over
        loop
            execute format($$create index if not exists %I on {schema}.%I ((%3$I || ''), id) where %3$I || '' is not null$$,
                           v_partition || '_by_' || v_column, v_partition, v_column);
        end loop;
    end if;
    return v_partition;
end
$fn$;

-- thin_history: delete done jobs whose retention is shorter than their partition's. Internal; called by prune_piece.
--
-- An index for this would slow down every acknowledgement. Instead, a pass scans a partition page by page and records
-- when the remaining rows need another pass. It keeps the tags of the jobs, which those from before release 0.12 still lack.
-- Params   p_rules: as in kept_for. p_limit: a call reads p_limit / 10 pages.
-- Returns  whether a pass was due.
-- Locks    one partition, and the rows that it removes.
create or replace function {schema}.thin_history(p_rules jsonb, p_limit integer) returns boolean
language plpgsql set enable_seqscan = off set jit = off as $fn$
declare
    c_rules_hash  constant bigint := hashtextextended(p_rules::text, 0);
    v_retention   record := {schema}.kept_between(array[p_rules]);
    v_pass        record;
    v_remaining   record;
    v_end_page    bigint;
    v_is_complete boolean;
begin
    if v_retention.shortest = v_retention.longest then
        return false;
    end if;
    select d.*, coalesce(t.page, 0) as page, t.next_at, case when t.page > 0 then t.kept_bytes else 0 end as kept_bytes into v_pass
      from {schema}.history_days() d
      left join {schema}.thinning t on t.part = d.part collate "C" and t.rules = c_rules_hash
     where coalesce(t.due_at, d.day + v_retention.shortest, '-infinity') <= now()
       and d.relation <> all (array(select l.relation from pg_catalog.pg_locks l  -- index_day may take long
                                     where l.mode = 'ShareLock' and l.locktype = 'relation'
                                       and l.database = (select b.oid from pg_catalog.pg_database b where b.datname = current_database())))
     order by t.due_at nulls first, d.day limit 1;
    if not found then
        return false;
    end if;
    if v_pass.page = 0 then  -- new rows may still land on pages that the pass has read
        v_pass.next_at := case when v_pass.day < now() - interval '2 days' then 'infinity' else now() + {schema}.thinned_after(v_retention.shortest) end;
    end if;
    v_end_page := v_pass.page + greatest(1, p_limit / 10);
    execute format($pass$
        with scanned as materialized (
            select h.ctid as tid, h.finished_at, k.keep,
                   200 + coalesce(pg_column_size(h.payload), 0) + coalesce(pg_column_size(h.steps), 0)
                       + coalesce(pg_column_size(h.errors), 0) + coalesce(pg_column_size(h.headers), 0) as bytes
              from {schema}.%1$I h, lateral (select {schema}.kept_for($1, h.queue, h.kind) offset 0) as k (keep)
             where h.ctid >= $2 and h.ctid < $3),
        deleted as (
            delete from {schema}.%1$I h
             where h.ctid = any (array(select s.tid from scanned s where s.finished_at + s.keep < now() and s.keep < $4))
            returning h.id, h.tags, h.unique_key)
        select min(s.finished_at + {schema}.thinned_after(s.keep)) filter (where s.keep < $4) as next_at,
               coalesce(sum(s.bytes), 0) as bytes, exists (select from deleted) as removed,
               (select {core.tags_to_keep(d)} from deleted d) as tagged
          from scanned s where s.finished_at + s.keep >= now() or s.keep = $4$pass$, v_pass.part)
       into v_remaining using p_rules, format('(%s,0)', v_pass.page)::tid, format('(%s,0)', v_end_page)::tid, v_retention.longest;
    perform {schema}.keep_tags(v_remaining.tagged, false) where v_remaining.tagged is not null;
    v_is_complete := v_end_page * current_setting('block_size')::bigint >= pg_relation_size(v_pass.relation);
    v_pass.next_at := least(v_pass.next_at, v_remaining.next_at);
    insert into {schema}.thinning as t (part, rules, due_at, page, next_at, kept_bytes, removed_at)
    values (v_pass.part, c_rules_hash, case when v_is_complete then v_pass.next_at else now() end, case when v_is_complete then 0 else v_end_page end,
            v_pass.next_at, v_pass.kept_bytes + v_remaining.bytes, case when v_remaining.removed then now() end)
        on conflict (part, rules) do update
       set due_at = excluded.due_at, page = excluded.page, next_at = excluded.next_at, kept_bytes = excluded.kept_bytes,
           removed_at = coalesce(excluded.removed_at, t.removed_at);
    return true;
end
$fn$;

-- compact_partition: rewrite one thinned partition of a past day, because no new rows will ever reuse its free space.
--
-- Returns  its name, or no row if none needs it.
-- Locks    the partition, exclusively, with the timeout of drop_partitions. To keep the lock short, it only takes a
--          vacuumed partition with at most 32 MiB of rows left, and reads them by index.
create or replace function {schema}.compact_partition() returns setof text
language plpgsql security definer set search_path = pg_catalog, pg_temp set lock_timeout = '200ms' set enable_sort = off set jit = off as $fn$
declare
    r record;
begin
    delete from {schema}.thinning t where t.part <> all (array(select d.part collate "C" from {schema}.history_days() d));
    for r in
        select d.part, d.relation, x.relname as index
          from {schema}.thinning t
          join {schema}.history_days() d on d.part collate "C" = t.part
          join pg_index i on i.indrelid = d.relation
          join pg_inherits h on h.inhrelid = i.indexrelid and h.inhparent = format('%I.history_id', {schema_literal})::regclass
          join pg_class x on x.oid = i.indexrelid
         where t.page = 0 and t.kept_bytes <= 32 * 2 ^ 20 and d.day < now() - interval '2 days' and t.due_at > now()
           and t.removed_at < greatest(pg_stat_get_last_vacuum_time(d.relation), pg_stat_get_last_autovacuum_time(d.relation))
           and pg_stat_get_dead_tuples(d.relation) < 1000
           for update of t skip locked
    loop
        -- The rows move, so a pass with other rules must begin again.
        update {schema}.thinning t set removed_at = null, page = 0 where t.part = r.part;
        execute format('cluster %I.%I using %I', {schema_literal}, r.part, r.index);
        execute format('alter table %I.%I set without cluster', {schema_literal}, r.part);
        return next r.part;
        return;
    end loop;
end
$fn$;
