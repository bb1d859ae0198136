-- work: acknowledge finished jobs and claim the next ones, in one round trip. See functions/050_work.sql.
--
-- Params   session. ids, claims, took: array literals of one length. keep: 0, 1 or 2. queues, priorities, mark_at,
--          mark_id: array literals of one length, the best lane first. limit. lookback_s. hands: the most jobs from
--          queues with a limit. tids: array literal; null: not known. slots: how many of the jobs can start at once.
--          foreign: array literal of the kinds that are left to other supervisors. running: by lane, how many jobs of its
--          queue this worker holds; null: not counted. backlog: the position of a lane, from 1, or null. since: epoch
--          seconds.
-- Returns  the claimed jobs, then always one control row (its lane is null).
select lane, id, claims, kind, payload, headers, attempts, max_attempts, crashes, suspect, timeout_s,
       date_part('epoch', created_at), date_part('epoch', run_at), tid::text,
       case when claims > 1 then {schema}.first_origin(id) end
  from {schema}.work(%(session)s, %(ids)s::bigint[], %(claims)s::bigint[], %(took)s::float8[], %(keep)s,
                     %(queues)s::text[], %(priorities)s::smallint[], %(mark_at)s::timestamptz[], %(mark_id)s::bigint[],
                     %(limit)s, make_interval(secs => %(lookback_s)s), %(hands)s,
                     %(tids)s::tid[], %(slots)s, %(foreign)s::text[], %(running)s::integer[],
                     %(backlog)s::integer, to_timestamp(%(since)s::float8), {claim_bytes})


-- fill_batches: claim the rest of some batches. See functions/052_fill_batches.sql.
--
-- Params   mark_at: no batch has its last job before this time. running: how many jobs of the queue this worker holds.
-- Returns  the claimed jobs, then always one control row.
select id, claims, kind, payload, headers, attempts, max_attempts, crashes, false, timeout_s,
       date_part('epoch', created_at), date_part('epoch', run_at), tid::text,
       case when claims > 1 then {schema}.first_origin(id) end
  from {schema}.fill_batches(%(session)s, %(queues)s::text[], %(priorities)s::smallint[], %(mark_at)s::timestamptz[], '{0}',
                             %(batches)s::text::jsonb, %(limit)s, %(in_order)s, %(foreign)s::text[], %(running)s::integer[],
                             {claim_bytes})


-- claim_one: claim the job that a wake-up has named. See functions/051_claim_one.sql.
--
-- Returns  the job and the database's clock. Only the clock if the job is taken, and no row if `work` has to decide.
select id, claims, kind, queue, priority, payload, headers, attempts, max_attempts, crashes, false, timeout_s,
       date_part('epoch', created_at), date_part('epoch', run_at), tid::text,
       case when claims > 1 then {schema}.first_origin(id) end, date_part('epoch', coalesce(now, clock_timestamp()))
  from {schema}.claim_one(%(session)s, %(id)s) right join (select) as single_row on true
 where case when id is null then {schema}.is_taken(%(id)s) else true end


-- connection_limits: how many connections the server, this database and this role allow, and how many are open.
--
-- Every role can see the database and the role of each session in pg_stat_activity.
-- Returns  one row for each limit that is set: allowed, used, the number of workers that share it, and its name. The
--          workers of other queues are recognized by their application_name, unless this connection is `pooled`: a
--          pooler's idle connections keep the name of their last client. The last two columns are those of
--          ConnectionLimit; `pid` is the process id that the host reported at login.
with used as (
    select count(*) as of_server,
           count(*) filter (where a.datname = current_database()) as of_database,
           count(*) filter (where a.usename = session_user) as of_role,
           count(*) filter (where a.application_name = 'pg-supervisor worker' and not %(pooled)s) as of_workers
      from pg_catalog.pg_stat_activity a
     where a.datname is not null)
select l.allowed, l.used, greatest(l.workers, (select count(*) from {schema}.session s where s.closed_at is null)), l.name,
       %(pooled)s, not %(pooled)s and pg_backend_pid() <> %(pid)s::integer
  from used u, pg_catalog.pg_database d, pg_catalog.pg_roles r,
       lateral (values (current_setting('max_connections')::integer
                        - current_setting('superuser_reserved_connections')::integer
                        - coalesce(current_setting('reserved_connections', true)::integer, 0), u.of_server,
                        u.of_workers, 'the server''s max_connections'),
                       (d.datconnlimit, u.of_database, 0, 'the connection limit of the database'),
                       (r.rolconnlimit, u.of_role, 0, 'the connection limit of the role')) as l (allowed, used, workers, name)
 where d.datname = current_database() and r.rolname = session_user and l.allowed >= 0


-- take_over: move claimed jobs to an extra worker's session. See functions/052_take_over.sql.
--
-- Params   session, origin: the new and the old session. ids, claims: array literals of one length.
-- Returns  the jobs that were moved, each with the database's clock.
select id, claims, kind, queue, priority, payload, headers, attempts, max_attempts, crashes, suspect, timeout_s,
       date_part('epoch', created_at), date_part('epoch', run_at), tid::text,
       case when claims > 1 then {schema}.first_origin(id) end, date_part('epoch', clock_timestamp())
  from {schema}.take_over(%(session)s, %(origin)s, %(ids)s::bigint[], %(claims)s::bigint[])


-- now: read the database's clock, in seconds since 1970.
select extract(epoch from clock_timestamp())::float8
