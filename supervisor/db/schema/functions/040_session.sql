-- open_session: open the session of a worker process. The worker makes its id, a random number of 63 bits. So even if a
-- failover loses the last seconds, no id is used twice.
--
-- If the call is repeated with the same id after a lost answer, it renews the session. If the session was closed
-- meanwhile, it stays closed.
create or replace function {schema}.open_session(p_id bigint, p_parent bigint, p_name text, p_lease_s float8) returns void
language sql as $fn$
    insert into {schema}.session as s (id, parent, name, expires_at, lease_s)
    values (p_id, p_parent, p_name, clock_timestamp() + make_interval(secs => p_lease_s), p_lease_s)
        on conflict (id) do update
       set expires_at = excluded.expires_at, lease_s = excluded.lease_s, spared = false
     where s.closed_at is null
$fn$;

-- journal_release: the release whose form of steps the workers of a supervisor read. Internal.
--
-- One that runs from a checkout does not know its version. So what it reports decides: 0.3.0 was the first with its keys.
create or replace function {schema}.journal_release(p_version text, p_detail jsonb) returns text
language sql immutable as $fn$
    select coalesce(p_detail ->> 'journal', case when p_detail ? 'keys' then '0.3' when p_detail <> '{}' then '0.2' end, left(p_version, 3))
$fn$;

-- note_release: remember until when supervisors of release 0.2.0 may run, because their rows go with them. Internal.
--
-- Rights   those of its owner.
create or replace function {schema}.note_release() returns void
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
declare
    v_until constant timestamptz := (select max(p.expires_at) from {schema}.parent p where {schema}.journal_release(p.version, p.detail) = '0.2');
begin
    if v_until is not null then
        update {schema}.past_release r set until = v_until
         where r.release = (select x.release from {schema}.past_release x where x.release = '0.2' and x.until < v_until for update skip locked);
    end if;
end
$fn$;

-- look: note that a supervisor checks the leases now, and renew leases that passed while no supervisor checked.
--
-- A supervisor renews three times per lease. So while any supervisor works, two checks are never half a lease apart. If
-- the gap is longer than that, and longer than a restart takes, all supervisors or the database stood still, and no
-- lease could be renewed. Then each lease that passed meanwhile gets its whole length again. This happens only once
-- between two renewals of a session. So a dead worker's lease still ends if checks are rare, because other supervisors
-- have much longer leases. If a lease ends later than its whole length from now, the clock was set back, and the lease
-- is shortened to that length.
--
-- Returns  the time of this check. Only leases that had passed by then may count as lost; if the caller is suspended
--          right afterwards, this does not change. null: another supervisor checks at this moment.
-- Locks    the one row of look, and the rows of session that it changes. Never waits.
create or replace function {schema}.look() returns timestamptz
language plpgsql as $fn$
declare
    v_last timestamptz;
    v_now  timestamptz;
begin
    select l.looked_at into v_last from {schema}.look l for no key update skip locked;
    if not found then
        if exists (select from {schema}.look) then
            return null;
        end if;
        insert into {schema}.look (looked_at) values ('-infinity') on conflict do nothing;  -- the row was deleted
        v_last := '-infinity';
    end if;
    v_now := clock_timestamp();
    update {schema}.session s
       set expires_at = v_now + make_interval(secs => s.lease_s), spared = s.expires_at < v_now
      from (select x.id from {schema}.session x
             where x.closed_at is null
               and (x.expires_at < v_now and not x.spared and v_last < v_now - make_interval(secs => greatest(x.lease_s / 2, 2))
                    or x.expires_at > v_now + make_interval(secs => x.lease_s + 1))
             order by x.id for no key update skip locked) given
     where s.id = given.id;
    update {schema}.look set looked_at = v_now;
    perform {schema}.note_release();
    return v_now;
end
$fn$;

-- renew: renew the sessions of living workers, in one statement for all workers of a supervisor.
--
-- Returns  the ids that were renewed. If an id is missing, the session was reaped or ended. This is final, and its
--          worker must stop what it runs. A lease that has passed is renewed if the session was not reaped yet, because
--          the session still holds its jobs.
-- Locks    each session's row, in the order of ids. The reaper takes the same lock, so only one of the two succeeds.
--          Also the rows that look locks.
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

-- close_session: close the session of a worker that needs it no longer. If it still holds jobs, from a claim whose
-- answer was lost, the next sweep releases them without a charge.
create or replace function {schema}.close_session(p_id bigint) returns void
language sql as $fn$
    select {schema}.note_release();
    update {schema}.session
       set closed_at = clock_timestamp(), closed_as = 'ended'
     where id = p_id and closed_at is null
$fn$;

-- move_session: continue with a new session after an answer was lost.
--
-- A claim whose answer was lost has leased jobs that the worker does not know. The jobs that it does know move to the
-- new session. The old session ends, and a sweep releases the jobs that it still holds.
-- Params   ids, claims: the known jobs, each once, and their tokens. If the call is repeated with the same new id,
--          because its own answer was lost, it returns the same.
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
-- Params   p_at: the time that look returned. Sessions whose leases had passed by then are closed; null: none of these.
--          p_gone: supervisors whose processes are certainly dead, and their workers too. Their sessions are closed at
--          once. p_living: sessions of the caller's own living workers. They stay open even if their renewal is late,
--          because the caller renews them itself.
-- Returns  the ids and names of the closed sessions. The sweep frees their jobs, and decides which jobs are charged
--          (070_sweep.sql).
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

-- reap in the form that the published release calls. It calls look itself.
create or replace function {schema}.reap() returns table (id bigint, name text)
language sql as $fn$
    select r.id, r.name from {schema}.look() at, {schema}.reap(at, '{}', '{}') r
$fn$;
