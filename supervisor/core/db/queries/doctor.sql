-- doctor_due: read how long the first due job of each queue has waited.
--
-- Returns  queue, seconds. Queues without a due job are missing.
-- Locks    none.
-- Index    job_lane, one row per lane, from the lane's published low-water mark.
select l.queue, max(extract(epoch from pg_catalog.clock_timestamp() - x.run_at))::float8
  from {schema}.lane l
 cross join lateral (
       select j.run_at from {schema}.job j
        where j.queue = l.queue and j.priority = l.priority and j.lease is null
          and j.run_at <= pg_catalog.statement_timestamp() and (j.run_at, j.id + 0) >= (l.mark_at, l.mark_id)
        order by j.run_at, j.id + 0 limit 1) x
 group by l.queue
 order by l.queue


-- doctor_names: list the kinds whose handlers have run here, and the queues that these declare or that are in use.
--
-- Returns  one row: kinds, queues. A name may come twice.
-- Locks    none. The tables have a row per kind, per lane, and per set of handlers that has run lately.
with declared as (
    select h.kind::text, h.options from {schema}.handler h
    union all
    select k.key, k.value from {schema}.handler_version v cross join lateral pg_catalog.jsonb_each(v.kinds) k)
select array(select d.kind from declared d),
       array(select coalesce(d.options ->> 'queue', 'default') from declared d union all select l.queue from {schema}.lane l)


-- doctor_gated: find faulty entries among jobs with gates.
--
-- Params   limit: the most rows of `gated` that are read, oldest ids first, and the most parked jobs read per lane.
-- Returns  what, id. gone: the job no longer exists, but its keys do. stuck: the job is parked but waits for nothing,
--          so it would never run.
-- Locks    none.
-- Index    gated_pkey from its start; job_pkey and dead_letter_pkey once per row; job_lane from the first parked job
--          on; step_pkey and need_job_pkey once per job that is at no gate.
select 'gone', x.job_id
  from (select g.job_id, g.gate from {schema}.gated g order by g.job_id limit %(limit)s) x
 where not exists (select from {schema}.job j where j.id = x.job_id offset 0)
   and not (x.gate in ({cancelled_gate}, {dead_gate}) and exists (select from {schema}.dead_letter d where d.id = x.job_id offset 0))
union all
select 'stuck', y.id
  from {schema}.lane l
 cross join lateral (
       select j.id, j.lease from {schema}.job j
        where j.queue = l.queue and j.priority = l.priority and j.run_at = {parked_at}
        order by j.run_at, j.id + 0 limit %(limit)s) y
 where y.lease is null and not exists (select from {schema}.gated g where g.job_id = y.id and g.gate is not null offset 0)
   and not exists (select from {schema}.step s where s.job_id = y.id and s.state || '' = 'waiting' offset 0)
   and not exists (select from {schema}.need_job w where w.job_id = y.id and coalesce(w.waits, false) offset 0)


-- doctor_history: find the next days that have no partition of history, and count the rows in the default partition.
--
-- Params   days: how many days from today (UTC) on. limit: the most rows that are counted.
-- Returns  one row: the days without a partition, and the rows in the default partition (a count of limit means "or
--          more").
-- Locks    none.
select array(select d.day::date
               from pg_catalog.generate_series(0, %(days)s::integer - 1) as o (n)
              cross join lateral (select (pg_catalog.clock_timestamp() at time zone 'UTC')::date + o.n) as d (day)
              where not exists (
                    select from pg_catalog.pg_inherits i
                      join pg_catalog.pg_class p on p.oid = i.inhparent
                      join pg_catalog.pg_namespace n on n.oid = p.relnamespace
                      join pg_catalog.pg_class c on c.oid = i.inhrelid
                     where n.nspname = {schema_literal} and p.relname = 'history'
                       and c.relname = 'history_' || pg_catalog.to_char(d.day, 'YYYYMMDD'))
              order by d.day),
       (select count(*) from (select from {schema}.history_default limit %(limit)s) x)


-- doctor_ids: read how much of its range each of the queue's sequences has used. The sequences of cursors give out no
-- numbers.
--
-- Returns  sequence, share from 0 to 1 (null: this role may not see it), its type, whether it cycles.
-- Locks    none.
select s.sequencename::text, (s.last_value - s.min_value)::float8 / nullif((s.max_value - s.min_value)::float8, 0),
       s.data_type::text, s.cycle
  from pg_catalog.pg_sequences s
 where s.schemaname = {schema_literal} and not starts_with(s.sequencename, 'front_')
 order by 1


-- doctor_first_id: read the smallest id of all stored jobs.
--
-- Returns  one row; null if there is no job.
-- Locks    none that holds up a write.
select least((select min(id) from {schema}.job), (select min(id) from {schema}.history),
             (select min(id) from {schema}.dead_letter))


-- doctor_indexes: list the indexes, and find those that a claim would have to write.
--
-- Returns  table, index, whether it is valid, whether it depends on a column that a claim changes (then no claim can be
--          a HOT update), whether an index of its table is being built now. Indexes of partitions are left out.
-- Locks    none.
select t.relname::text, i.relname::text, x.indisvalid,
       t.relname = 'job' and exists (
           select from pg_catalog.pg_depend d
             join pg_catalog.pg_attribute a on a.attrelid = d.refobjid and a.attnum = d.refobjsubid
            where d.classid = 'pg_catalog.pg_class'::pg_catalog.regclass and d.objid = i.oid and d.refobjid = t.oid
              and a.attname in ('lease', 'claims', 'attempts', 'started_at')),
       exists (
           select from pg_catalog.pg_stat_progress_create_index p
             join pg_catalog.pg_locks l on l.pid = p.pid and l.locktype = 'relation' and l.relation = t.oid
            where p.datname = pg_catalog.current_database() and l.mode = 'ShareUpdateExclusiveLock' and l.granted)
  from pg_catalog.pg_index x
  join pg_catalog.pg_class i on i.oid = x.indexrelid
  join pg_catalog.pg_class t on t.oid = x.indrelid
  join pg_catalog.pg_namespace n on n.oid = t.relnamespace
 where n.nspname = {schema_literal} and not i.relispartition and t.relname !~ '_[0-9]+$'
 order by 1, 2


-- doctor_keys: find the ordering keys that dead jobs hold.
--
-- Params   limit: the most keys in use that are read. some: the most waiting jobs that are counted per key.
-- Returns  the id of the dead job, its key, how many jobs wait behind it.
-- Locks    none.
-- Index    gated_order_held from its start; gated_order_waiting once per such key.
select h.job_id, h.ordering_key,
       (select count(*) from (select from {schema}.gated w where w.gate = {order_gate} and w.ordering_key = h.ordering_key
                               limit %(some)s) x)
  from (select g.job_id, g.ordering_key, g.gate from {schema}.gated g
         where g.ordering_key is not null
           and (g.gate is null or g.gate in ({concurrency_gate}, {rate_gate}) or (g.gate = {dead_gate} and g.ordering_hold))
         order by g.ordering_key limit %(limit)s) h
 where h.gate = {dead_gate}
 order by 3 desc, 1


-- doctor_kinds: find the kinds of waiting jobs, in a sample of the first rows of each lane.
--
-- Params   limit: the most rows read per lane.
-- Returns  kind, how many jobs of the sample have it, how many of these a worker has put back because it has no
--          handler, the ids of the missing encryption keys that made workers put jobs back, and how many of the jobs
--          that were put back have an argument that their handler does not accept.
-- Locks    none.
-- Index    job_lane, from the lane's published low-water mark.
select x.kind, count(*), count(x.unknown_since) filter (where x.key_id is null),
       coalesce(pg_catalog.array_agg(distinct x.key_id) filter (where x.key_id is not null), '{}'),
       count(*) filter (where x.has_unknown_arguments)
  from {schema}.lane l
 cross join lateral (
       select j.kind, j.unknown_since,
              j.unknown_since is not null and pg_catalog.starts_with(j.last_error, 'UnknownArguments: ') as has_unknown_arguments,
              case when j.unknown_since is not null
                   then substring(j.last_error from '^CannotDecrypt: .* encrypted with key ([0-9a-f]{8})') end as key_id
         from {schema}.job j
        where j.queue = l.queue and j.priority = l.priority and j.lease is null
          and (j.run_at, j.id + 0) >= (l.mark_at, l.mark_id)
        order by j.run_at, j.id + 0 limit %(limit)s) x
 group by x.kind
 order by 2 desc, 1


-- doctor_leases: find jobs whose session was closed or no longer exists, long after a sweep should have released them.
--
-- Params   late_s: how many seconds count as long. limit: the most rows read per lane, from its start, where claimed
--          jobs are.
-- Returns  one row: how many there are, and the ids of some.
-- Locks    none.
-- Index    job_lane, then session_pkey once per leased row.
select count(*), coalesce((pg_catalog.array_agg(x.id order by x.id))[1:10], '{}')
  from {schema}.lane l
 cross join lateral (
       select j.id, j.lease, j.started_at from {schema}.job j
        where j.queue = l.queue and j.priority = l.priority and j.run_at <= pg_catalog.statement_timestamp()
        order by j.run_at, j.id + 0 limit %(limit)s) x
  left join {schema}.session s on s.id = x.lease
 where x.lease is not null
   and x.started_at < pg_catalog.clock_timestamp() - make_interval(secs => %(late_s)s)
   and (s.id is null or s.closed_at < pg_catalog.clock_timestamp() - make_interval(secs => %(late_s)s))


-- doctor_restarts: find jobs whose last three runs all ended with a lost lease or a stopped worker, within a day and
-- without finishing a step.
--
-- Params   limit: the most rows read per lane, from its start, where claimed and interrupted jobs are.
-- Returns  each kind, how many jobs it has, and the ids of some.
-- Locks    none.
-- Index    job_lane.
select x.kind, count(*), (pg_catalog.array_agg(x.id order by x.id))[1:10]
  from {schema}.lane l
 cross join lateral (
       select j.id, j.kind, j.errors from {schema}.job j
        where j.queue = l.queue and j.priority = l.priority
        order by j.run_at, j.id + 0 limit %(limit)s) x
 cross join lateral (
       select count(*) as runs, min((x.errors -> n ->> 'at')::timestamptz) as since from pg_catalog.generate_series(-3, -1) n
        where x.errors -> n ->> 'error' ^@ any (
              array['lease passed:', 'interrupted: its worker had to stop', 'interrupted (fence)', 'interrupted (drain)'])) e
 where e.runs = 3 and e.since > pg_catalog.statement_timestamp() - interval '1 day'
   and not exists (select from {schema}.step s where s.job_id = x.id and s.state = 'done' and s.ended_at > e.since offset 0)
 group by x.kind
 order by 2 desc, 1


-- doctor_options: read the storage parameters of the queue's tables, without partitions by day.
--
-- Returns  table, parameters as name=value.
-- Locks    none.
select c.relname::text, coalesce(c.reloptions, '{}')
  from pg_catalog.pg_class c
  join pg_catalog.pg_namespace n on n.oid = c.relnamespace
 where n.nspname = {schema_literal} and c.relkind in ('r', 'p') and not c.relname ~ '^history_[0-9]{8}$'
 order by 1


-- doctor_parents: find jobs that wait until a dead or cancelled parent is retried (after_failed 'hold').
--
-- Params   limit: the most links between jobs that are read.
-- Returns  parent, its status, child.
-- Locks    none.
-- Index    job_after_pkey from its start; dead_letter_pkey and gated_pkey once per link.
select l.parent, d.status, l.child
  from (select x.parent, x.child, x.failed from {schema}.job_after x order by x.parent, x.child limit %(limit)s) l
 cross join lateral (select p.status, p.headers -> {when_dead_header} -> 'id' as held
                       from {schema}.dead_letter p where p.id = l.parent offset 0) d
 cross join lateral (select from {schema}.gated g where g.job_id = l.child and g.gate = {parents_gate} offset 0) w
 where l.failed = 'hold' and d.held is distinct from to_jsonb(l.child)  -- held compensations have their own check
 order by l.parent, l.child


-- doctor_needs: find the dependencies that jobs have lacked for a long time.
--
-- Params   older_s: only jobs that first failed longer ago. limit: the most jobs that are read, the oldest first.
-- Returns  the dependency, how many jobs have failed for that long, the first of them, and its seconds of failing.
-- Locks    none.
-- Index    need_job_pkey from its start; job_pkey once per job that has failed.
select w.need, count(*), min(w.job_id), extract(epoch from clock_timestamp() - min(w.first_at))::float8
  from (select x.job_id, x.need, x.first_at, x.began_at, x.works_for_others
          from {schema}.need_job x order by x.job_id limit %(limit)s) w
 cross join lateral (select from {schema}.job j where j.id = w.job_id offset 0) j
 where w.first_at < clock_timestamp() - make_interval(secs => %(older_s)s::float8) and not w.need ^@ {paused_prefix}
   and (w.works_for_others or not exists (select from {schema}.need n where n.name = w.need and n.ok_at > w.began_at offset 0))
 group by w.need
 order by min(w.first_at)


-- doctor_when_dead_jobs: find queued or running when_dead jobs that other jobs wait for.
--
-- Params   older_s: only jobs that were added longer ago. limit: the most held keys, and links, that are read.
-- Returns  id, kind, age in seconds, whether it has failed, the id of a job that waits for it. Failing ones come first.
-- Locks    none.
-- Index    key_hold_pkey and job_after_pkey from their start; gated_order_waiting or gated_pkey, and job_pkey, for each row.
select f.id, f.kind, extract(epoch from clock_timestamp() - f.created_at)::float8, f.is_failing, w.blocked
  from (select x.holder, min(x.blocked) as blocked
          from (select h.job_id, g.job_id
                  from (select * from {schema}.key_hold k order by k.key, k.ordering, k.job_id limit %(limit)s) h
                 cross join lateral (select o.job_id from {schema}.gated o
                                      where h.ordering and o.gate = {order_gate} and o.ordering_key = h.key limit 1) g
                 union all
                select l.parent, l.child
                  from (select a.parent, a.child from {schema}.job_after a order by a.parent, a.child limit %(limit)s) l
                 cross join lateral (select from {schema}.gated p where p.job_id = l.child and p.gate = {parents_gate} offset 0) g
               ) x (holder, blocked)
         group by x.holder) w
 cross join lateral (
       select j.id, j.kind, j.created_at,
              j.last_error is not null or exists (select from {schema}.step s where s.job_id = j.id and s.state || '' = 'begun'
                                                     and s.failures > 0) as is_failing
         from {schema}.job j where j.id = w.holder and j.headers ? {when_dead_of_header}
          and not exists (select from {schema}.job_after l where l.child = j.id and l.failed = 'hold') offset 0) f
 where f.created_at <= clock_timestamp() - make_interval(secs => %(older_s)s::float8)
 order by f.is_failing desc, f.id


-- doctor_pid: read the process id of the session. A pooler reports another one to its clients.
select pg_catalog.pg_backend_pid()


-- doctor_open: find out whether PUBLIC may call every function of the schema.
--
-- Returns  one row.
select coalesce(bool_and(pg_catalog.has_function_privilege('public', p.oid, 'execute')), false)
  from pg_catalog.pg_proc p join pg_catalog.pg_namespace n on n.oid = p.pronamespace
 where n.nspname = {schema_literal}


-- doctor_prefix: find the prefix of the roles that have rights to the schema.
--
-- Returns  one row; null if no such roles have rights. The table `migration` has the prefix too, but the role that asks
--          may lack the right to read it. So this reads the catalog.
select (select pg_catalog.left(r.rolname, -pg_catalog.length('_worker'))
          from pg_catalog.pg_namespace n
         cross join lateral pg_catalog.aclexplode(n.nspacl) a
          join pg_catalog.pg_roles r on r.oid = a.grantee
         where n.nspname = {schema_literal} and r.rolname ~ '_worker$'
           and exists (select from pg_catalog.pg_roles o where o.rolname = pg_catalog.left(r.rolname, -pg_catalog.length('_worker')) || '_producer')
         order by 1 limit 1)


-- doctor_presence: count the supervisors that run, and find what dead ones have left behind.
--
-- Params   late_s: after how many seconds leftovers should have been removed.
-- Returns  one row: the number of supervisors that run, their names, requests for wake-ups from dead supervisors,
--          sessions whose lease passed long ago and that are still open.
-- Locks    none. The tables are small: a row per supervisor or worker.
select (select count(*) from {schema}.parent p where p.expires_at > pg_catalog.clock_timestamp()),
       array(select p.name from {schema}.parent p where p.expires_at > pg_catalog.clock_timestamp() order by 1 limit 20),
       (select count(*) from {schema}.waiting w
         where not exists (select from {schema}.parent p
                            where p.id = w.parent
                              and p.expires_at > pg_catalog.clock_timestamp() - make_interval(secs => %(late_s)s))),
       (select count(*) from {schema}.session s
         where s.closed_at is null and s.expires_at < pg_catalog.clock_timestamp() - make_interval(secs => %(late_s)s))


-- doctor_queues: find queues that are paused, or whose running jobs are not counted yet for a new max_running.
--
-- Returns  name, paused_by, for how many seconds it has been paused (null: it is not), max_running if the jobs are not
--          counted yet (null: they are, or there is no limit), seconds since that limit was set.
-- Locks    none.
select q.name, q.paused_by, extract(epoch from clock_timestamp() - q.paused_at)::float8,
       case when not q.counted then q.max_running end,
       case when not q.counted then extract(epoch from clock_timestamp() - q.limited_at)::float8 end
  from {schema}.queue q
 where q.paused_at is not null or (q.max_running is not null and not q.counted)
 order by q.name


-- doctor_rights: find the rights that a role needs but does not have.
--
-- Params   tables, rights: text[] of one length, with one table and one right to it per position. functions: text[].
--          role: its name; null for that of this session. A role that does not exist lacks nothing.
-- Returns  for each missing right: the type of the object (schema, table, function), its name (for a function with its
--          parameters), the right (usage, select, ..., execute).
-- Locks    none. Objects that do not exist are not reported here; other checks find them.
with r as (select oid from pg_catalog.pg_roles where rolname = coalesce(%(role)s::name, current_user))
select 'schema', n.nspname::text, 'usage'
  from r, pg_catalog.pg_namespace n
 where n.nspname = {schema_literal} and not pg_catalog.has_schema_privilege(r.oid, n.oid, 'usage')
union all
select 'table', c.relname::text, w.wanted
  from r, unnest(%(tables)s::text[], %(rights)s::text[]) as w (name, wanted)
  join pg_catalog.pg_class c on c.relname = w.name
  join pg_catalog.pg_namespace n on n.oid = c.relnamespace and n.nspname = {schema_literal}
 where not pg_catalog.has_table_privilege(r.oid, c.oid, w.wanted)
union all
select 'function', p.oid::pg_catalog.regprocedure::text, 'execute'
  from r, pg_catalog.pg_proc p
  join pg_catalog.pg_namespace n on n.oid = p.pronamespace and n.nspname = {schema_literal}
 where p.proname = any (%(functions)s::text[])
   and not pg_catalog.has_function_privilege(r.oid, p.oid, 'execute')
 order by 1, 2, 3


-- doctor_server: read the server's version and limits, and the settings with which sessions of this role begin.
--
-- Returns  one row: the version as a number; whether the server is a standby; database; role; whether the role is a
--          superuser; whether it sees the sessions of other roles; the server's limit of connections; how many of these
--          are reserved for other roles; the limits of this role and of this database (null: none); the settings with
--          which a session of this role begins (JSON, in the units of pg_settings); whether this connection is
--          encrypted; whether it uses the network.
-- Locks    none.
select pg_catalog.current_setting('server_version_num')::integer,
       pg_catalog.pg_is_in_recovery(),
       pg_catalog.current_database()::text,
       current_user::text,
       r.rolsuper,
       r.rolsuper or pg_catalog.pg_has_role(current_user, 'pg_read_all_stats', 'usage'),
       pg_catalog.current_setting('max_connections')::integer,
       case when r.rolsuper then 0
            else pg_catalog.current_setting('superuser_reserved_connections')::integer
                 + coalesce(pg_catalog.current_setting('reserved_connections', true), '0')::integer end,
       nullif(r.rolconnlimit, -1),
       (select nullif(d.datconnlimit, -1) from pg_catalog.pg_database d where d.datname = pg_catalog.current_database()),
       (select pg_catalog.json_object_agg(s.name, s.reset_val) from pg_catalog.pg_settings s where s.name = any (%(names)s)),
       coalesce((select x.ssl from pg_catalog.pg_stat_ssl x where x.pid = pg_catalog.pg_backend_pid()), false),
       pg_catalog.inet_client_addr() is not null and pg_catalog.host(pg_catalog.inet_client_addr()) not in ('127.0.0.1', '::1')
  from pg_catalog.pg_roles r
 where r.rolname = current_user


-- doctor_unidentified: find tables without a replica identity whose updates or deletes are published.
--
-- Returns  per table: its name, those publications, and whether it has a primary key.
with without_identity as materialized (
    select c.oid, c.relname, exists (select from pg_catalog.pg_index i where i.indrelid = c.oid and i.indisprimary) as keyed
      from pg_catalog.pg_class c join pg_catalog.pg_namespace n on n.oid = c.relnamespace
     where n.nspname = {schema_literal} and c.relkind = 'r' and c.relreplident <> 'f'
       and not exists (
           select from pg_catalog.pg_index i
            where i.indrelid = c.oid and case c.relreplident when 'd' then i.indisprimary else i.indisreplident end))
select c.relname::text, string_agg(distinct p.pubname::text, ', '), c.keyed
  from without_identity c
  join pg_catalog.pg_class root on root.oid = coalesce(pg_partition_root(c.oid), c.oid)
  join pg_catalog.pg_publication_tables t on t.schemaname = {schema_literal} and t.tablename in (c.relname, root.relname)
  join pg_catalog.pg_publication p on p.pubname = t.pubname and (p.pubupdate or p.pubdelete)
 group by c.relname, c.keyed
 order by c.relname


-- doctor_published_partitions: find the publications that cover the tables with daily partitions.
--
-- Returns  the name, whether it sends rows under the names of partitions, and whether it sends deletes from the history.
select t.pubname::text, bool_or(t.tablename not in ('history', 'outbox_sent')), bool_or(p.pubdelete and t.tablename ~ '^history')
  from pg_catalog.pg_publication_tables t join pg_catalog.pg_publication p on p.pubname = t.pubname
 where t.schemaname = {schema_literal} and t.tablename ~ '^(history|outbox_sent)(_[0-9]{8}|_default)?$'
 group by 1 order by 1


-- doctor_read_only_source: where the default of default_transaction_read_only comes from, as in pg_settings.
select s.source from pg_catalog.pg_settings s where s.name = 'default_transaction_read_only'


-- doctor_held: find the jobs that wait because the engine cannot replay them (workflows/branches/holding.py).
--
-- Returns  kind, the number of jobs, the lowest id, and that job's error.
-- Locks    none.
-- Index    job_lane: in each lane, the jobs that are due within the minute after which a held job is tried again.
select x.kind, count(*), min(x.id), (array_agg(x.last_error order by x.id))[1]
  from {schema}.lane l
 cross join lateral (
       select j.id, j.kind, j.claims, j.errors, j.last_error from {schema}.job j
        where j.queue = l.queue and j.priority = l.priority and j.lease is null
          and j.run_at > pg_catalog.statement_timestamp() - interval '1 minute'
          and j.run_at <= pg_catalog.statement_timestamp() + interval '1 minute'
        order by j.run_at desc limit 10000) x
 where x.errors -> -1 ->> 'error' ^@ {held_prefix} and x.errors -> -1 ->> 'claims' = x.claims::text
 group by x.kind
 order by x.kind
