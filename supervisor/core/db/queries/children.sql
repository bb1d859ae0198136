-- child_groups: count the child jobs of some workflows, and group those that are not done by what they wait for.
--
-- A gather that was repeated counts once, with its latest child jobs.
-- Params   ids. most: how many jobs of each group are named.
-- Returns  a row for each workflow that has gathered jobs: its id, how many child jobs it has, and its groups as JSON
--          text, with the fields of ChildGroup (children.py).
-- Cost     A job that is done is not read, so it also counts once it has left the history or was deleted.
-- Plans    Each `offset 0` keeps a lookup by key from becoming a join.
-- Locks    none.
-- Index    step_pkey, past_step_pkey, history_id; for each job that is not done, the primary keys of job, dead_letter,
--          need_job, gated and step.
with gathers as materialized (
    select distinct on (g.workflow, g.name, g.number) g.workflow, g.jobs[:] as jobs
      from (select w.id, x.* from unnest(%(ids)s::bigint[]) as w (id)
             cross join lateral (
                   select s.name, s.number, s.jobs, 'infinity'::timestamptz from {schema}.step s
                    where s.job_id = w.id and s.origin is distinct from {forgotten_origin}
                    union all
                   select s.name, s.number, s.jobs, s.left_at from {schema}.past_step s where s.job_id = w.id
                   offset 0) x
             union all
            select h.id, e.name, e.number, e.jobs, 'infinity' from {lookup.done_jobs(%(ids)s::bigint[])} h
             cross join lateral json_to_recordset(h.steps) as e (name text, number integer, jobs bigint[], follow_up bigint)
             where e.follow_up is null) g (workflow, name, number, jobs, left_at)
     where g.jobs is not null
     order by g.workflow, g.name, g.number, g.left_at desc),
-- The jobs that a gather has joined through their unique keys existed before its own, so they have lower ids.
members as materialized (
    select g.workflow, array_agg(m.id) as ids, array_agg(distinct m.id) filter (where m.id >= first_own.id) as own_ids
      from gathers g
      left join lateral (
           select x.id from (select unnest(g.jobs) order by 1 offset 0) x (id)
            where x.id > g.workflow
              and not exists (select from {schema}.job_after l where l.parent = x.id and l.child + 0 = g.workflow and l.joined offset 0)
              and not exists (select from {schema}.cause c where c.job_id = x.id and c.parent is distinct from g.workflow offset 0)
            limit 1) first_own on true
     cross join lateral unnest(g.jobs) as m (id)
     group by g.workflow)
select w.workflow, coalesce(cardinality(w.own_ids), 0), (
    select json_agg(grouped)::text from (
        select c.state, c.reason, c.family, c.is_own, count(*) as jobs, min(c.since) as since,
               case when min(c.name) = max(c.name) then min(c.name) else min(c.family) || '…' end as name,
               (array_agg(c.id order by c.id))[:%(most)s::integer] as ids,
               (array_agg(c.name order by c.id))[:%(most)s::integer] as names,
               coalesce(array_agg(c.id) filter (where c.is_own and c.has_children), '{}') as workflows
          from (select n.id, job.*, n.id > w.workflow and (job.parent = w.workflow::text or n.id = any (w.own_ids)) is true as is_own,
                       case when job.reason = 'signal' then substring(job.name from '^[^:0-9]*:?') else job.name end as family
                  from {lookup.not_done(w.ids)} n
                 cross join lateral (
                       select case d.reason when 'rejected' then 'rejected' else d.status::text end, null::text, null::text, null::timestamptz,
                              d.headers ->> {parent_header},
                              exists (select from {schema}.step s where s.job_id = d.id and s.kind = 'jobs' offset 0)
                              or exists (select from {schema}.past_step s where s.job_id = d.id and s.kind = 'jobs' offset 0)
                         from {schema}.dead_letter d where d.id = n.id
                        union all
                       select case when x.lease is not null then 'running' when {is_waiting} then 'waiting' else 'queued' end,
                              wait.reason, wait.name, wait.since, x.headers ->> {parent_header},
                              x.gated is true and exists (select from {schema}.step s where s.job_id = x.id and s.kind = 'jobs' offset 0)
                         from {schema}.job x
                         -- The first row is the reason. The later branches are then not run.
                         left join lateral (
                              select 'running', null::text, null::timestamptz where x.lease is not null
                               union all
                              select case when b.need ^@ {paused_prefix} then 'resume' else 'need' end,
                                     case when b.need ^@ {paused_prefix} then x.kind else b.need end,
                                     (select coalesce(o.closed_at, o.since) from {schema}.need o where o.name = b.need)
                                from {schema}.need_job b where x.run_at = {parked_at} and b.job_id = x.id and coalesce(b.waits, false)
                               union all
                              (select case s.state when 'begun' then 'retry' else s.kind end,
                                      case s.kind when 'signal' then s.signal when 'message' then s.name end, null
                                 from {schema}.step s
                                where x.gated and s.job_id = x.id and (s.state || '' = 'waiting' or s.state || '' = 'begun' and s.until > now())
                                order by s.kind = 'sleep', s.kind = 'jobs', s.place limit 1)
                               union all
                              select ({gate_names})[g.gate], null, null from {schema}.gated g
                               where x.gated and g.job_id = x.id and g.gate is not null and (g.gate = {parents_gate} or g.due_at <= statement_timestamp())
                               union all
                              select 'handler', x.kind, null where x.unknown_since is not null
                               union all
                              select case when x.attempts > 0 or x.crashes > 0 then 'retry' else 'later' end, null, null where x.run_at > statement_timestamp()
                               union all
                              select 'resume', x.kind, null from {schema}.paused_kind p where p.kind = x.kind
                               union all
                              select 'queue', x.queue, null from {schema}.queue q where q.name = x.queue and q.paused_at is not null
                               union all
                              select 'worker', x.queue, null
                               limit 1) wait (reason, name, since) on true
                        where x.id = n.id
                       offset 0) job (state, reason, name, since, parent, has_children)) c
         group by c.state, c.reason, c.family, c.is_own) grouped)
  from members w
