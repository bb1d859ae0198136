-- Lending a held key (reserved_keys.sql). The cleanup of a descendant may wait for a person, and the next job with the
-- failed workflow's key must not wait that long.
--
-- What must hold   The row of key_hold stays, so the key is held again as soon as that wait is over.
--                  The failed job's own when_dead job never lends its keys.
--                  Lending removes only the links that a unique key has added, which are `joined` (wait_for_key). Those
--                  of release 0.9.0 stay, because they cannot be told from the links of `after`.

-- only_listens: whether the job p_id is suspended, and only signals, messages and child jobs keep it so. Internal.
--
-- A job in its backoff keeps the waits of its branches, but is not due when the first of them ends.
create or replace function {schema}.only_listens(p_id bigint) returns boolean
language plpgsql stable {pinned_scans} as $fn$
begin
    -- As waits_over and first_wait_end, which this file cannot call, because gathering calls reserved_keys.sql.
    return coalesce((
        select bool_and(s.state = 'waiting' and s.value is null and coalesce(s.until, 'infinity') > statement_timestamp()
                        and case s.kind
                            when 'signal' then not exists (select from {schema}.signal g
                                                            where g.name = s.signal and g.expires_at > s.began_at offset 0)
                            when 'message' then not exists (select from {schema}.message m
                                                             where m.job_id = s.job_id and m.topic = s.name and not m.taken offset 0)
                            when 'jobs' then exists (select from unnest(s.jobs) as m (id)
                                                      where exists (select from {schema}.job j where j.id = m.id offset 0))
                            else s.name = {timer_step} end)
               and bool_or(s.kind <> 'sleep')
               and min(coalesce(s.until, {parked_at})) = (
                   select coalesce({schema}.due_at_gate(j.id), j.run_at) from {schema}.job j where j.id = p_id and j.lease is null)
               and not exists (select from {schema}.need_job n where n.job_id = p_id and n.waits offset 0)
          from {schema}.step s
         where s.job_id = p_id and (s.state || '' = 'waiting' or s.state = 'begun' and s.until is not null and s.seen is null)), false);
end
$fn$;

-- lends_key: whether the job p_id, which holds a key for p_ended, lets other jobs use that key for now. Internal.
--
-- The cleanup of a descendant does so while it, and each job that it gathers, waits only for what may never come.
create or replace function {schema}.lends_key(p_id bigint, p_ended bigint) returns boolean
language plpgsql stable {pinned_joins} as $fn$
begin
    if not exists (select from {schema}.job j where j.id = p_id and j.headers ->> {when_dead_of_header} <> p_ended::text) then
        return false;
    end if;
    return not exists (
        with recursive awaited (id) as (
            select p_id
             union
            select m.id from awaited a
             cross join lateral (select unnest(s.jobs) from {schema}.step s where s.job_id = a.id and s.state || '' = 'waiting' offset 0) m (id)
             where exists (select from {schema}.job j where j.id = m.id offset 0))
        select from awaited a where not {schema}.only_listens(a.id));
end
$fn$;

-- keeps_turn: whether the failed workflow p_ended comes before the other jobs of its ordering key. Internal.
--
-- It does with on_dead = hold, or once it has been retried together with the job that the cleanup p_id follows.
create or replace function {schema}.keeps_turn(p_id bigint, p_ended bigint) returns boolean
language plpgsql stable {pinned_scans} as $fn$
begin
    return exists (
        select from {schema}.gated g
         where g.job_id = p_ended and g.gate <> {cancelled_gate}
           and (g.ordering_hold or g.gate = {parents_gate} and exists (
                select from {schema}.job c
                 where c.id = (select substring(j.headers ->> {when_dead_of_header} from '^[0-9]{1,18}$')::bigint
                                 from {schema}.job j where j.id = p_id) offset 0)));
end
$fn$;

-- blocking_holders: those key_holders for which the next job with the key must wait. Internal.
create or replace function {schema}.blocking_holders(p_key text, p_ordering boolean) returns bigint[]
language plpgsql stable {pinned_scans} as $fn$
begin
    return array(select h.job_id from {schema}.key_hold h
                  where h.key = p_key and h.ordering = p_ordering
                    and case when p_ordering and h.ended = h.job_id then {schema}.is_rejoining(h.job_id, p_key)
                             when exists (select from {schema}.job j where j.id = h.job_id offset 0)
                             then p_ordering and {schema}.keeps_turn(h.job_id, h.ended) or not {schema}.lends_key(h.job_id, h.ended) end);
end
$fn$;

-- lenders_to: the cleanups that hold a key of the blocked job p_id, but that it need not wait for. Internal.
--
-- Rights   those of its owner.
create or replace function {schema}.lenders_to(p_id bigint) returns bigint[]
language plpgsql stable security definer set search_path = pg_catalog, pg_temp {pinned_joins} as $fn$
declare
    v_order constant text := (select g.ordering_key from {schema}.gated g where g.job_id = p_id and g.gate = {order_gate});
begin
    if v_order is not null then
        return array(select h.job_id from {schema}.key_hold h where h.key = v_order and h.ordering and h.ended <> h.job_id
                     except select unnest({schema}.blocking_holders(v_order, true)));
    end if;
    return array(
        select h.job_id from {schema}.key_hold h
         where h.key = (select {schema}.key_of(j.id, j.unique_key) from {schema}.job j where j.id = p_id) and not h.ordering
           and case when exists (select from {schema}.job_after l
                                  where l.parent = h.job_id and l.child = p_id and l.failed = 'run' and l.joined offset 0)
                    then {schema}.lends_key(h.job_id, h.ended) end);
end
$fn$;

-- take_lent_key: stop the new or replaced job p_id from waiting for the cleanups that lend its unique key. Internal;
-- called by pass_child, which has locked the job.
--
-- Timers   A job that is not due keeps its links, because the cleanups may resume first. One that is due is checked
--          again, because a cleanup that is beginning to wait may have missed the link, and its child jobs add no timer.
create or replace function {schema}.take_lent_key(p_id bigint, p_key text) returns void
language plpgsql {pinned_joins} as $fn$
declare
    v_due_at  constant timestamptz := {schema}.due_at_gate(p_id);
    v_is_due  constant boolean := v_due_at <= clock_timestamp();
    v_lenders constant bigint[] := case when v_is_due then {schema}.lenders_to(p_id) end;
begin
    delete from {schema}.job_after l where l.parent = any (v_lenders) and l.child + 0 = p_id;
    {core.add_timer_at(case when v_is_due then date_bin('10 seconds', clock_timestamp(), 'epoch') + interval '10 seconds' else v_due_at end,
                       {parents_gate}, p_id::text)}
     where exists (select from {schema}.key_hold h
                    cross join lateral (select from {schema}.job j where j.id = h.job_id and j.headers ->> {when_dead_of_header} <> h.ended::text offset 0) j
                    cross join lateral (select from {schema}.job_after l where l.parent = h.job_id and l.child = p_id and l.joined offset 0) l
                    where h.key = p_key and not h.ordering)
       and (v_is_due or not exists (select from {schema}.gate_note n
                                     where n.at = v_due_at and n.gate = {parents_gate} and n.key = p_id::text));
end
$fn$;
