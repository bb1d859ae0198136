-- parent_beat: report that this supervisor runs, its state, and whether it wants wake-ups. Learn the slots of its workers.
--
-- Params   id, name, host, pid, version, state, detail (JSON text), ttl_s: for how many seconds the report is valid,
--          waiting: whether it wants wake-ups.
-- Returns  how many jobs each worker runs at a time, if an operator has set that; else null.
-- Locks    the supervisor's own two rows.
with heartbeat as (
    insert into {schema}.parent as p (id, name, host, pid, version, state, detail, expires_at)
    values (%(id)s, %(name)s, %(host)s, %(pid)s, %(version)s, %(state)s, %(detail)s::jsonb,
            clock_timestamp() + make_interval(secs => %(ttl_s)s))
        on conflict (id) do update
       set state = excluded.state, detail = excluded.detail, expires_at = excluded.expires_at
    returning p.slots),
subscribed as (
    insert into {schema}.waiting (parent) select %(id)s where %(waiting)s on conflict do nothing),
unsubscribed as (
    delete from {schema}.waiting where parent = %(id)s and not %(waiting)s)
select heartbeat.slots from heartbeat


-- parent_gone: report that this supervisor has stopped.
with unsubscribed as (delete from {schema}.waiting where parent = %(id)s)
delete from {schema}.parent where id = %(id)s


-- peers: list the other supervisors that are ready, receive notifications, and have had room for jobs lately.
--
-- Returns  id, the names of its queues and of those that it excludes, and the digest of its handlers.
-- Locks    none. The table has a row per supervisor.
select p.id, p.detail -> 'queues', coalesce(p.detail -> 'excluded_queues', '[]'), p.detail ->> 'handlers'
  from {schema}.parent p
 where p.id <> %(parent)s and p.state = 'ready' and p.expires_at > statement_timestamp()
   and p.detail @> '{"listening": true, "has_room": true}' and p.detail ->> 'handlers' is not null


-- kinds_by_digest: list the kinds of these sets of handlers.
select v.digest, array(select jsonb_object_keys(v.kinds))
  from {schema}.handler_version v
 where v.digest = any (%(digests)s::text[])


-- unclaimed_jobs: find those of these jobs that still wait for a worker. See functions/051_claim_one.sql.
select unnest({schema}.unclaimed_jobs(%(ids)s::bigint[]))


-- say_doing: store what workers run, for people to see.
--
-- Params   ids, doing: bigint[] and jsonb[] of one length, with a session and what its worker runs per position.
-- Locks    each session's row, in the order of ids, as renew does. Closed sessions are skipped.
update {schema}.session s
   set doing = live.doing, seen_at = clock_timestamp()
  from (select x.id, reported.doing
          from unnest(%(ids)s::bigint[], %(doing)s::jsonb[]) as reported (id, doing)
          join {schema}.session x on x.id = reported.id
         where x.closed_at is null
         order by x.id for no key update of x) live
 where s.id = live.id


-- lanes: list every known lane and its published mark.
--
-- Locks    none. The table has a row per (queue, priority) in use.
select queue, priority, to_char(mark_at at time zone 'UTC', 'YYYY-MM-DD HH24:MI:SS.US"+00"'), mark_id from {schema}.lane


-- add_lanes: register lanes that a notification has named. Known lanes stay as they are.
insert into {schema}.lane (queue, priority)
select n.queue, n.priority from unnest(%(queues)s::text[], %(priorities)s::smallint[]) as n (queue, priority)
 order by 1, 2
    on conflict do nothing


-- low_water: find where each lane's unclaimed rows begin, and when its next job is due.
-- See functions/070_sweep.sql.
select ord, to_char(mark_at at time zone 'UTC', 'YYYY-MM-DD HH24:MI:SS.US"+00"'), mark_id, due, next_s, cost_ms
  from {schema}.low_water(%(queues)s::text[], %(priorities)s::smallint[], %(mark_at)s::timestamptz[], %(mark_id)s::bigint[],
                          make_interval(secs => %(lookback_s)s), %(foreign)s::text[])


-- low_water_of_all: do what low_water does for every known lane, from its published mark on, in one round trip.
-- See functions/070_sweep.sql.
--
-- Params   queues, priorities, mark_at, mark_id: lanes that may not be in the table yet, or whose marks are higher than
--          the published ones. lookback_s. foreign: kinds that are left to other supervisors.
-- Returns  queue, priority, then the columns of low_water, for the lanes in which a job is due or scheduled.
select water.queue, water.priority,
       to_char(water.mark_at at time zone 'UTC', 'YYYY-MM-DD HH24:MI:SS.US"+00"'), water.mark_id, water.due, water.next_s, water.cost_ms
  from (select coalesce(array_agg(l.queue), '{}') as queues, coalesce(array_agg(l.priority), '{}') as priorities,
               coalesce(array_agg(l.mark_at), '{}') as mark_at, coalesce(array_agg(l.mark_id), '{}') as mark_id
          from (select distinct on (x.queue, x.priority) x.queue, x.priority, x.mark_at, x.mark_id
                  from (select k.queue, k.priority, k.mark_at, k.mark_id from {schema}.lane k
                        union all
                        select * from unnest(%(queues)s::text[], %(priorities)s::smallint[], %(mark_at)s::timestamptz[],
                                             %(mark_id)s::bigint[])) x
                 order by x.queue, x.priority, x.mark_at desc, x.mark_id desc) l) all_lanes
 cross join lateral rows from (
       unnest(all_lanes.queues), unnest(all_lanes.priorities),
       {schema}.low_water(all_lanes.queues, all_lanes.priorities, all_lanes.mark_at, all_lanes.mark_id,
                          make_interval(secs => %(lookback_s)s), %(foreign)s::text[])) as water (queue, priority)
 where water.due or water.next_s is not null


-- publish_marks: raise the published marks of lanes. New workers start to read from there.
--
-- A mark is lowered only if `lower` is true, or if it lies ahead of the clock. Then the clock was set back, and new
-- jobs would stand before the mark until the clock has caught up.
update {schema}.lane l
   set mark_at = m.at, mark_id = m.id, seen_at = clock_timestamp()
  from unnest(%(queues)s::text[], %(priorities)s::smallint[], %(mark_at)s::timestamptz[], %(mark_id)s::bigint[]) as m (queue, priority, at, id)
 where l.queue = m.queue and l.priority = m.priority
   and ((l.mark_at, l.mark_id) < (m.at, m.id) or %(lower)s or l.mark_at > clock_timestamp())


-- lane_pieces: find the claimed jobs among the first rows of each range. See functions/070_sweep.sql.
select ord, to_char(claimed_at at time zone 'UTC', 'YYYY-MM-DD HH24:MI:SS.US"+00"'), claimed_id,
       to_char(resume_at at time zone 'UTC', 'YYYY-MM-DD HH24:MI:SS.US"+00"'), resume_id
  from {schema}.lane_pieces(%(queues)s::text[], %(priorities)s::smallint[], %(lo_at)s::timestamptz[], %(lo_id)s::bigint[],
                            %(hi_at)s::timestamptz[], %(hi_id)s::bigint[], %(most)s)


-- sweep_state: read the clock, and a fingerprint of the events after which any job may be held by a closed session.
--
-- Returns  epoch seconds, and a text. The text changes with the server, with the file of the table job, when a session
--          is reaped, and when the times of a closed session show that the clock was set back. Last, when a session
--          was last closed, or 0.
-- Locks    none.
select extract(epoch from clock_timestamp())::float8,
       concat_ws(' ', extract(epoch from pg_catalog.pg_postmaster_start_time()), pg_catalog.pg_relation_filenode('{schema}.job'),
                 extract(epoch from max(s.closed_at) filter (
                     where s.closed_as = 'reaped' or s.closed_at not between s.opened_at and clock_timestamp()))),
       coalesce(extract(epoch from max(s.closed_at))::float8, 0)
  from {schema}.session s


-- settled_pauses: list the paused queues, except those in which a claim from before the pause may be about to commit.
--
-- Returns  the queue, and the time of its pause in epoch seconds.
-- Locks    none. The table has a row per queue with settings.
select q.name, extract(epoch from q.paused_at)::float8
  from {schema}.queue q where q.paused_at < clock_timestamp() - interval '10 seconds'


-- leased_of: find the runs that these sessions hold among the first due rows of each lane.
--
-- Claims take the jobs that are due first. So claimed jobs stand at the start of their lane, if foreign kinds, which
-- claims skip, are left out.
-- Params   sessions. most: the most rows read per lane. foreign: kinds that are left to other supervisors.
-- Returns  id and claims (the token).
-- Index    job_lane.
select j.id, j.claims
  from {schema}.lane l
 cross join lateral (
       select x.id, x.claims, x.lease from {schema}.job x
        where x.queue = l.queue and x.priority = l.priority and x.run_at <= statement_timestamp()
          and x.kind <> all (%(foreign)s::text[])
        order by x.run_at, x.id + 0
        limit %(most)s) j
 where j.lease = any (%(sessions)s::bigint[])


-- sweep_ended: when a supervisor stops, release the jobs that its ended sessions still hold.
-- See functions/070_sweep.sql.
--
-- Returns  how many jobs the sessions held, how many of these were released, how many earlier claims are still under
--          way, and the time of this call.
select held, released, under_way, asked_at::text
  from {schema}.sweep_ended(%(parent)s, %(queues)s::text[], %(priorities)s::smallint[], %(mark_at)s::timestamptz[],
                            %(mark_id)s::bigint[], %(reach)s, %(since)s::timestamptz, %(foreign)s::text[])


-- look_at_leases: note that a supervisor checks the leases now. See functions/040_session.sql.
--
-- Returns  the time of the check. null: another supervisor checks at this moment.
select {schema}.look()


-- next_lapse: find when the next lease of another supervisor ends, unless it is renewed.
--
-- Params   parent: the supervisor whose sessions are left out.
-- Returns  seconds from now. null: there is no such lease.
select extract(epoch from min(s.expires_at) - clock_timestamp())::float8
  from {schema}.session s
 where s.closed_at is null and s.parent is distinct from %(parent)s


-- cancels_of: find out which of these runs were cancelled. See functions/080_job_commands.sql.
select c.id, c.claims, c.kill_in_s, (select j.finish_by from {schema}.job j where j.id = c.id) <= clock_timestamp()
  from {schema}.cancels_of(%(ids)s::bigint[], %(claims)s::bigint[]) c


-- pass_gates: let jobs pass their gates if they no longer have to wait. See functions/046_timers.sql.
--
-- Params   since: read notes from this time on, in epoch seconds. most: the most notes to handle.
select looked, let_in, next_s, read_ms, expired, needs, overdue, nullif(current_setting('pg_supervisor.unreceived', true), '')::jsonb
  from {schema}.pass_gates(to_timestamp(%(since)s::float8), %(most)s)


-- wake_is_pending: whether something that arrived for a workflow before a given time has yet to wake it.
--
-- Params   ago_s: that time. Later arrivals do not count, so that a steady stream of them cannot prolong a wait.
-- Index    gate_note_pkey, job_pkey.
select exists (
    select from {schema}.gate_note n, (select now() - make_interval(secs => %(ago_s)s::float8)) as since (at)
     where n.at <= since.at + {max_wake_delay} and n.gate = {step_gate}
       and case when n.at <= since.at then true
                when starts_with(n.key, {job_prefix})
                then n.at = (select j.wake_after from {schema}.job j where j.id = substr(n.key, length({job_prefix}) + 1)::bigint) end)


-- set_note_aside: set aside what a check of the gates does first. See functions/046_timers.sql.
--
-- Params   since: as for pass_gates.
select gate, key from {schema}.set_note_aside(to_timestamp(%(since)s::float8))


-- try_tend: try to become the one supervisor that sweeps, until this transaction ends. Never waits.
--
-- Params   idle_ms: if the transaction is idle for so long (the process or its machine is stopped), the server closes
--          the connection and frees the lock. Otherwise no supervisor could sweep or reap until the process goes on.
select pg_try_advisory_xact_lock(hashtextextended('pg-supervisor tend ' || {schema_literal}, 0))
  from set_config('idle_in_transaction_session_timeout', %(idle_ms)s::text, true)


-- version: read the schema's version, the digest of its functions, and the release that installed them.
--
-- The error "undefined table" (42P01) means that there is no schema.
select version, functions, functions_by from {schema}.migration order by version desc limit 1


-- worn_tables: find tables that have too many dead rows, and in which no vacuum runs now.
--
-- Params   dead_rows, share: a table has too many if it has at least dead_rows, plus share times its live rows.
-- Returns  the table's name, its dead and live rows as the server counts them, whether this role may vacuum it.
--          Partitions are left out, because they are dropped as a whole.
-- Locks    none.
select c.relname::text, pg_catalog.pg_stat_get_dead_tuples(c.oid), pg_catalog.pg_stat_get_live_tuples(c.oid),
       pg_catalog.pg_has_role(c.relowner, 'USAGE')
       or pg_catalog.pg_has_role((select d.datdba from pg_catalog.pg_database d
                                   where d.datname = pg_catalog.current_database()), 'USAGE')
       or case when pg_catalog.current_setting('server_version_num')::integer >= 170000
               then pg_catalog.has_table_privilege(c.oid, 'MAINTAIN') else false end
  from pg_catalog.pg_class c
  join pg_catalog.pg_namespace n on n.oid = c.relnamespace
 where n.nspname = {schema_literal} and c.relkind = 'r' and not c.relispartition
   and pg_catalog.pg_stat_get_dead_tuples(c.oid) >= %(dead_rows)s + %(share)s * pg_catalog.pg_stat_get_live_tuples(c.oid)
   and not exists (select from pg_catalog.pg_stat_progress_vacuum p where p.relid = c.oid)
 order by c.relname


-- transaction_id: read the id of this transaction, so that transaction_fate can tell later whether it was committed.
select pg_catalog.pg_current_xact_id()::text


-- transaction_fate: find out whether a transaction was committed, after the answer to its commit was lost.
--
-- Params   xid: the answer of transaction_id.
-- Returns  committed, aborted or in progress; null if it is so old that the server no longer knows. If the server has
--          not reached this id yet, the transaction was lost in a failover, so the answer is aborted.
select case when %(xid)s::text::xid8 >= pg_catalog.pg_snapshot_xmax(pg_catalog.pg_current_snapshot()) then 'aborted'
            else pg_catalog.pg_xact_status(%(xid)s::text::xid8) end


-- add_tally: add to the counts of ended jobs, by minute, queue and event.
--
-- Params   arrays of one length, with one row per position. minutes: in seconds since 1970.
-- Locks    the changed rows, in the order of the key. So supervisors that add at the same time cannot deadlock.
-- Index    tally_pkey.
insert into {schema}.tally (minute, queue, event, n)
select to_timestamp(t.minute), t.queue, t.event, t.n
  from unnest(%(minutes)s::bigint[], %(queues)s::text[], %(events)s::text[], %(counts)s::bigint[]) as t (minute, queue, event, n)
 order by 1, 2, 3
    on conflict (minute, queue, event) do update set n = tally.n + excluded.n
