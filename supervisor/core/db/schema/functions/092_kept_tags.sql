-- Keeping the tags of a job for the data that outlives it, such as its result, so that deleting by tag finds that data.
--
--   the job succeeds, its logs arrive, or retention removes it --keep_tags--> kept_tags --no data is left--> prune_tags
--
-- What must hold   If a job with tags has data in data_of, it has a row in kept_tags before its own row is gone.
--                  While the job's own row exists, only the tags in that row count.

-- data_of: those of these jobs that have data which can outlive them, and until when the last of it is kept. Internal.
--
-- Index    the key of each table.
create or replace function {schema}.data_of(p_ids bigint[]) returns table (job_id bigint, until timestamptz)
language plpgsql stable {pinned_scans} as $fn$
begin
    return query
    select d.id, max(d.at)
      from (select f.job_id, f.at + interval '7 days' from {schema}.failed_job f where f.job_id = any (p_ids)
             union all select u.job_id, u.until from {schema}.unique_hold u where u.job_id = any (p_ids)
             {seam.ids_with_data(p_ids)}) as d (id, at)
     group by d.id;
end
$fn$;

-- keep_tags: record the tags of those of these jobs that have such data. Internal.
--
-- Params   p_jobs: from the block tags_to_keep, with each job once. p_all: record the other jobs too, because they leave
--          no history, and their logs may still arrive.
-- Locks    the jobs' rows of kept_tags, in id order.
-- Rights   those of its owner.
create or replace function {schema}.keep_tags(p_jobs {schema}.kept_tags[], p_all boolean) returns void
language plpgsql security definer set search_path = pg_catalog, pg_temp set plan_cache_mode = force_generic_plan as $fn$
declare
    c_data constant jsonb := (select jsonb_object_agg(d.job_id, d.until) from {schema}.data_of(array(select n.job_id from unnest(p_jobs) n)) d);
begin
    insert into {schema}.kept_tags as k (job_id, check_at, tags, task_label)
    select n.job_id, greatest((c_data ->> n.job_id::text)::timestamptz, clock_timestamp()) + interval '1 hour', n.tags, n.task_label
      from (select x.job_id, x.tags, {seam.task_label(x.task_label, x.tags)} as task_label from unnest(p_jobs) x) n
     where p_all or c_data ? n.job_id::text or n.task_label is not null
     order by n.job_id
        on conflict (job_id) do update set tags = excluded.tags where k.tags <> excluded.tags;
end
$fn$;

-- keep_tags_of_done: as keep_tags, for jobs that got their data after they had succeeded. Internal.
--
-- A job that is being acknowledged is still in `job` for this call, and that transaction cannot see the new data.
-- Rights   those of its owner.
create or replace function {schema}.keep_tags_of_done(p_ids bigint[]) returns void
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
declare
    c_jobs constant {schema}.kept_tags[] := (
        select {core.tags_to_keep(x)}
          from (select j.id, j.tags, j.unique_key from {schema}.job j where j.id = any (p_ids)
                 union all select h.id, h.tags, h.unique_key from {schema}.done_jobs(p_ids) h) x);
begin
    if c_jobs is not null then
        perform {schema}.keep_tags(c_jobs, false);
    end if;
end
$fn$;

-- gone_with_tags: those of these jobs that have all these tags, and of which only other data is left. Internal.
create or replace function {schema}.gone_with_tags(p_ids bigint[], p_tags text[]) returns bigint[]
language plpgsql stable {pinned_joins} as $fn$
declare
    c_ids constant bigint[] := array(
        select k.job_id from {schema}.kept_tags k
         where k.job_id = any (p_ids) and (k.tags @> p_tags) is true  -- so that kept_tags_tags is not used
           and not exists (select from {schema}.job j where j.id = k.job_id offset 0)
           and not exists (select from {schema}.dead_letter d where d.id = k.job_id offset 0));
begin
    return array(select unnest(c_ids) except select h.id from {schema}.done_jobs(c_ids) h);
end
$fn$;

-- last_gone_id: the highest id that has kept tags or may get them from its parent, although the job may be gone. Internal.
--
-- Rights   those of its owner, as find_jobs.
create or replace function {schema}.last_gone_id() returns bigint
language sql stable security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
    select greatest((select max(k.job_id) from {schema}.kept_tags k), (select max(r.job_id) from {schema}.result r))
$fn$;

-- last_gone_id: the highest id that has kept tags or may get them from its parent, although the job may be gone. Internal.
--
-- Rights   those of its owner, as find_jobs.
create or replace function {schema}.last_gone_id() returns bigint
language sql stable security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
    select greatest((select max(k.job_id) from {schema}.kept_tags k), (select max(r.job_id) from {schema}.result r))
$fn$;

-- prune_tags: check a batch of kept_tags, and delete the rows whose data is gone. Internal; called by prune_piece.
--
-- Data that has expired but is still needed, such as the result for a waiting workflow, is checked once a day.
create or replace function {schema}.prune_tags(p_limit integer) returns bigint
language plpgsql {pinned_joins} as $fn$
declare
    c_now constant timestamptz := clock_timestamp();
    c_ids constant bigint[] := array(
        select k.job_id from {schema}.kept_tags k where k.check_at < c_now order by k.check_at limit p_limit for update skip locked);
begin
    update {schema}.kept_tags k set check_at = case when d.until > c_now then d.until + interval '1 hour' else c_now + interval '1 day' end
      from (select x.job_id, x.until from {schema}.data_of(c_ids) x
             {seam.tasks_with_state(c_ids)}) d
     where k.job_id = d.job_id;
    delete from {schema}.kept_tags k where k.job_id = any (c_ids) and (k.check_at < c_now) is true;
    return cardinality(c_ids);
end
$fn$;
