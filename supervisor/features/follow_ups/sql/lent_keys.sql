-- Lending a held key (reserved_keys.sql). The cleanup of a descendant may wait for a person, and the next job with the
-- failed workflow's key must not wait that long.
--
-- What must hold   The row of key_hold stays, so the key is held again as soon as that wait is over.
--                  The failed job's own follow-up never lends its keys.

-- lends_key: whether the job p_id, which holds a key for p_ended, lets other jobs use that key for now. Internal.
--
-- The cleanup of a descendant does so while it waits for a signal or a message, which may never come.
create or replace function {schema}.lends_key(p_id bigint, p_ended bigint) returns boolean
language plpgsql stable {pinned_scans} as $fn$
begin
    if not exists (select from {schema}.job j where j.id = p_id and j.lease is null and j.headers ->> {follows_header} <> p_ended::text) then
        return false;
    end if;
    -- As waits_over, which this file cannot call, because gathering calls reserved_keys.sql.
    return exists (select from {schema}.step s
                    where s.job_id = p_id and s.state || '' = 'waiting' and s.value is null
                      and coalesce(s.until, 'infinity') > statement_timestamp()
                      and case s.kind
                          when 'signal' then not exists (select from {schema}.signal g
                                                          where g.name = s.signal and g.expires_at > s.began_at offset 0)
                          when 'message' then not exists (select from {schema}.message m
                                                           where m.job_id = s.job_id and m.topic = s.name and not m.taken offset 0) end);
end
$fn$;

-- blocking_holders: those key_holders for which the next job with the key must wait. Internal.
create or replace function {schema}.blocking_holders(p_key text, p_ordering boolean) returns bigint[]
language plpgsql stable {pinned_scans} as $fn$
begin
    return array(select h.job_id from {schema}.key_hold h
                  where h.key = p_key and h.ordering = p_ordering
                    and case when exists (select from {schema}.job j where j.id = h.job_id offset 0)
                             then not {schema}.lends_key(h.job_id, h.ended) end);
end
$fn$;

-- take_lent_key: stop the new job p_id from waiting for the cleanups that lend its unique key. Internal; called by
-- pass_child, which has locked the job.
--
-- Timers   A cleanup that is beginning to wait right now may have missed the link, so the job is checked again.
create or replace function {schema}.take_lent_key(p_id bigint, p_key text) returns void
language plpgsql {pinned_joins} as $fn$
begin
    delete from {schema}.job_after l
     where l.child + 0 = p_id and l.failed = 'run'
       and l.parent = any (array(select h.job_id from {schema}.key_hold h
                                  where h.key = p_key and not h.ordering and {schema}.lends_key(h.job_id, h.ended)));
    {core.add_timer_at(date_bin('10 seconds', clock_timestamp(), 'epoch') + interval '10 seconds', {parents_gate}, p_id::text)}
     where exists (select from {schema}.key_hold h
                    cross join lateral (select from {schema}.job j where j.id = h.job_id and j.headers ->> {follows_header} <> h.ended::text offset 0) j
                    cross join lateral (select from {schema}.job_after l where l.parent = h.job_id and l.child = p_id offset 0) l
                    where h.key = p_key and not h.ordering);
end
$fn$;
