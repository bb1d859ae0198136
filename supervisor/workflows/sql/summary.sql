-- The summary of workflows that Python, `supervisor workflows`, MCP and the dashboard show.
--
-- What must hold   The cost does not depend on the number of done workflows. The result says which figures are not
--                  exact. Steps are counted as the filter `step` selects them (positions.sql).
-- Rights           those of their owner, as find_jobs.

-- workflow_kinds: list the kinds that are declared as workflows, or whose done or waiting jobs have steps.
--
-- Returns  up to 1,000 kinds, sorted.
-- Locks    none afterwards.
-- Index    history_workflows: one descent per kind and partition. step_waiting from the start of each sort of wait.
create or replace function {schema}.workflow_kinds() returns setof text
language plpgsql stable security definer
set search_path = pg_catalog, pg_temp {pinned_joins} set enable_sort = off as $fn$
begin
    return query
    with recursive done (kind) as (
        (select h.kind from {schema}.history h where h.steps is not null order by h.kind limit 1)
         union all
        select (select h.kind from {schema}.history h where h.steps is not null and h.kind > d.kind order by h.kind limit 1)
          from done d where d.kind is not null)
    select k.kind::text
      from ((select d.kind collate "C" from done d limit 1000)
             union
            select f.kind from {schema}.follow_up f where f.job ? 'version'
             union
            select (select j.kind from {schema}.job j where j.id = s.job_id)
              from unnest('{sleep, signal, jobs, message}'::text[]) as w (kind)
             cross join lateral (select x.job_id from {schema}.step x where x.state = 'waiting' and x.kind = w.kind
                                  order by x.began_at limit 250) s) k (kind)
     where k.kind is not null
     order by k.kind
     limit 1000;
    raise sqlstate 'QS003';  -- releases the locks on the partitions (016_lookup.sql)
exception when sqlstate 'QS003' then
    return;
end
$fn$;

-- workflow_summary: count the workflows of one kind, and show where they wait, where they fail and which steps are slow.
--
--     select s.* from supervisor.workflow_kinds() k, supervisor.workflow_summary(k) s;
--
-- Params   p_sample: how many of the latest done workflows are timed. Fewer are read if they have many steps. Finished
--          workflows are counted up to 10 times this number, and unfinished ones up to 500 times. Of more unfinished
--          workflows than 10 times this number, or of very long ones, only the oldest and an even sample are read.
-- Returns  one row, with the attributes of `WorkflowSummary` in the Python API. `versions` and `steps` are JSON arrays.
-- Locks    none afterwards.
-- Index    job_by_kind, dead_letter_by_kind, history_workflows; step_pkey for each job that is read.
-- Plans    Each `offset 0` keeps a lookup by key from becoming a join.
create or replace function {schema}.workflow_summary(p_kind text, p_sample integer default 1000)
returns table (kind text, queued bigint, waiting bigint, running bigint, done bigint, dead bigint, cancelled bigint,
               capped text[], unfinished_read bigint, done_read bigint, median_s float8, p95_s float8, versions json,
               steps json, more_steps bigint)
language plpgsql stable security definer
set search_path = pg_catalog, pg_temp {pinned_joins} set enable_sort = off as $fn$
#variable_conflict use_column
declare
    c_max_unfinished constant bigint := 500::bigint * p_sample;
    c_max_jobs       constant bigint := 10::bigint * p_sample;
    c_max_steps      constant bigint := 100::bigint * p_sample;
    c_max_bytes      constant bigint := 2048::bigint * p_sample;
    c_oldest         constant bigint := p_sample / 10;  -- stuck workflows and old versions are rare, and are among these
    c_max_rows       constant integer := 50;
begin
    if (p_sample > 0) is not true then
        raise exception 'p_sample must be at least 1' using errcode = '22023';
    end if;
    return query
    with unfinished as materialized (
        select j.id, j.lease, j.run_at, j.gated, row_number() over (order by j.id + 0) as nth
          from {schema}.job j
         where j.kind collate "POSIX" = p_kind
         order by j.id + 0
         limit c_max_unfinished),
    sampling as materialized (
        select count(*) as total,
               ceil(count(*) * greatest(
                   1.0 / c_max_jobs,
                   avg((select count(*) from {schema}.step s where s.job_id = u.id)) filter (where u.nth <= 20) / c_max_steps)
                   - 1e-9)::bigint as one_in
          from unfinished u),
    -- A workflow's weight is the number of workflows that it stands for.
    sample as materialized (
        select u.*, case when u.nth <= c_oldest then 1
                         else (n.total - c_oldest)::float8 / count(*) filter (where u.nth > c_oldest) over () end as weight
          from sampling n cross join unfinished u
         where u.nth <= c_oldest or hashint8(u.id) % n.one_in = 0),
    ended as materialized (
        select d.id, d.status, d.finished_at from {schema}.dead_letter d
         where d.kind collate "POSIX" = p_kind
         order by d.id + 0 desc
         limit c_max_jobs),
    timed as materialized (
        select x.id, x.took_s, x.steps
          from (select h.id, h.steps, extract(epoch from h.finished_at - h.created_at)::float8 as took_s,
                       sum(pg_column_size(h.steps)) over newer as bytes_before
                  from {schema}.history h
                 where h.kind = p_kind and h.steps is not null
                window newer as (order by h.finished_at desc rows between unbounded preceding and 1 preceding)
                 order by h.finished_at desc
                 limit p_sample) x
         where coalesce(x.bytes_before, 0) < c_max_bytes),
    recorded as materialized (
        select r.job, r.weight, {schema}.cut_name(r.name, r.kind) as name, r.kind, r.place, r.began_at, r.waits,
               case when (r.state = 'done' or r.state = 'failed' and r.kind in ('signal', 'message', 'jobs'))
                         and r.seen is distinct from {abandoned}
                    then extract(epoch from r.ended_at - r.began_at)::float8 end as took_s
          from (select j.id as job, j.weight, s.* from sample j
                 cross join lateral (select s.name, s.kind, s.place, s.state, s.seen, s.began_at, s.ended_at, {step_waits} as waits
                                       from {schema}.step s where j.gated and s.job_id = j.id offset 0) s
                 union all
                select h.id, 0, e.name, e.kind, e.ordinality, e.state, e.seen, e.began_at, e.ended_at, false from timed h
                 cross join lateral rows from (json_to_recordset(h.steps) as (
                       name text, kind text, state text, seen integer, began_at timestamptz, ended_at timestamptz,
                       follow_up bigint)) with ordinality as e
                 where e.follow_up is null) r
         where r.kind <> 'branch' and r.name <> {timer_step}),
    -- A step's rank is the most names that any workflow has reached up to it. So loops and skipped steps keep the order.
    by_name as materialized (
        select x.name, min(x.kind) as kind, max(x.rank) as rank, min(x.place) as place,
               round(coalesce(sum(x.weight), 0))::bigint as waiting, min(x.since) as waiting_since, sum(x.failed) as failed,
               count(x.took_s) as timed, percentile_cont(array[0.5, 0.95]) within group (order by x.took_s) as times
          from (select r.name, min(r.kind), rank() over (partition by r.job order by min(r.place)), null::integer,
                       max(r.weight) filter (where r.waits), min(r.began_at) filter (where r.waits), 0, null::float8
                  from recorded r group by r.job, r.name
                 union all
                select r.name, r.kind, null, null, null, null, 0, r.took_s from recorded r where r.took_s is not null
                 union all
                select {schema}.cut_name(f.name, f.kind), f.kind, null, f.place, null, null, 1, null
                  from ended d cross join lateral {schema}.failed_step(d.id, d.finished_at) f
                 where d.status = 'dead') x (name, kind, rank, place, weight, since, failed, took_s)
         group by x.name)
    select p_kind, u.queued,
           (select least(u.queued, round(coalesce(sum(x.weight), 0))::bigint) from sample x where x.lease is null and {is_waiting}),
           u.running, h.done, d.dead, d.cancelled,
           '{}'::text[] || case when u.queued + u.running = c_max_unfinished then '{queued, waiting, running}'::text[] end
                        || case when h.done = c_max_jobs then array['done'] end
                        || case when d.dead + d.cancelled = c_max_jobs then '{dead, cancelled}'::text[] end,
           (select count(*) from sample), t.jobs, t.times[1], t.times[2],
           (select coalesce(json_agg(v order by v.version), '[]')
              from (select b.version, round(sum(b.weight))::bigint as jobs, min(b.id) as oldest_job
                      from (select j.id, j.weight, {begun_version} as version from sample j where j.gated offset 0) b
                     where b.version is not null
                     group by b.version) v),
           (select coalesce(json_agg(json_build_object(
                       'name', n.name, 'kind', n.kind, 'waiting', n.waiting, 'waiting_since', n.waiting_since, 'failed', n.failed,
                       'timed', n.timed, 'median_s', n.times[1], 'p95_s', n.times[2]) order by n.rank, n.place, n.name), '[]')
              from (select * from by_name b order by b.waiting + b.failed desc, b.timed desc, b.name limit c_max_rows) n),
           (select greatest(0, count(*) - c_max_rows) from by_name)
      from (select count(*) filter (where lease is null) as queued, count(lease) as running from unfinished) u,
           (select count(*) filter (where status = 'dead') as dead, count(*) filter (where status = 'cancelled') as cancelled
              from ended) d,
           (select count(*) as done
              from (select from {schema}.history x where x.kind = p_kind and x.steps is not null
                     order by x.finished_at desc limit c_max_jobs) x) h,
           (select count(*) as jobs, percentile_cont(array[0.5, 0.95]) within group (order by took_s) as times from timed) t;
    raise sqlstate 'QS003';  -- releases the locks on the partitions (016_lookup.sql)
exception when sqlstate 'QS003' then
    return;
end
$fn$;
