-- has_citus: ask whether this database has the extension. All other statements of this file need it.
select exists (select from pg_catalog.pg_extension where extname = 'citus')


-- citus_place: find out what this server is in its cluster.
--
-- Returns  "node", "coordinator", or "alone" if the server belongs to no cluster yet; and how many other servers there are.
select case when g.groupid <> 0 then 'node'
            when exists (select from pg_catalog.pg_dist_node) then 'coordinator'
            else 'alone' end as place,
       (select count(distinct n.groupid) from pg_catalog.pg_dist_node n where n.groupid <> g.groupid) as others
  from pg_catalog.pg_dist_local_group g


-- citus_managed: find the tables of the queue that Citus manages.
--
-- Params   tables: the names of the queue's tables.
select c.relname::text
  from pg_catalog.pg_dist_partition p
  join pg_catalog.pg_class c on c.oid = p.logicalrelid
  join pg_catalog.pg_namespace n on n.oid = c.relnamespace
 where n.nspname = {schema_literal} and c.relname = any (%(tables)s)
 order by 1


-- citus_marker: ask whether the table two_phase exists, and Citus manages it (schema/citus.py).
select exists (select from pg_catalog.pg_dist_partition p
                 join pg_catalog.pg_class c on c.oid = p.logicalrelid
                 join pg_catalog.pg_namespace n on n.oid = c.relnamespace
                where n.nspname = {schema_literal} || '_citus' and c.relname = 'two_phase')


-- citus_unguarded: find the tables of the queue that lack the trigger two_phase, or on which it does not fire.
--
-- Params   tables: the names of the queue's tables. Only `migrate` writes to the table migration.
select c.relname::text
  from pg_catalog.pg_class c
  join pg_catalog.pg_namespace n on n.oid = c.relnamespace
 where n.nspname = {schema_literal} and c.relname = any (%(tables)s) and c.relname <> 'migration' and c.relkind in ('r', 'p')
   and not exists (select from pg_catalog.pg_trigger t
                    where t.tgrelid = c.oid and t.tgname = 'two_phase' and t.tgenabled in ('O', 'A'))
 order by 1


-- citus_copies: count the functions of the schema that the coordinator has copied to its nodes.
select count(*)
  from pg_catalog.pg_dist_object o
  join pg_catalog.pg_proc p on p.oid = o.objid
  join pg_catalog.pg_namespace n on n.oid = p.pronamespace
 where o.classid = 'pg_catalog.pg_proc'::regclass and n.nspname = {schema_literal}


-- citus_referring: find foreign keys from other tables to those of the queue.
--
-- Params   tables: the names of the queue's tables.
-- Returns  the table with its schema, and the name of the key; both quoted.
select quote_ident(own.nspname) || '.' || quote_ident(t.relname), quote_ident(k.conname)
  from pg_catalog.pg_constraint k
  join pg_catalog.pg_class c on c.oid = k.confrelid
  join pg_catalog.pg_namespace n on n.oid = c.relnamespace
  join pg_catalog.pg_class t on t.oid = k.conrelid
  join pg_catalog.pg_namespace own on own.oid = t.relnamespace
 where k.contype = 'f' and k.conparentid = 0 and n.nspname = {schema_literal} and c.relname = any (%(tables)s)
   and not (own.nspname = n.nspname and t.relname = any (%(tables)s))
 order by 1, 2


-- citus_patience: limit how long this transaction tries to connect to another server.
--
-- Params   wait_ms: the limit.
select set_config('citus.node_connection_timeout', %(wait_ms)s, true)


-- citus_crossing: find the sessions of this server that have sent statements to other servers.
--
-- Citus keeps the connection that a session has opened to another server. It names it after the session's global id,
-- which is the number of its server times 10^10, plus its pid.
--
-- Returns  a row for each other server: its address, whether it has answered, and the application names of the sessions.
select n.nodename || ':' || n.nodeport, r.success,
       array(select a.application_name
               from pg_catalog.pg_stat_activity a
              where r.success and a.datname = current_database() and a.pid <> pg_catalog.pg_backend_pid()
                and a.application_name !~* '^citus' and a.application_name <> 'pg-supervisor doctor'
                and 'citus_internal gpid=' || (pg_catalog.citus_backend_gpid() - pg_catalog.pg_backend_pid() + a.pid)
                    = any (string_to_array(r.result, ','))
              order by 1)
  from pg_catalog.run_command_on_all_nodes($$
           select string_agg(application_name, ',') from pg_catalog.pg_stat_activity
            where datname = current_database() and starts_with(application_name, 'citus_internal')$$) r
  join pg_catalog.pg_dist_node n on n.nodeid = r.nodeid
 where n.groupid <> (select groupid from pg_catalog.pg_dist_local_group)
 order by 1


-- node_of: find the servers that have the rows of one tenant in a table.
--
-- Params   table: its name, as in a statement. tenant: the value of its distribution column, as text; may be null.
-- Returns  no row if Citus does not manage the table. Otherwise a row for each copy: whether the table has a
--          distribution column, the host, the port, and whether that is this server. The last three are null if the table
--          has such a column and tenant is null.
select p.partkey is not null, n.nodename, n.nodeport, n.groupid = (select groupid from pg_catalog.pg_dist_local_group)
  from pg_catalog.pg_dist_partition p
 cross join lateral (
        select case when p.partkey is null or %(tenant)s::text is not null
                    then pg_catalog.get_shard_id_for_distribution_column(p.logicalrelid, %(tenant)s::text) end as id
        offset 0) shard
  left join pg_catalog.pg_dist_placement l on l.shardid = shard.id
  left join pg_catalog.pg_dist_node n on n.groupid = l.groupid and n.noderole = 'primary'
 where p.logicalrelid = pg_catalog.to_regclass(%(table)s::text)
