-- Retention: deleting old rows. Each kind of row has its own task (PRUNED in constants.py, db/maintenance_task.py).
-- The features add their tasks in the seam `prune`.
--
-- p_keep has the rules of kept_for (090_history.sql) for each of "done", "dead" and "cancelled".

-- is_still_needed: whether a dead or cancelled job must be kept beyond its retention period. Internal.
create or replace function {schema}.is_still_needed(p_id bigint) returns boolean
language plpgsql stable {pinned_joins} as $fn$
begin
    return {seam.keeps_dead(p_id)};
end
$fn$;

-- overdue_dead: dead and cancelled jobs past their retention, except those set aside or still needed. Internal.
--
-- Index    dead_letter_finished for jobs past the longest retention. If the periods differ, also dead_letter_kinds,
--          twice per queue, status and kind. Jobs within their retention are not scanned.
create or replace function {schema}.overdue_dead(p_keep jsonb, p_limit integer) returns bigint[]
language plpgsql {pinned_joins} set enable_sort = off set enable_incremental_sort = off as $fn$
declare
    v_set_aside constant bigint[] := {schema}.items_aside('dead');
    v_retention record := {schema}.kept_between(array[p_keep -> 'dead', p_keep -> 'cancelled']);
    v_ids       bigint[];
begin
    v_ids := array(select d.id from {schema}.dead_letter d where d.finished_at < now() - v_retention.longest and d.id <> all (v_set_aside)
                      and not {schema}.is_still_needed(d.id)
                    order by d.finished_at limit p_limit);
    if v_retention.shortest = v_retention.longest then
        return v_ids;
    end if;
    return v_ids || array(
        with recursive oldest as (
            (select d.queue, d.status, d.kind, d.finished_at from {schema}.dead_letter d order by 1, 2, 3, 4 limit 1)
            union all
            select n.* from oldest o
             cross join lateral (select d.queue, d.status, d.kind, d.finished_at from {schema}.dead_letter d
                                  where (d.queue, d.status, d.kind) > (o.queue, o.status, o.kind) order by 1, 2, 3, 4 limit 1) n)
        select x.id from oldest o
         cross join lateral (select now() - {schema}.kept_for(p_keep -> o.status, o.queue, o.kind)) as k (before)
         cross join lateral (
               -- Only dead_letter_kinds has this order. With "kind =", dead_letter_finished would have it too.
               select d.id from {schema}.dead_letter d
                where d.queue = o.queue and d.status = o.status and d.kind >= o.kind and (d.kind, d.finished_at) < (o.kind, k.before)
                order by d.kind, d.finished_at offset 0) x
         where o.finished_at < k.before and x.id <> all (v_set_aside || v_ids) and not {schema}.is_still_needed(x.id)
         limit p_limit - cardinality(v_ids));
end
$fn$;

-- remove_dead: delete these dead or cancelled jobs and their related rows. Internal.
--
-- Params   p_before: keep a job that has finished again since this time. p_limit: the most waiting jobs to cancel. A
--          job is kept until no job waits for it.
-- Returns  how many jobs and links were removed.
create or replace function {schema}.remove_dead(p_ids bigint[], p_before timestamptz, p_limit integer) returns bigint
language plpgsql {pinned_joins} as $fn$
declare
    v_ids    bigint[];
    v_links  integer;
    v_tagged {schema}.kept_tags[];
begin
    v_ids := array(select d.id from {schema}.dead_letter d where d.id = any (p_ids) and (d.finished_at < p_before) is true
                      for update skip locked);
    {seam.before_prune_dead(v_ids, p_limit, v_links)}
    with deleted as (
        delete from {schema}.dead_letter d
         where d.id = any (v_ids) and not exists (select from {schema}.job_after l where l.parent = d.id offset 0)
        returning d.id, d.tags, d.unique_key)
    select coalesce(array_agg(d.id), '{}'), {core.tags_to_keep(d)} into v_ids, v_tagged from deleted d;
    delete from {schema}.failed_job f where f.job_id = any (v_ids);
    {seam.pruned_dead(v_ids)}
    perform {schema}.keep_tags(v_tagged, false) where v_tagged is not null;
    return cardinality(v_ids) + v_links;
end
$fn$;

-- set_dead_aside: make retention skip the dead or cancelled job that it would delete first (044_set_aside.sql).
--
-- Returns  its id; null if there is none.
create or replace function {schema}.set_dead_aside(p_keep jsonb) returns bigint
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
declare
    v_id constant bigint := ({schema}.overdue_dead(p_keep, 1))[1];
begin
    perform {schema}.put_aside('dead', v_id::text) where v_id is not null;
    return v_id;
end
$fn$;

-- prune_piece: run one batch of a retention task.
--
-- Returns  how many rows it processed. About p_limit or more means that more may be due. -1: another supervisor is
--          running this task.
-- Rights   those of its owner.
create or replace function {schema}.prune_piece(p_chore text, p_keep jsonb, p_limit integer) returns bigint
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_joins} as $fn$
declare
    v_now   constant timestamptz := clock_timestamp();
    v_count bigint;
begin
    if not pg_try_advisory_xact_lock(hashtextextended('pg-supervisor prune ' || {schema_literal} || ' ' || p_chore, 0)) then
        return -1;
    end if;
    case p_chore
    when 'dead' then return {schema}.remove_dead({schema}.overdue_dead(p_keep, p_limit), now(), p_limit);
    when 'done' then return {schema}.thin_history(p_keep -> 'done', p_limit)::integer * p_limit;
    when 'unique_keys' then return {schema}.prune_holds(p_limit);
    when 'tags' then return {schema}.prune_tags(p_limit);
    when 'expired_days' then
        return {schema}.empty_expired_days('{schema}.history', ({schema}.kept_between(array[p_keep -> 'done'])).longest, p_limit);
    when 'history_default' then
        delete from {schema}.history_default h where h.ctid = any (array(
            select x.ctid from {schema}.history_default x
             where x.finished_at < (select v_now - k.longest from {schema}.kept_between(array[p_keep -> 'done']) k) limit p_limit));
    when 'tally' then
        delete from {schema}.tally t where t.ctid = any (array(
            select x.ctid from {schema}.tally x where x.minute < v_now - interval '7 days'
             order by x.minute, x.queue, x.event limit p_limit for update skip locked));
    when 'run_stats' then
        -- Keep 144 periods of each length: 2.4 hours by the minute, 36 hours by the quarter hour, 36 days by six hours.
        delete from {schema}.run_stats s where s.ctid = any (array(
            select x.ctid from unnest(array[60, 900, 21600]) as p (period_s)
             cross join lateral (select r.ctid from {schema}.run_stats r
                                  where r.period_s = p.period_s and r.at < v_now - make_interval(secs => 144 * p.period_s)
                                  order by r.at limit p_limit for update skip locked) x
             limit p_limit));
    when 'failures' then
        delete from {schema}.failed_job f where f.ctid = any (array(
            select x.ctid from {schema}.failed_job x where not x.dead and x.at < v_now - interval '7 days'
             order by x.at limit p_limit for update skip locked));
    when 'sessions' then  -- with the other tables that have few rows
        {seam.prune_small_tables(v_now)}
        delete from {schema}.rare_event e where e.minute < v_now - interval '2 hours';
        delete from {schema}.set_aside a where a.until < v_now - interval '5 minutes';
        delete from {schema}.waiting w where not exists (select from {schema}.parent p where p.id = w.parent and p.expires_at > v_now);
        delete from {schema}.parent p where p.expires_at < v_now - interval '1 hour';
        delete from {schema}.session s where s.id = any (array(
            select x.id from {schema}.session x where x.closed_at < v_now - interval '1 hour' limit p_limit));
    {seam.prune(v_now, p_keep, p_limit)}
    end case;
    get diagnostics v_count = row_count;
    return v_count;
end
$fn$;
