-- rebuild_lead: try to become the one supervisor that rebuilds indexes, until this connection ends. Never waits.
--
-- Locks    an advisory lock of the session. So the connection must not lead through a transaction pooler.
select pg_catalog.pg_try_advisory_lock(pg_catalog.hashtextextended('pg-supervisor rebuild ' || {schema_literal}, 0))


-- rebuild_limits: limit how long the statements of this connection wait and work.
--
-- Params   lock_ms: the longest wait for one lock. A concurrent rebuild also waits for transactions by locks. work_ms:
--          the longest time for one statement.
-- Sets     the values for the session. Parallel workers are turned off too, so that a rebuild does not slow down the
--          queue.
select pg_catalog.set_config('lock_timeout', %(lock_ms)s::text, false),
       pg_catalog.set_config('statement_timeout', %(work_ms)s::text, false),
       pg_catalog.set_config('max_parallel_maintenance_workers', '0', false)


-- rebuild_rights: find out whether this role may rebuild a table's indexes, and drop what a failed rebuild has left
-- behind.
--
-- Params   table_name.
-- Returns  the server's version as a number, whether it is in recovery, the role, whether it may rebuild, whether it
--          may drop. No row if there is no such table.
-- Locks    none.
select pg_catalog.current_setting('server_version_num')::integer, pg_catalog.pg_is_in_recovery(), current_user::text,
       pg_catalog.pg_has_role(c.relowner, 'USAGE')
       or case when pg_catalog.current_setting('server_version_num')::integer >= 170000
               then pg_catalog.has_table_privilege(c.oid, 'MAINTAIN') else false end,
       pg_catalog.pg_has_role(c.relowner, 'USAGE')
  from pg_catalog.pg_class c
  join pg_catalog.pg_namespace n on n.oid = c.relnamespace
 where n.nspname = {schema_literal} and c.relname = %(table_name)s


-- rebuild_size: read the size of an index in bytes. No row if there is no such index.
--
-- Locks    only those for reading a size.
select pg_catalog.pg_relation_size(c.oid)
  from pg_catalog.pg_class c
  join pg_catalog.pg_namespace n on n.oid = c.relnamespace
 where n.nspname = {schema_literal} and c.relname = %(index_name)s and c.relkind = 'i'


-- rebuild_obstacles: find everything that a concurrent rebuild of a table's index would wait for.
--
-- Params   table_name.
-- Returns  for each obstacle: its type, a key by which a later call recognises it, the name of its application, its
--          pid, seconds since it began. The time is null if it is not known, for instance because this role may not see
--          the sessions of other roles. The types are:
--              lock          a conflicting lock that is held or waited for
--              build         another concurrent build: each would wait for the snapshot of the other
--              prepared      a prepared transaction that has locked the table
--              transaction   a transaction with a snapshot of this database, or with a lock on the table
--          Vacuums of other tables are no obstacle.
-- Locks    none.
-- Rights   Any role sees which session has locked what. Since when needs pg_read_all_stats.
with here as (
    select c.oid as table_oid, d.oid as database_oid
      from pg_catalog.pg_class c
      join pg_catalog.pg_namespace n on n.oid = c.relnamespace
      join pg_catalog.pg_database d on d.datname = pg_catalog.current_database()
     where n.nspname = {schema_literal} and c.relname = %(table_name)s
), locks as (
    select l.* from pg_catalog.pg_locks l, here h
     where l.locktype = 'relation' and l.database = h.database_oid and l.relation = h.table_oid
       and l.pid is distinct from pg_catalog.pg_backend_pid()
)
select 'lock', l.virtualtransaction,
       case when a.backend_type = 'autovacuum worker' then a.backend_type else a.application_name end, l.pid, null::float8
  from locks l
  left join pg_catalog.pg_stat_activity a on a.pid = l.pid
 where l.mode not in ('AccessShareLock', 'RowShareLock', 'RowExclusiveLock')
union all
select 'build', p.pid::text, a.application_name, p.pid, null
  from pg_catalog.pg_stat_progress_create_index p
  join pg_catalog.pg_stat_activity a on a.pid = p.pid
 where p.datname = pg_catalog.current_database() and p.pid <> pg_catalog.pg_backend_pid()
union all
select 'prepared', l.virtualtransaction, 'a prepared transaction', null, null
  from locks l
 where l.pid is null
union all
select 'transaction', v.virtualtransaction, a.application_name, a.pid,
       extract(epoch from clock_timestamp() - coalesce(a.xact_start, a.query_start))::float8
  from pg_catalog.pg_stat_activity a
  join pg_catalog.pg_locks v on v.pid = a.pid and v.locktype = 'virtualxid' and v.granted and v.mode = 'ExclusiveLock'
 where a.datname = pg_catalog.current_database() and a.pid <> pg_catalog.pg_backend_pid()
   and (exists (select from locks l where l.pid = a.pid)
        or a.backend_xmin is not null and not exists (select from pg_catalog.pg_stat_progress_vacuum w where w.pid = a.pid))


-- rebuild_waiters: find a session that waits for the rebuild of a table's index.
--
-- This may be a migration, a manual vacuum, or a vacuum against wrap-around.
-- Params   table_name. pid: the process that rebuilds.
-- Returns  the name and pid of one such session. No row if no session waits.
-- Locks    none.
select case when a.backend_type = 'autovacuum worker' then a.backend_type else a.application_name end, l.pid
  from pg_catalog.pg_locks l
  join pg_catalog.pg_class c on c.oid = l.relation and c.relname = %(table_name)s
  join pg_catalog.pg_namespace n on n.oid = c.relnamespace and n.nspname = {schema_literal}
  left join pg_catalog.pg_stat_activity a on a.pid = l.pid
 where l.locktype = 'relation' and not l.granted and l.pid <> %(pid)s
   and l.database = (select d.oid from pg_catalog.pg_database d where d.datname = pg_catalog.current_database())
   and %(pid)s = any (pg_catalog.pg_blocking_pids(l.pid))
 limit 1


-- rebuild_watch: let the server check each second of a statement whether the client is still connected.
--
-- If the client closes the connection or is killed, the server ends the statement. Servers on some operating systems
-- cannot check this and refuse the setting (22023). There a statement goes on until its time limit.
-- Sets     the value for the session.
select pg_catalog.set_config('client_connection_check_interval', '1s', false)


-- rebuilds: read the last rebuild of each index.
--
-- Returns  index; outcome (begun: it still runs, or its supervisor was killed); seconds until the index may be rebuilt
--          again (below 0: it has been allowed for so long); the length of that wait; bytes before; bytes after (null:
--          the rebuild did not succeed).
-- Locks    none.
select r.index_name, r.outcome, extract(epoch from r.next_at - clock_timestamp())::float8, r.wait_s, r.before_bytes, r.after_bytes
  from {schema}.rebuild r


-- note_rebuild: store that a rebuild has begun or ended, and when the next one is allowed.
--
-- Params   index_name; outcome (begun, failed, done); wait_s: seconds from now until the next rebuild is allowed;
--          before_bytes; after_bytes (null: not known); reason (null: none).
insert into {schema}.rebuild as r (index_name, outcome, began_at, next_at, wait_s, before_bytes, after_bytes, reason)
select %(index_name)s, %(outcome)s, clock_timestamp(), clock_timestamp() + make_interval(secs => %(wait_s)s), %(wait_s)s,
       %(before_bytes)s, %(after_bytes)s, %(reason)s
    on conflict (index_name) do update
   set outcome = excluded.outcome,
       began_at = case when excluded.outcome = 'begun' then excluded.began_at else r.began_at end,
       next_at = excluded.next_at,
       wait_s = excluded.wait_s,
       before_bytes = excluded.before_bytes,
       after_bytes = excluded.after_bytes,
       reason = excluded.reason


-- rebuild_pid: read the process id of this session.
select pg_catalog.pg_backend_pid()
