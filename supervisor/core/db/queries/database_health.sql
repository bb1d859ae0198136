-- health_horizon: find what keeps vacuum from removing dead rows of this database.
--
-- Params   limit: the most holders returned.
-- Returns  per holder, the one that holds back most first: its type (session, standby, prepared, slot), its name (of
--          the application, prepared transaction or slot), pid, user, state, when its transaction or statement began,
--          how many seconds ago that was, how many transactions have begun since then. The time is null if it is not
--          known: for slots, and for sessions of other roles that this role may not see. The text of a query is never
--          returned, because it may hold data.
-- Locks    none.
-- Rights   Any role sees that a session holds back vacuum. Whose session it is, and since when, needs
--          pg_read_all_stats.
select h.kind, h.name, h.pid, h.username, h.state, h.began, extract(epoch from clock_timestamp() - h.began)::float8, h.xids
  from (
    -- Vacuums and logical decoding do not hold back vacuum, and this session has only just begun. All other types of
    -- processes may, also those with names from extensions and subscriptions.
    select case when a.backend_type = 'walsender' then 'standby' else 'session' end as kind,
           a.application_name as name, a.pid, a.usename::text as username, a.state,
           coalesce(a.xact_start, a.query_start) as began,
           greatest(pg_catalog.age(a.backend_xmin), pg_catalog.age(a.backend_xid)) as xids
      from pg_catalog.pg_stat_activity a
     where (a.backend_xmin is not null or a.backend_xid is not null)
       and (a.datname = pg_catalog.current_database() or a.datname is null)
       and a.pid <> pg_catalog.pg_backend_pid()
       and not exists (select from pg_catalog.pg_stat_progress_vacuum v where v.pid = a.pid)
    union all
    select 'prepared', p.gid, null, p.owner::text, 'prepared', p.prepared, pg_catalog.age(p.transaction)
      from pg_catalog.pg_prepared_xacts p
     where p.database = pg_catalog.current_database()
    union all
    select 'slot', s.slot_name::text, s.active_pid, null, case when s.active then 'active' else 'inactive' end,
           null, pg_catalog.age(s.xmin)
      from pg_catalog.pg_replication_slots s
     where s.xmin is not null
  ) h
 order by h.xids desc nulls last, h.began nulls last
 limit %(limit)s


-- health_indexes: read the size and an estimate of the bloat of each index of the queue's tables, without the history.
--
-- Returns  per index: table, index, bytes, bytes beyond what its rows need (null: not known), whether it is valid
--          (false: a concurrent build still works on it, or has failed and left it behind), bytes that a rebuild would
--          free now (null: not known). This last number takes into account that dead rows have entries until they are
--          vacuumed. If a crash has reset the statistics, it uses the row count of the last vacuum.
-- Locks    only those for reading a size (access share, for a moment).
-- Reads    only statistics and catalogs. Equal keys share an entry, so the estimate of bloat is rather too low.
with relations as (
    select t.oid as table_oid, t.relname as table_name, i.oid, i.relname as name, x.indisvalid as valid,
           x.indpred is not null as partial, i.reltuples, x.indkey, x.indnatts,
           pg_catalog.pg_relation_size(i.oid) as bytes,
           coalesce((select o.option_value::integer from pg_catalog.pg_options_to_table(i.reloptions) o
                      where o.option_name = 'fillfactor'), 90) as fillfactor
      from pg_catalog.pg_index x
      join pg_catalog.pg_class i on i.oid = x.indexrelid
      join pg_catalog.pg_class t on t.oid = x.indrelid
      join pg_catalog.pg_namespace n on n.oid = t.relnamespace
      join pg_catalog.pg_am a on a.oid = i.relam
     where n.nspname = {schema_literal} and t.relkind = 'r' and i.relkind = 'i' and a.amname = 'btree'
       and not t.relispartition
), keys as (
    -- A column of fixed length needs no statistics. Neither does an expression, because all of ours are numbers.
    select f.oid, bool_and(k.attnum = 0 or a.attlen > 0 or p.avg_width is not null) as known,
           sum(case when k.attnum = 0 then 8 when a.attlen > 0 then a.attlen else coalesce(p.avg_width, 0) end) as width
      from relations f
     cross join lateral pg_catalog.unnest(f.indkey::smallint[]) as k (attnum)
      left join pg_catalog.pg_attribute a on a.attrelid = f.table_oid and a.attnum = k.attnum and k.attnum > 0
      left join pg_catalog.pg_stats p on p.schemaname = {schema_literal} and p.tablename = f.table_name and p.attname = a.attname
     group by f.oid
)
select f.table_name, f.name, f.bytes, case when n.live is not null then greatest(0, f.bytes - n.live) end::bigint, f.valid,
       case when n.entered is not null and f.reltuples >= 0 then greatest(0, f.bytes - n.entered) end::bigint
  from relations f
  join keys k on k.oid = f.oid
  left join pg_catalog.pg_stat_all_tables s on s.relid = f.table_oid
 cross join (select pg_catalog.current_setting('block_size')::float8 as size) b
 cross join lateral (
       select case when f.partial then f.reltuples else coalesce(s.n_live_tup, 0) end::float8 as live,
              case when f.partial then f.reltuples + coalesce(s.n_dead_tup + s.n_ins_since_vacuum, 0)
                   else greatest(f.reltuples, coalesce(s.n_live_tup + s.n_dead_tup, 0)) end::float8 as entered) e
 cross join lateral (
       -- The size has the header, padding and line pointer of each entry, the header and tail of each page, and one
       -- page for the index itself.
       select (1 + ceil(e.live * c.bytes)) * b.size as live, (1 + ceil(e.entered * c.bytes)) * b.size as entered
         from (select case when k.known and (not f.partial or f.reltuples >= 0)
                           then (8 + k.width + 4 + 4) / ((b.size - 40) * f.fillfactor / 100.0) end as bytes) c) n
 order by f.table_name, f.name


-- health_server: read values of the whole server that matter to a queue.
--
-- Returns  one row: the share of the notification queue that is in use (0 to 1), connections in use, the limit of
--          connections, whether autovacuum is on, the age of this database's oldest transaction id, the age at which
--          autovacuum freezes rows in any case, the server's clock in seconds since 1970.
-- Locks    none.
select pg_catalog.pg_notification_queue_usage()::float8,
       (select sum(d.numbackends) from pg_catalog.pg_stat_database d)::bigint,
       pg_catalog.current_setting('max_connections')::integer,
       pg_catalog.current_setting('autovacuum')::boolean,
       (select pg_catalog.age(d.datfrozenxid) from pg_catalog.pg_database d where d.datname = pg_catalog.current_database()),
       pg_catalog.current_setting('autovacuum_freeze_max_age')::bigint,
       extract(epoch from clock_timestamp())::float8


-- health_slots: list the server's replication slots, and how much write-ahead log each one keeps.
--
-- Returns  per slot: name, type (physical, logical), its database (null: physical), whether it is active, bytes of log
--          that it keeps (null: none, or this server is in recovery), the state of the log (reserved, extended,
--          unreserved, lost), transactions since its xmin (null: it does not hold back vacuum).
-- Locks    none.
select s.slot_name::text, s.slot_type, s.database::text, s.active,
       case when not pg_catalog.pg_is_in_recovery()
            then pg_catalog.pg_wal_lsn_diff(pg_catalog.pg_current_wal_lsn(), s.restart_lsn)::bigint end,
       s.wal_status, pg_catalog.age(s.xmin)
  from pg_catalog.pg_replication_slots s
 order by s.slot_name


-- health_tables: read the size, dead rows, last vacuum and an estimate of the bloat of each of the queue's tables.
--
-- Returns  per table (the partitions of history together, as "history"): name, rows and dead rows (from the
--          statistics), bytes of the heap, bytes with indexes and TOAST, bytes of the heap beyond what its rows need at
--          its fill factor, last vacuum and last analyze (by hand or automatic; for the history the oldest that is
--          known), age of the oldest transaction id. The bloat is null if the table was never analyzed. It is always
--          null for the history, because whole partitions are dropped there.
-- Locks    only those for reading a size (access share, for a moment).
-- Reads    only statistics and catalogs, never a table. So it costs the same with ten million rows.
with relations as (
    select c.oid, c.reltuples, c.relfrozenxid, i.inhparent is not null as partition,
           case when i.inhparent is not null then 'history' else c.relname end as name,
           coalesce((select o.option_value::integer from pg_catalog.pg_options_to_table(c.reloptions) o
                      where o.option_name = 'fillfactor'), 100) as fillfactor,
           pg_catalog.pg_relation_size(c.oid) as heap_bytes,
           pg_catalog.pg_total_relation_size(c.oid) as total_bytes
      from pg_catalog.pg_class c
      join pg_catalog.pg_namespace n on n.oid = c.relnamespace
      left join pg_catalog.pg_inherits i on i.inhrelid = c.oid
     where n.nspname = {schema_literal} and c.relkind = 'r'
), counted as (
    select f.*, s.n_dead_tup as dead,
           greatest(s.last_vacuum, s.last_autovacuum) as vacuumed, greatest(s.last_analyze, s.last_autoanalyze) as analyzed,
           -- After a crash the statistics begin at zero. Then the count of the last vacuum or analyze is closer.
           case when s.n_live_tup > 0 or greatest(s.last_vacuum, s.last_autovacuum, s.last_analyze, s.last_autoanalyze) is not null
                then s.n_live_tup else greatest(f.reltuples, 0) end::float8 as rows
      from relations f
      left join pg_catalog.pg_stat_all_tables s on s.relid = f.oid
), widths as (
    select c.oid, count(p.attname) as known, coalesce(sum((1 - p.null_frac) * p.avg_width), 0) as width
      from counted c
      left join pg_catalog.pg_stats p on p.schemaname = {schema_literal} and p.tablename = c.name and not c.partition
     group by c.oid
)
select c.name, sum(c.rows)::bigint, sum(c.dead)::bigint, sum(c.heap_bytes)::bigint, sum(c.total_bytes)::bigint,
       sum(case when w.known > 0 and not c.partition then
               -- The size has the header, null bitmap, padding and line pointer of each row, and the header of each
               -- page.
               greatest(0, c.heap_bytes - ceil(c.rows * (24 + 8 + w.width + 4 + 4)
                   / ((b.size - 24) * c.fillfactor / 100.0)) * b.size) end)::bigint,
       min(c.vacuumed), min(c.analyzed), max(pg_catalog.age(c.relfrozenxid))
  from counted c
  join widths w on w.oid = c.oid
 cross join (select pg_catalog.current_setting('block_size')::float8 as size) b
 group by c.name
 order by c.name
