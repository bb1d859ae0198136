-- Lookups that several files share: which when_dead job belongs to which failed job.
-- when_dead.sql explains the terms.

-- kind_of_ended: the kind of a failed job, which may have been retried since; null if it is gone. Internal.
create or replace function {schema}.kind_of_ended(p_id bigint) returns text
language sql stable as $fn$
    select coalesce((select d.kind from {schema}.dead_letter d where d.id = p_id), (select j.kind from {schema}.job j where j.id = p_id))
$fn$;

-- is_saga: whether this unfinished, dead or cancelled job is a workflow with `compensate=`. Internal.
--
-- Workers call it with their own privileges. So it must not use kind_of_ended, which an existing custom role may lack.
create or replace function {schema}.is_saga(p_id bigint) returns boolean
language plpgsql stable {pinned_scans} as $fn$
declare
    v_kind constant text := coalesce((select j.kind from {schema}.job j where j.id = p_id),
                                     (select d.kind from {schema}.dead_letter d where d.id = p_id));
begin
    return exists (select from {schema}.follow_up f where f.kind = v_kind and f.job ? 'compensates');
end
$fn$;

-- pending_follow_up: the when_dead job named in these headers, unless it has succeeded or is gone. Internal.
create or replace function {schema}.pending_follow_up(p_headers jsonb) returns bigint
language sql stable security definer set search_path = pg_catalog, pg_temp as $fn$
    select f.id
      from (select case when p_headers -> {when_dead_header} ->> 'id' ~ '^[0-9]{1,18}$'
                        then (p_headers -> {when_dead_header} ->> 'id')::bigint end as id offset 0) f
     where exists (select from {schema}.job j where j.id = f.id) or exists (select from {schema}.dead_letter d where d.id = f.id)
$fn$;

-- follows_up: whether a job with these headers is a when_dead job or its descendant. Cancelling by filter skips such
-- jobs.
create or replace function {schema}.follows_up(p_headers jsonb) returns boolean
language plpgsql stable {pinned_scans} as $fn$
begin
    for depth in 1 .. 100 loop
        exit when p_headers ? {when_dead_of_header} or (p_headers ->> {parent_header} ~ '^[0-9]{1,18}$') is not true;
        select j.headers into p_headers from {schema}.job j where j.id = (p_headers ->> {parent_header})::bigint;
    end loop;
    return (p_headers ->> {when_dead_of_header} ~ '^[0-9]{1,18}$') is true;
end
$fn$;
