-- Worker sessions and their leases. A session is a row of the table `session`, not a database connection. Claimed jobs
-- point to it (job.lease), so renewing that one row renews the lease on all of a worker's jobs.

-- open_session: open a worker's session. The id is a random 63-bit number that the worker chooses, so no id is reused
-- even if a failover loses the last commits.
--
-- spared marks a lease that has had its one extension since the last renewal (see look).
-- Repeating the call after a lost response renews the session. A closed session stays closed.
create or replace function {schema}.open_session(p_id bigint, p_parent bigint, p_name text, p_lease_s float8) returns void
language sql as $fn$
    insert into {schema}.session as s (id, parent, name, expires_at, lease_s)
    values (p_id, p_parent, p_name, clock_timestamp() + make_interval(secs => p_lease_s), p_lease_s)
        on conflict (id) do update
       set expires_at = excluded.expires_at, lease_s = excluded.lease_s, spared = false
     where s.closed_at is null
$fn$;

-- look: record that a supervisor is checking leases, and extend the leases that expired while nobody was checking.
--
-- Supervisors renew three times per lease, so checks are normally less than half a lease apart. A longer gap (which
-- must also exceed the time of a restart) means that the database or all supervisors were stalled and could not renew.
-- Each lease that expired in the gap then gets its full length again, but only once between two renewals. A dead
-- worker's lease therefore still expires if checks are rare because other supervisors use much longer leases. A lease
-- that ends more than its full length from now means that the clock was set back, and is shortened.
--
-- Returns  the time of this check, or null if another supervisor is checking. Only leases that had expired by that time
--          may be treated as lost, even if the caller is suspended right afterwards.
-- Locks    the one row of look, and the rows of session that it changes. Never waits.
create or replace function {schema}.look() returns timestamptz
language plpgsql as $fn$
declare
    v_last_check timestamptz;
    v_now        timestamptz;
begin
    select l.looked_at into v_last_check from {schema}.look l for no key update skip locked;
    if not found then
        if exists (select from {schema}.look) then
            return null;
        end if;
        insert into {schema}.look (looked_at) values ('-infinity') on conflict do nothing;  -- the row was deleted
        v_last_check := '-infinity';
    end if;
    v_now := clock_timestamp();
    update {schema}.session s
       set expires_at = v_now + make_interval(secs => s.lease_s), spared = s.expires_at < v_now
      from (select x.id from {schema}.session x
             where x.closed_at is null
               and (x.expires_at < v_now and not x.spared and v_last_check < v_now - make_interval(secs => greatest(x.lease_s / 2, 2))
                    or x.expires_at > v_now + make_interval(secs => x.lease_s + 1))
             order by x.id for no key update skip locked) adjusted
     where s.id = adjusted.id;
    update {schema}.look set looked_at = v_now;
    return v_now;
end
$fn$;

-- renew: renew the sessions of all of a supervisor's live workers in one statement.
--
-- Returns  the renewed ids. A missing session is closed for good, and its worker must stop its jobs. An expired session
--          that has not been reaped yet still holds its jobs, so it is renewed.
-- Locks    each session's row, in id order. reap takes the same lock, so only one of the two succeeds. Also those of
--          look.
create or replace function {schema}.renew(p_ids bigint[], p_lease_s float8) returns setof bigint
language sql as $fn$
    select {schema}.look();
    update {schema}.session s
       set expires_at = clock_timestamp() + make_interval(secs => p_lease_s), lease_s = p_lease_s, spared = false
      from (select x.id from {schema}.session x
             where x.id = any (p_ids) and x.closed_at is null
             order by x.id for no key update) live
     where s.id = live.id
    returning s.id
$fn$;

-- close_session: close a session that its worker no longer needs. If it still holds jobs, from a claim whose response
-- was lost, the next sweep releases them without counting an attempt or a crash.
create or replace function {schema}.close_session(p_id bigint) returns void
language sql as $fn$
    update {schema}.session
       set closed_at = clock_timestamp(), closed_as = 'ended'
     where id = p_id and closed_at is null
$fn$;

-- move_session: switch to a new session after the response to a claim was lost.
--
-- That claim may have leased jobs that the worker does not know about. The known jobs move to the new session. The old
-- session is closed, and a sweep releases the jobs left in it.
-- Params   ids, claims: the known jobs, each once, and their fencing tokens. The call is idempotent for the same new
--          id.
-- Returns  the ids that the new session holds. If an id is missing, the job's lease was lost.
create or replace function {schema}.move_session(p_old bigint, p_new bigint, p_parent bigint, p_name text, p_lease_s float8,
                                                 p_ids bigint[], p_claims bigint[]) returns setof bigint
language plpgsql {pinned_joins} as $fn$
begin
    perform {schema}.open_session(p_new, p_parent, p_name, p_lease_s);
    update {schema}.job j
       set lease = p_new
     where j.id = any (p_ids) and j.lease = p_old and j.claims = p_claims[array_position(p_ids, j.id)]
       and exists (select from {schema}.session s where s.id = p_old and s.closed_at is null);
    perform {schema}.close_session(p_old);
    return query
    select j.id
      from {schema}.job j
     where j.id = any (p_ids) and j.lease = p_new and j.claims = p_claims[array_position(p_ids, j.id)]
       and exists (select from {schema}.session s where s.id = p_new and s.closed_at is null);
end
$fn$;

-- reap: close the sessions that were not renewed in time.
--
-- Params   p_at: the time that look returned. Sessions that had expired by then are closed; null: none for expiry.
--          p_gone: supervisors known to be dead along with their workers, whose sessions are closed immediately.
--          p_living: sessions of the caller's own live workers. They stay open even if late, because the caller renews
--          them.
-- Returns  the ids and names of the closed sessions. The sweep recovers their jobs and counts crashes (070_sweep.sql).
create or replace function {schema}.reap(p_at timestamptz, p_gone bigint[], p_living bigint[]) returns table (id bigint, name text)
language sql as $fn$
    update {schema}.session s
       set closed_at = clock_timestamp(), closed_as = 'reaped'
      from (select x.id from {schema}.session x
             where x.closed_at is null and (x.expires_at < p_at and x.id <> all (p_living) or x.parent = any (p_gone))
             for no key update skip locked) late
     where s.id = late.id and s.closed_at is null and (s.expires_at < p_at or s.parent = any (p_gone))
    returning s.id, s.name
$fn$;
