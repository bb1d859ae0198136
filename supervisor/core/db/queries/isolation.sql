-- quarantines: the kinds that are in quarantine, or have been lately.
--
-- Returns  kind, cause, period_s, expires_at, the seconds until then (negative if it has passed), has_run, the jobs whose
--          success would end the quarantine, and whether such a quarantine was ended early.
select q.kind, q.cause, q.period_s, q.expires_at, date_part('epoch', q.expires_at - clock_timestamp()), q.has_run,
       case when q.expires_at = q.blamed_until then q.blamed else '{}' end, coalesce(q.expires_at < q.blamed_until, false)
  from {schema}.quarantine q


-- quarantine_kind: record that a job has had its worker killed, and tell all supervisors. This also deletes old rows.
--
-- Params   kind, cause, period_s. left_s: the seconds until the quarantine expires, so a repeated call extends nothing.
--          blamed: the jobs whose success ends it, or null. They are ignored within the period of an earlier kill.
-- Locks    the kind's row; old rows only if nobody else has them.
with old as (
    delete from {schema}.quarantine q
     where q.kind in (select o.kind from {schema}.quarantine o
                       where o.kind <> %(kind)s and o.expires_at < now() - interval '30 days' for update skip locked)),
stored as (
    insert into {schema}.quarantine as q (kind, cause, period_s, expires_at, blamed, blamed_until)
    select %(kind)s, %(cause)s, %(period_s)s, n.until, n.blamed, case when n.blamed is not null then n.until end
      from (select clock_timestamp() + make_interval(secs => %(left_s)s), %(blamed)s::bigint[]) as n (until, blamed)
        on conflict (kind) do update
       set cause = excluded.cause, period_s = excluded.period_s, has_run = false,
           expires_at = greatest(excluded.expires_at, q.expires_at + interval '1 microsecond'), blamed = excluded.blamed,
           blamed_until = case when q.has_run and greatest(q.expires_at, q.blamed_until) < clock_timestamp() then excluded.blamed_until end)
select pg_notify({channel}, '{"quarantine": true}')


-- quarantine_ran: record that a run of a quarantined kind has ended normally, and tell all supervisors.
--
-- Params   kind. expires_at: as the caller has read it. If there has been a kill since, nothing happens.
with changed as (
    update {schema}.quarantine q set has_run = true
     where q.kind = %(kind)s and q.expires_at = %(expires_at)s::timestamptz and not q.has_run
    returning q.kind)
select pg_notify({channel}, '{"quarantine": true}') from changed


-- acquit_kinds: end the quarantines whose blamed jobs have all succeeded, and tell all supervisors.
--
-- The history need not keep a job that has succeeded, so any job counts that is neither unfinished, dead nor cancelled.
-- Locks    the rows of those kinds, if nobody else has them.
-- Index    the primary keys of job and dead_letter. `offset 0` keeps the planner from hashing either table.
with changed as (
    update {schema}.quarantine q set expires_at = now(), has_run = true
     where q.kind in (
           select b.kind from {schema}.quarantine b
            where b.expires_at = b.blamed_until and b.expires_at > now()
              and not exists (select from unnest(b.blamed) as n (id)
                               where exists (select from {schema}.job j where j.id = n.id offset 0)
                                  or exists (select from {schema}.dead_letter d where d.id = n.id offset 0))
              for update skip locked)
    returning q.kind)
select pg_notify({channel}, '{"quarantine": true}') from changed


-- waiting_line: which of some kinds have due jobs near the front of a lane. Paused queues are left out.
--
-- Params   lanes and marks, as in work. kinds. rows: how many jobs of each lane are read.
-- Returns  for each lane and kind, in the order of their first jobs: the kind, the number of its jobs, whether the queue
--          has a limit, and the priority.
select j.kind, count(*), r.limited, {schema}.own_priority(l.priority) as own_priority
  from unnest(%(queues)s::text[], %(priorities)s::smallint[], %(mark_at)s::timestamptz[], %(mark_id)s::bigint[])
       as l (queue, priority, at, id)
 cross join lateral {schema}.read_ahead(
       array[l.queue], array[l.priority], array[l.at], array[l.id], array[l.at], array[l.id], '{0}',
       array[%(rows)s::integer], '{}', '0', %(rows)s::integer, 0, null, '0') r
 cross join lateral unnest(r.kinds, r.due) with ordinality as j (kind, due, turn)
 where j.kind = any (%(kinds)s::text[])
 group by l.queue, l.priority, j.kind, r.limited
 order by own_priority, min(j.due), min(j.turn)


-- suspect_kinds: the kinds of the suspects that are due.
--
-- Index    job_lane, for at most 1,000 suspects of each queue.
select distinct s.kind
  from (select distinct l.queue from {schema}.lane l) q
 cross join lateral (select j.kind, j.lease, j.run_at from {schema}.job j
                      where j.queue = q.queue and j.priority > {suspects} / 2
                      order by j.priority, j.run_at, j.id + 0 limit 1000) s
 where s.lease is null and s.run_at <= now()
