-- held_compensations: count the dead workflows whose compensation waits for a decision (sql/held.sql).
--
-- Params   limit: the most workflows that are read.
-- Returns  a row per kind, the largest first: kind, count, the lowest id.
-- Locks    none.
-- Index    dead_letter_held, and job_pkey for each row.
select h.kind, count(*), min(h.id)
  from (select d.id, d.kind from {schema}.dead_letter d
         where d.headers -> {follow_up_header} ? 'held' and {is_held}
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
-- Returns  a row per kind, step and effect (control/consequences.py): those three, and the ids of the jobs as JSON.
-- Locks    none.
select k.kind, e.step, e.effect, json_agg(distinct e.id)::text
  from {schema}.command_effects(%(command)s::text, %(ids)s::bigint[], %(options)s::text::jsonb) e
 cross join lateral (select j.kind from {schema}.job j where j.id = e.id
                      union all select d.kind from {schema}.dead_letter d where d.id = e.id offset 0) k
 group by k.kind, e.step, e.effect
 order by k.kind, min(e.place), e.effect
