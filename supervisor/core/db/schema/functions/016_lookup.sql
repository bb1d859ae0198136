-- Looking up jobs by id without locking the whole history, which has one partition per day.
--
-- A statement on history or the view jobs locks every partition until its transaction ends, unless the planner can
-- prune by finished_at. These functions first find out when the jobs finished, and then read only those partitions.
--
-- What must hold   All are STABLE, so they use one snapshot and cannot miss a job that moves between tables.
--                  A search of many partitions runs in a block that is rolled back (QS003) to release its locks.
-- Rights           those of the caller, unless a function says otherwise.

-- likely_day: binary search for the first day (UTC) on which a job with this id or a higher one finished. Internal.
--
-- This is a guess: most jobs finish on the day they are enqueued, and days without new jobs can mislead the search.
create or replace function {schema}.likely_day(p_id bigint) returns timestamptz
language plpgsql stable as $fn$
declare
    c_today    constant timestamptz := date_trunc('day', statement_timestamp(), 'UTC');
    v_min_days integer := 0;  -- days ago
    v_max_days integer := (select count(*) from pg_catalog.pg_inherits i where i.inhparent = '{schema}.history'::regclass);
    v_days_ago integer;
    v_reached  boolean;
begin
    while v_min_days < v_max_days loop
        v_days_ago := (v_min_days + v_max_days + 1) / 2;
        execute 'select exists (select from {schema}.history h where h.id >= $1 and h.finished_at >= $2 and h.finished_at < $3)'
           into v_reached using p_id, c_today - v_days_ago * interval '24 hours', c_today - (v_days_ago - 1) * interval '24 hours';
        if v_reached then
            v_min_days := v_days_ago;
        else
            v_max_days := v_days_ago - 1;
        end if;
    end loop;
    return c_today - v_min_days * interval '24 hours';
end
$fn$;

-- done_at: the finished_at values of the given jobs that are in the history. Internal.
--
-- Order    It reads yesterday and today, then likely_day and the day after, and then all days for ids still missing.
-- Locks    none on the history after it returns.
-- Index    job_pkey, dead_letter_pkey, history_id.
-- Rights   those of its owner, because the caller may only have access to the view jobs.
create or replace function {schema}.done_at(p_ids bigint[]) returns timestamptz[]
language plpgsql stable security definer set search_path = pg_catalog, pg_temp {pinned_joins} as $fn$
declare
    v_missing_ids bigint[] := array(
        select i.id from unnest(p_ids) as i (id)
         where i.id is not null and not exists (select from {schema}.job j where j.id = i.id offset 0)
           and not exists (select from {schema}.dead_letter d where d.id = i.id offset 0)
         order by 1);
    v_all_times   timestamptz[] := '{}';
    v_day         timestamptz;
    v_found_ids   bigint[];
    v_times       timestamptz[];
begin
    for attempt in 1 .. 2 loop
        exit when v_missing_ids = '{}';
        v_day := case attempt when 1 then date_trunc('day', statement_timestamp(), 'UTC') - interval '24 hours'
                          else {schema}.likely_day(v_missing_ids[1]) end;
        execute 'select array_agg(h.id), array_agg(distinct h.finished_at) from {schema}.history h
                  where h.id = any ($1) and h.finished_at >= $2 and h.finished_at < $3'
           into v_found_ids, v_times using v_missing_ids, v_day, v_day + interval '48 hours';
        v_all_times := v_all_times || v_times;
        v_missing_ids := array(select unnest(v_missing_ids) except select unnest(v_found_ids) order by 1);
    end loop;
    if v_missing_ids <> '{}' then
        v_all_times := v_all_times || array(select h.finished_at from {schema}.history h
                                 where h.id = any (v_missing_ids) and h.id between v_missing_ids[1] and v_missing_ids[cardinality(v_missing_ids)]);
    end if;
    raise sqlstate 'QS003';
exception when sqlstate 'QS003' then
    return v_all_times;
end
$fn$;

-- done_jobs: the rows of the history with these ids. Internal.
--
-- Locks    none afterwards.
create or replace function {schema}.done_jobs(p_ids bigint[]) returns setof {schema}.history
language plpgsql stable rows 1 {pinned_scans} as $fn$
declare
    v_times constant timestamptz[] := {schema}.done_at(p_ids);
begin
    if v_times <> '{}' then
        return query execute 'select * from {schema}.history h where h.id = any ($1) and h.finished_at = any ($2)' using p_ids, v_times;
    end if;
    raise sqlstate 'QS003';
exception when sqlstate 'QS003' then
    return;
end
$fn$;

-- jobs_of: the rows of the view jobs with these ids, unordered. Internal.
--
-- Locks    none afterwards.
create or replace function {schema}.jobs_of(p_ids bigint[]) returns setof {schema}.jobs
language plpgsql stable rows 1 {pinned_joins} as $fn$
declare
    v_id          bigint;
    v_missing_ids bigint[];
    v_times       timestamptz[];
begin
    for v_id in select distinct unnest(p_ids) loop
        -- Only a condition on finished_at stops the planner from locking the partitions.
        return query select * from {schema}.jobs j where j.id = v_id and (j.status <> 'done' or j.finished_at = '-infinity');
        if not found then
            v_missing_ids := v_missing_ids || v_id;
        end if;
    end loop;
    v_times := case when v_missing_ids is not null then {schema}.done_at(v_missing_ids) end;
    if v_times <> '{}' then
        -- isfinite rules out the table job. With "is not null", PostgreSQL 15 would skip the default partition.
        return query execute $$select * from {schema}.jobs j
                                where j.id = any ($1) and j.finished_at = any ($2) and isfinite(j.finished_at) and j.status = 'done'$$
         using v_missing_ids, v_times;
    end if;
    raise sqlstate 'QS003';
exception when sqlstate 'QS003' then
    return;
end
$fn$;

-- not_done: those of these jobs that are queued, running, dead or cancelled. Internal.
--
-- The child jobs of a gather have nearly consecutive ids. Reading them as ranges costs nothing for those that are done.
-- Index    job_pkey and dead_letter_pkey: one descent per range.
create or replace function {schema}.not_done(p_ids bigint[]) returns table (id bigint)
language plpgsql stable rows 1 {pinned_joins} as $fn$
declare
    c_max_gap constant integer := 16;  -- other producers may have taken some ids in between
    v_wanted  int8multirange;
    v_ranges  int8multirange;
begin
    select range_agg(int8range(i.id, i.id + 1)), range_agg(int8range(i.id, i.id + c_max_gap)) into v_wanted, v_ranges
      from unnest(p_ids) as i (id) where i.id is not null;
    return query
    select x.id from unnest(v_ranges) as r (ids)
     cross join lateral (select j.id from {schema}.job j where j.id between lower(r.ids) and upper(r.ids) - c_max_gap
                          union all
                         select d.id from {schema}.dead_letter d where d.id between lower(r.ids) and upper(r.ids) - c_max_gap
                         offset 0) x
     where x.id <@ v_wanted;
end
$fn$;

-- done_span: the range of finished_at among the next p_window jobs of the history, in id order. Internal.
--
-- Params   as in find_jobs. p_from: ignore jobs that finished earlier.
-- Returns  also the highest id among them. All values are null if there are no jobs.
-- Locks    none afterwards.
-- Index    history_id: one descent per partition, with a cached plan.
create or replace function {schema}.done_span(p_after bigint, p_upto bigint, p_window integer, p_from timestamptz,
                                              out since timestamptz, out until timestamptz, out highest bigint)
language plpgsql stable {pinned_scans} set enable_sort = off as $fn$
begin
    p_upto := coalesce(p_upto, 9223372036854775807);
    if p_after is null then
        select min(x.finished_at), max(x.finished_at), max(x.id) into since, until, highest
          from (select h.id, h.finished_at from {schema}.history h
                 where h.finished_at >= p_from and h.id <= p_upto order by h.id desc limit p_window) x;
    else
        select min(x.finished_at), max(x.finished_at), max(x.id) into since, until, highest
          from (select h.id, h.finished_at from {schema}.history h
                 where h.finished_at >= p_from and h.id > p_after and h.id <= p_upto order by h.id limit p_window) x;
    end if;
    raise sqlstate 'QS003';
exception when sqlstate 'QS003' then
    return;
end
$fn$;

-- done_by: the next jobs of the history with this kind, queue or key that finished between two times. Internal.
--
-- Locks    none afterwards.
-- Index    history_by_key, or those built by index_day: one descent per partition. Each statement is static so that its
--          plan is cached: planning for a year of partitions takes far longer than reading them.
create or replace function {schema}.done_by(p_by text, p_name text, p_from timestamptz, p_before timestamptz,
                                            p_after bigint, p_upto bigint, p_most integer)
returns setof {schema}.history language plpgsql stable {pinned_scans} set enable_sort = off as $fn$
begin
    p_upto := coalesce(p_upto, 9223372036854775807);
    case
    when p_by = 'kind' and p_after is null then
        return query select * from {schema}.history h where h.kind || '' = p_name and h.finished_at >= p_from and h.finished_at < p_before
                        and h.id <= p_upto order by h.id desc limit p_most;
    when p_by = 'kind' then
        return query select * from {schema}.history h where h.kind || '' = p_name and h.finished_at >= p_from and h.finished_at < p_before
                        and h.id > p_after and h.id <= p_upto order by h.id limit p_most;
    when p_by = 'queue' and p_after is null then
        return query select * from {schema}.history h where h.queue || '' = p_name and h.finished_at >= p_from and h.finished_at < p_before
                        and h.id <= p_upto order by h.id desc limit p_most;
    when p_by = 'queue' then
        return query select * from {schema}.history h where h.queue || '' = p_name and h.finished_at >= p_from and h.finished_at < p_before
                        and h.id > p_after and h.id <= p_upto order by h.id limit p_most;
    when p_by = 'key' and p_after is null then
        return query select * from {schema}.history h where h.unique_key || '' = p_name and h.finished_at >= p_from and h.finished_at < p_before
                        and h.id <= p_upto order by h.id desc limit p_most;
    when p_by = 'key' then
        return query select * from {schema}.history h where h.unique_key || '' = p_name and h.finished_at >= p_from and h.finished_at < p_before
                        and h.id > p_after and h.id <= p_upto order by h.id limit p_most;
    end case;
    raise sqlstate 'QS003';
exception when sqlstate 'QS003' then
    return;
end
$fn$;

-- done_with_tags: the ids of the jobs in the history that have all these tags. Internal.
--
-- Locks    none afterwards.
-- Index    history_tags: one descent per partition, with a cached plan.
create or replace function {schema}.done_with_tags(p_tags text[]) returns setof bigint
language plpgsql stable {pinned_scans} set enable_bitmapscan = on as $fn$
begin
    return query select h.id from {schema}.history h where h.tags @> p_tags;
    raise sqlstate 'QS003';
exception when sqlstate 'QS003' then
    return;
end
$fn$;

-- done_lately: the runs that finished between two times of one day, from heap page p_page onwards. Internal.
create or replace function {schema}.done_lately(p_since timestamptz, p_before timestamptz, p_page bigint)
returns table (queue text, priority smallint, kind text, started_at timestamptz, took_s float8)
language plpgsql stable as $fn$
begin
    return query execute 'select h.queue, h.priority, h.kind, h.started_at, extract(epoch from h.finished_at - h.started_at)::float8
                            from {schema}.history h
                           where h.finished_at >= $1 and h.finished_at < $2 and h.started_at is not null and h.ctid >= $3'
     using p_since, p_before, ('(' || p_page || ',0)')::tid;
end
$fn$;
