-- quarantines: the kinds that are in quarantine, or have been lately.
--
-- Returns  kind, cause, period_s, expires_at, the seconds until then (negative if it has passed), and has_run.
select q.kind, q.cause, q.period_s, q.expires_at, date_part('epoch', q.expires_at - clock_timestamp()), q.has_run
  from {schema}.quarantine q


-- quarantine_kind: record that a job has had its worker killed, and tell all supervisors. This also deletes old rows.
--
-- Params   kind, cause, period_s. left_s: the seconds until the quarantine expires, so a repeated call extends nothing.
-- Locks    the kind's row; old rows only if nobody else has them.
with old as (
    delete from {schema}.quarantine q
     where q.kind in (select o.kind from {schema}.quarantine o
                       where o.kind <> %(kind)s and o.expires_at < now() - interval '30 days' for update skip locked)),
stored as (
    insert into {schema}.quarantine as q (kind, cause, period_s, expires_at)
    values (%(kind)s, %(cause)s, %(period_s)s, clock_timestamp() + make_interval(secs => %(left_s)s))
        on conflict (kind) do update
       set cause = excluded.cause, period_s = excluded.period_s, has_run = false,
           expires_at = greatest(excluded.expires_at, q.expires_at + interval '1 microsecond'))
select pg_notify({channel}, '{"quarantine": true, "cancel": 0, "session": 0, "claims": 0}')


-- quarantine_ran: record that a run of a quarantined kind has ended normally, and tell all supervisors.
--
-- Params   kind. expires_at: as the caller has read it. If there has been a kill since, nothing happens.
with changed as (
    update {schema}.quarantine q set has_run = true
     where q.kind = %(kind)s and q.expires_at = %(expires_at)s::timestamptz and not q.has_run
    returning q.kind)
select pg_notify({channel}, '{"quarantine": true, "cancel": 0, "session": 0, "claims": 0}') from changed
