-- Changing the limit that is stored with the jobs of a key. gates.sql explains the terms and the rules of all gates.

-- last_gated_id: the highest id of a job with keys, so that a change of a limit does not chase the producers.
create or replace function {schema}.last_gated_id() returns bigint
language plpgsql stable security definer set search_path = pg_catalog, pg_temp {pinned_joins} as $fn$
begin
    return (select coalesce(max(g.job_id), 0) from {schema}.gated g);
end
$fn$;

-- change_key_limit: give the next p_most jobs of a key a new limit, and make its gate check again.
--
-- Running, dead and cancelled jobs are included, because a retry would bring their old limit back. A job that costs
-- more than the new rate limit gets the same rate over a longer period, since a cost must not exceed its limit.
-- Params   p_period: of a rate_key; null for a concurrency_key. p_after, p_upto: the range of job ids.
-- Returns  last: the highest id that was read; null if there was none. seen: how many jobs were read. changed, locked:
--          of those with another limit.
-- Locks    the jobs, with SKIP LOCKED. The first batch also tries to lock the key, so that no job overtakes it.
-- Index    gated_by_concurrency or gated_by_rate.
create or replace function {schema}.change_key_limit(
    p_key text, p_limit integer, p_period interval, p_after bigint, p_upto bigint, p_most integer, p_dry_run boolean,
    out last bigint, out seen integer, out changed integer, out locked integer
) language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_joins} set enable_sort = off as $fn$
declare
    c_gate       constant integer := case when p_period is null then {concurrency_gate} else {rate_gate} end;
    v_ids        bigint[];
    v_locked_ids bigint[];
begin
    select max(x.job_id), count(*), coalesce(array_agg(x.job_id) filter (where x.differs), '{}') into last, seen, v_ids
      from ((select g.job_id, g.concurrency_limit <> p_limit as differs from {schema}.gated g
              where p_period is null and g.concurrency_key || '' = p_key and g.job_id + 0 > p_after and g.job_id + 0 <= p_upto
              order by g.job_id + 0 limit p_most)
            union all
            (select g.job_id, g.rate_limit <> greatest(p_limit, g.rate_cost)
                              or g.rate_period <> {schema}.period_for_cost(p_limit, p_period, g.rate_cost)
               from {schema}.gated g
              where p_period is not null and g.rate_key || '' = p_key and g.job_id + 0 > p_after and g.job_id + 0 <= p_upto
              order by g.job_id + 0 limit p_most)) x;
    changed := cardinality(v_ids);
    locked := 0;
    if p_dry_run or changed = 0 then
        return;
    end if;
    if p_after = 0 then
        perform {schema}.lock_keys(c_gate, array[p_key]);
    end if;
    v_locked_ids := array(select j.id from {schema}.job j where j.id = any (v_ids) for no key update skip locked)
           || array(select d.id from {schema}.dead_letter d where d.id = any (v_ids) for no key update skip locked);
    locked := cardinality(v_ids) - cardinality(v_locked_ids);
    -- The key is checked again, because a job may have been replaced before it was locked.
    if p_period is null then
        update {schema}.gated g set concurrency_limit = p_limit where g.job_id = any (v_locked_ids) and (g.concurrency_key = p_key) is true;
    else
        update {schema}.gated g
           set rate_limit = greatest(p_limit, g.rate_cost), rate_period = {schema}.period_for_cost(p_limit, p_period, g.rate_cost)
         where g.job_id = any (v_locked_ids) and (g.rate_key = p_key) is true;
    end if;
    get diagnostics changed = row_count;
    {core.add_timer(c_gate, p_key)};
    perform {schema}.announce_timer(clock_timestamp());
end
$fn$;

-- period_for_cost: p_period, or the longer time in which a rate allows p_cost, up to 366 days. Internal.
create or replace function {schema}.period_for_cost(p_limit integer, p_period interval, p_cost integer) returns interval
language sql immutable as $fn$
    select make_interval(secs => least(date_part('epoch', p_period) * greatest(1, p_cost::float8 / p_limit), 366 * 86400))
$fn$;
