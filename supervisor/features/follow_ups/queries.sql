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


-- repeated_effects: what a retry of these jobs would do a second time, or would reverse if they are compensation jobs.
--
-- Params   ids. step, from_start, new_keys: as in repeated_steps.
-- Returns  a row per kind, step and effect (control/consequences.py): those three, the number of jobs, the lowest id.
--          Steps that only failed or were interrupted are left out.
-- Locks    none.
-- Index    dead_letter_pkey, follow_up_pkey, and those of repeated_steps.
with chosen as materialized (
    select d.id, d.kind, d.headers from unnest(%(ids)s::bigint[]) as i (id)
     cross join lateral (select x.* from {schema}.dead_letter x where x.id = i.id offset 0) d
     where exists (select from {schema}.step s where s.job_id = d.id offset 0)
        or exists (select from {schema}.past_step s where s.job_id = d.id offset 0))
select e.kind, e.step, e.effect, count(distinct e.id), min(e.id)
  from (select d.id, d.kind, r.name, r.place,
               case when r.kind = 'jobs' then 'new_children' when r.pending then 'compensated_and_repeated'
                    when r.new_key then 'new_key' when r.kind = 'transaction' then 'writes_again' else 'same_key' end
          from chosen d
         cross join lateral {schema}.repeated_steps(d.id, %(step)s::text, %(from_start)s::boolean, %(new_keys)s::boolean) r
         where r.finished or r.new_key
         union all
        select d.id, d.kind, null, null, 'handler_pending' from chosen d
         where {schema}.pending_follow_up(d.headers) is not null and not d.headers -> {follow_up_header} ? 'held'
           and not exists (select from {schema}.follow_up f where f.kind = d.kind and f.job ? 'compensates')
         union all
        select d.id, d.kind, case when f.names is not null then s.name end, -s.place,
               case when f.names is null or s.name is null then 'handler' when s.state = 'done' then 'compensated'
                    else 'maybe_compensated' end
          from unnest(%(ids)s::bigint[]) as i (id)
         cross join lateral (
               select x.id, x.kind, substring(x.headers ->> {follows_header} from '^[0-9]{1,18}$')::bigint as ended
                 from {schema}.dead_letter x where x.id = i.id and x.headers ? {follows_header} offset 0) d
         cross join lateral (select x.job -> 'compensates' as names from {schema}.follow_up x
                              where x.job -> 'job' ->> 'kind' = d.kind limit 1) f
          left join lateral (select x.name, x.place, x.state from {schema}.step x
                              where x.job_id = d.ended and x.kind in ('step', 'transaction')
                                and coalesce(f.names ? x.name, true) offset 0) s on true
         where s.name is not null or f.names is not null
       ) e (id, kind, step, place, effect)
 group by e.kind, e.step, e.effect
 order by e.kind, min(e.place), e.effect


-- reversed_effects: what would be compensated for these jobs, for the child jobs that are cancelled or compensated with
-- them, and for the workflows that fail without them.
--
-- Params   ids. statuses: those of queued, running, done and held that count. held: dead, with a held compensation.
-- Returns  as repeated_effects, the latest step first.
-- Locks    none.
-- Index    job_pkey, dead_letter_pkey, job_after_pkey, job_after_child, follow_up_pkey, step_pkey.
with recursive ended (id, kind, counts) as (
    select x.id, x.kind, true from unnest(%(ids)s::bigint[]) as i (id)
     cross join lateral (
           select j.id, j.kind from {schema}.job j
            where j.id = i.id
              and case when j.lease is null then 'queued' else 'running' end = any (%(statuses)s::text[])
            union all
           select d.id, d.kind from {schema}.dead_letter d
            where d.id = i.id and 'held' = any (%(statuses)s::text[]) and {is_held} offset 0) x
     union
    select c.id, c.kind, c.counts from ended e
     cross join lateral (select l.parent from {schema}.job_after l where l.child = e.id and l.failed = 'gather' offset 0) l
     cross join lateral (
           select j.id, j.kind, j.headers, true as counts from {schema}.job j where j.id = l.parent
            union all
           select d.id, d.kind, d.headers, {is_held} from {schema}.dead_letter d
            where d.id = l.parent and 'held' = any (%(statuses)s::text[]) offset 0) c
     where c.headers ->> {parent_header} = e.id::text),
lost (id, kind) as (
    select e.id, e.kind from ended e
     union
    select i.id, null from unnest(%(ids)s::bigint[]) as i (id)  -- a gather that is still open needs its finished jobs
     cross join lateral (select l.child from {schema}.job_after l
                          where l.parent = i.id and l.failed = 'gather' offset 0) l
     where 'done' = any (%(statuses)s::text[])
       and not exists (select from {schema}.job j where j.id = i.id offset 0)
       and not exists (select from {schema}.dead_letter d where d.id = i.id offset 0)
       and exists (select from {schema}.step s where s.job_id = l.child and s.kind = 'jobs'
                      and s.state not in ('done', 'failed') and i.id = any (s.jobs) offset 0)
     union
    select w.id, w.kind from lost e
     cross join lateral (select l.child from {schema}.job_after l
                          where l.parent = e.id and l.failed = 'gather' and l.withdrawn is null offset 0) l
     cross join lateral (select j.id, j.kind from {schema}.job j where j.id = l.child offset 0) w)
select e.kind, s.name, s.effect, count(distinct e.id), min(e.id)
  from (select x.id, x.kind, false from ended x where x.counts
         union all
        (select x.id, x.kind, true from lost x except select x.id, x.kind, true from ended x)) e (id, kind, is_parent)
 cross join lateral (select x.job -> 'compensates' as names from {schema}.follow_up x
                      where x.kind = e.kind and x.job ? 'job' offset 0) f
 cross join lateral (
       select case when f.names is not null then x.name end as name, x.place,
              case when e.is_parent and f.names is null then 'parent_handler'
                   when e.is_parent then 'parent_compensated'
                   when f.names is null then 'handler' when x.state = 'done' then 'compensated'
                   else 'maybe_compensated' end as effect
         from {schema}.step x
        where x.job_id = e.id and x.kind in ('step', 'transaction') and coalesce(f.names ? x.name, true) offset 0) s
 group by e.kind, s.name, s.effect
 order by e.kind, max(s.place) desc, s.effect
