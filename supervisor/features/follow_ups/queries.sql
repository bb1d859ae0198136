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


-- repeated_effects: what a retry of these jobs would do a second time.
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
       ) e (id, kind, step, place, effect)
 group by e.kind, e.step, e.effect
 order by e.kind, min(e.place), e.effect


-- reversed_effects: what would be compensated for these jobs, and for the child jobs that are cancelled with them.
--
-- Params   ids. statuses: those of queued, running and held that count. held: dead, with a held compensation.
-- Returns  as repeated_effects, the latest step first.
-- Locks    none.
-- Index    job_pkey, dead_letter_pkey, job_after_child, follow_up_pkey, step_pkey.
with recursive ended (id, kind) as (
    select x.id, x.kind from unnest(%(ids)s::bigint[]) as i (id)
     cross join lateral (
           select j.id, j.kind from {schema}.job j
            where j.id = i.id and j.gated
              and case when j.lease is null then 'queued' else 'running' end = any (%(statuses)s::text[])
            union all
           select d.id, d.kind from {schema}.dead_letter d
            where d.id = i.id and 'held' = any (%(statuses)s::text[]) and {is_held} offset 0) x
     union
    select c.id, c.kind from ended e
     cross join lateral (select l.parent from {schema}.job_after l where l.child = e.id and l.failed = 'gather' offset 0) l
     cross join lateral (select j.id, j.kind from {schema}.job j
                          where j.id = l.parent and j.headers ->> {parent_header} = e.id::text offset 0) c)
select e.kind, s.name, s.effect, count(distinct e.id), min(e.id)
  from ended e
 cross join lateral (select x.job -> 'compensates' as names from {schema}.follow_up x
                      where x.kind = e.kind and x.job ? 'job' offset 0) f
 cross join lateral (
       select case when f.names is not null then x.name end as name, x.place,
              case when f.names is null then 'handler' when x.state = 'done' then 'compensated'
                   else 'maybe_compensated' end as effect
         from {schema}.step x
        where x.job_id = e.id and x.kind in ('step', 'transaction') and coalesce(f.names ? x.name, true) offset 0) s
 group by e.kind, s.name, s.effect
 order by e.kind, max(s.place) desc, s.effect
