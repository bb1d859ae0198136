-- held_compensations: count the dead workflows whose compensation waits for a decision (sql/held.sql).
--
-- Params   limit: the most workflows that are read.
-- Returns  a row per kind, the largest first: kind, count, the lowest id.
-- Locks    none.
-- Index    dead_letter_held, and job_pkey for each row.
select h.kind, count(*), min(h.id)
  from (select d.id, d.kind from {schema}.dead_letter d
         where d.headers -> {when_dead_header} ? 'held' and {is_held}
         order by d.id + 0 limit %(limit)s) h
 group by h.kind
 order by 2 desc, 1


-- stranded_workflows: count the workflows that started under a version which has been rolled back.
--
-- Params   limit: the most workflows that are read, the newest first.
-- Returns  a row per kind, the largest first: kind, count, the lowest id, the highest version that is needed.
-- Locks    none.
-- Index    step_pkey, for one step of each workflow. All steps are read only if that one has a newer version.
with recursive newest (id, origin, nth) as (
    (select s.job_id, s.origin, 1 from {schema}.step s order by s.job_id desc limit 1)
     union all
    select s.job_id, s.origin, n.nth + 1 from newest n
     cross join lateral (select x.job_id, x.origin from {schema}.step x where x.job_id < n.id order by x.job_id desc limit 1) s
     where n.nth < %(limit)s),
deployed as materialized (
    select jsonb_object_agg(f.kind, {deployed_version}) as versions from {schema}.follow_up f where f.job ? 'version')
select w.kind, count(*), min(w.id), max(w.version)
  from deployed d, newest s
 cross join lateral (
       select j.id, j.kind, {begun_version} as version from {schema}.job j
        where j.id = s.id and ({step_version} > (d.versions ->> j.kind)::bigint or s.origin = {forgotten_origin}) offset 0) w
 where w.version > (d.versions ->> w.kind)::bigint
 group by w.kind
 order by 2 desc, 1


-- consequences: what a command would do to the steps of workflows. See sql/previews.sql.
--
-- Params   command, ids. options: JSON text.
-- Returns  a row per kind, step and effect (control/consequences.py): those three, and as JSON the id of each job with
--          the place of its step.
-- Locks    none.
with effects as materialized (
    select x.*, coalesce((select j.kind from {schema}.job j where j.id = x.id), (select d.kind from {schema}.dead_letter d where d.id = x.id)) as kind
      from {schema}.command_effects(%(command)s::text, %(ids)s::bigint[], %(options)s::text::jsonb) x),
done as materialized (  -- successful child sagas, which may have left the history
    select jsonb_object_agg(h.id, h.kind) as kinds from {schema}.done_jobs(array(select distinct x.id from effects x where x.kind is null)) h)
select coalesce(e.kind, d.kinds ->> e.id::text, 'child saga'), e.step, e.effect, json_agg(distinct array[e.id, e.place])::text
  from effects e, done d
 group by 1, e.step, e.effect
 order by 1, min(e.place), e.effect


-- child_jobs: some child jobs of a workflow, with the number of all that have the same status.
--
-- Params   id. most: how many rows for each status.
-- Returns  id; the label of its gather; whether that was compensated, or only discarded; status, in which a running job
--          counts as queued and a deleted one as done; that number. Jobs that need attention come first.
-- Locks    none.
-- Index    step_pkey, past_step_pkey, history_id; job_pkey and dead_letter_pkey for each child job.
with gathers as (
    select s.name, s.number, s.jobs, false as undone, s.origin = {forgotten_origin} as past from {schema}.step s where s.job_id = %(id)s::bigint
     union all
    select s.name, s.number, s.jobs, s.undone_at is not null, true from {schema}.past_step s where s.job_id = %(id)s::bigint
     union all
    select e.name, e.number, e.jobs, e.undone_at is not null, e.undone_at is not null from {schema}.done_jobs(array[%(id)s::bigint]) h
     cross join lateral json_to_recordset(h.steps) as e (name text, number integer, jobs bigint[], undone_at timestamptz)),
members as materialized (
    select distinct on (m.id) m.id, g.name || case when g.number > 1 then '#' || g.number else '' end as label, g.undone, g.past is true as past,
           coalesce((select d.status::text from {schema}.dead_letter d where d.id = m.id),
                    (select 'queued' from {schema}.job j where j.id = m.id), 'done') as status
      from gathers g, unnest(g.jobs) as m (id) order by m.id, g.past is true)
select x.id, x.label, x.undone, x.past, x.status, x.status_count
  from (select m.*, count(*) over (partition by m.status) as status_count, row_number() over (partition by m.status order by m.past, m.id) as nth
          from members m) x
 where x.nth <= %(most)s::integer
 order by x.past, array_position(array['dead', 'cancelled', 'queued', 'done'], x.status), x.id
