-- gates: count the jobs at each gate and those that wait in steps, and read for how long.
--
-- Params   limit: the most jobs read per gate, and the most steps read per kind.
-- Returns  a row per gate (parents, order, concurrency, rate): its name, the count, and seconds since the first of
--          these jobs was due (0: none is due, null: none waits). A row per kind of step (WAIT_STEP_KINDS in
--          core/model/steps.py): its name, how many jobs wait in such steps, and seconds since the first of them began
--          (null: none waits). A step whose time has come no longer waits. Then a row `notes`: 0, and the
--          seconds for which the oldest note has been overdue (null: none is). Last in each row: whether the
--          limit was reached. A job that waits in a step does not count at the gate of its concurrency key or rate key.
-- Locks    none.
-- Index    gated_order_waiting, gated_concurrency_waiting, gated_rate_waiting, step_waiting from their starts;
--          job_after_child one entry per child, and gated_pkey; gate_note_pkey from its start. While an old snapshot
--          keeps dead entries, this may have to read many of them, so the caller limits the time.
with recursive child as (
    (select l.child from {schema}.job_after l order by l.child limit 1)
    union all
    select (select l.child from {schema}.job_after l where l.child > c.child order by l.child limit 1)
      from child c where c.child is not null)
select 'parents' as gate, count(*), greatest(0, extract(epoch from clock_timestamp() - min(x.due_at)))::float8, count(*) = %(limit)s
  from (select w.due_at from (select c.child from child c where c.child is not null limit %(limit)s) c
         cross join lateral (
               select g.due_at from {schema}.gated g where g.job_id = c.child and g.gate = {parents_gate} offset 0) w) x
union all
select 'order', count(*), greatest(0, extract(epoch from clock_timestamp() - min(x.due_at)))::float8, count(*) = %(limit)s
  from (select g.due_at from {schema}.gated g where g.gate = {order_gate} order by g.ordering_key, g.job_id limit %(limit)s) x
union all
select 'concurrency', count(*) filter (where not {in_step}),
       greatest(0, extract(epoch from clock_timestamp() - min(g.due_at)))::float8, count(*) = %(limit)s
  from (select x.job_id, x.due_at from {schema}.gated x where x.gate = {concurrency_gate}
         order by x.concurrency_key, x.due_at, x.job_id limit %(limit)s) g
union all
select 'rate', count(*) filter (where not {in_step}),
       greatest(0, extract(epoch from clock_timestamp() - min(g.due_at)))::float8, count(*) = %(limit)s
  from (select x.job_id, x.due_at from {schema}.gated x where x.gate = {rate_gate}
         order by x.rate_key, x.due_at, x.job_id limit %(limit)s) g
union all
select k.kind, w.count, w.oldest_s, w.more
  from unnest(array['sleep', 'signal', 'jobs', 'message']) as k (kind)
 cross join lateral (
       select count(distinct x.job_id) filter (where x.waits), count(*) = %(limit)s as more,
              extract(epoch from clock_timestamp() - min(x.began_at) filter (where x.waits))::float8 as oldest_s
         from (select s.job_id, s.began_at, s.until is null or s.until > now() as waits from {schema}.step s
                where s.kind = k.kind and s.state = 'waiting' order by s.began_at limit %(limit)s) x) w
union all
select 'notes', 0, extract(epoch from clock_timestamp() - min(x.at))::float8, false
  from (select n.at from {schema}.gate_note n where n.at <= now() order by n.at, n.id limit 1) x


-- job_gate: read what one job with keys or parents waits for, and what it holds.
--
-- Params   id. most: the limit of each count. some: the most parents, children and holders that are listed. lenders: jobs
--          that lend it their key (lenders_to), and so are no reason to wait.
-- Returns  one row; no row if the job has no gates and no other job waits for it. gate: parents, order, concurrency or
--          rate; null: it waits at no gate. holds: whether it is dead and keeps its ordering_key. Then its keys with
--          their limits (the period in seconds). ahead: how many jobs go before it at this gate. behind: how many jobs
--          wait behind it for the ordering_key. taken: how many permits of the concurrency_key are in use. holders: the
--          jobs that have what it waits for. parents: [id, status, failed] of the jobs that it waits for. parents_all:
--          how many these are. children: the ids of jobs that wait for it.
-- Locks    none.
-- Index    gated_pkey, gated_*_held, gated_*_waiting, job_after_pkey, job_after_child; job_pkey and dead_letter_pkey
--          once per parent named.
with own_gate as materialized (
    select g.* from {schema}.gated g where g.job_id = %(id)s::bigint),
lenders as materialized (
    select unnest(%(lenders)s::bigint[])),
children as materialized (
    select l.child from {schema}.job_after l where l.parent = %(id)s::bigint order by l.child limit %(some)s)
select case when g.gate = {parents_gate} and exists (select from lenders) and not exists (
                     select from {schema}.job_after l
                      where l.child = g.job_id and l.failed <> 'gather' and l.parent not in (table lenders)) then null
            when not (g.gate in ({concurrency_gate}, {rate_gate}) and {in_step}) then ({gate_names})[g.gate] end as gate,
       coalesce(g.gate = {dead_gate} and g.ordering_hold and g.ordering_key is not null, false) as holds,
       g.ordering_key, g.concurrency_key, g.concurrency_limit, g.rate_key, g.rate_limit,
       extract(epoch from g.rate_period)::float8 as rate_period_s,
       case when g.gate in ({concurrency_gate}, {rate_gate}) then (
           select count(*) filter (where x.due_at <= greatest(g.due_at, now())) from (
               select w.due_at from {schema}.gated w
                where w.gate = g.gate and w.gate in ({concurrency_gate}, {rate_gate}) and w.priority + 0 is not null
                  and case when w.gate = {concurrency_gate} then w.concurrency_key else w.rate_key end
                      = case when g.gate = {concurrency_gate} then g.concurrency_key else g.rate_key end
                  and (w.priority, w.due_at, w.job_id) < (g.priority, g.due_at, g.job_id)
                order by w.priority, w.due_at, w.job_id limit %(most)s) x)
           when g.gate = {order_gate} then (select count(*) from (
               select from {schema}.gated w where w.gate = {order_gate} and w.ordering_key = g.ordering_key and w.job_id < g.job_id
                order by w.job_id limit %(most)s) x)
       end as ahead,
       case when g.gate is null or g.gate in ({concurrency_gate}, {rate_gate}) or (g.gate = {dead_gate} and g.ordering_hold)
            then (select count(*) from (
                select from {schema}.gated w where w.gate = {order_gate} and w.ordering_key = g.ordering_key
                 limit %(most)s) x) end as behind,
       case when g.gate = {concurrency_gate} then (select count(*) from (
           select from {schema}.gated h where h.concurrency_key = g.concurrency_key and (h.gate is null or h.gate = {rate_gate})
            limit %(most)s) x) end as taken,
       case g.gate
           when {order_gate} then array(
               select h.job_id from {schema}.gated h
                where h.ordering_key = g.ordering_key
                  and (h.gate is null or h.gate in ({concurrency_gate}, {rate_gate}) or (h.gate = {dead_gate} and h.ordering_hold))
                union all
               select h.job_id from {schema}.key_hold h
                where h.key = g.ordering_key and h.ordering and h.ended <> h.job_id and h.job_id not in (table lenders)
                limit %(some)s)
           when {concurrency_gate} then array(
               select h.job_id from {schema}.gated h
                where h.concurrency_key = g.concurrency_key and (h.gate is null or h.gate = {rate_gate}) limit %(some)s)
           else '{}'::bigint[]
       end as holders,
       case when g.gate = {parents_gate} then (
           select json_agg(json_build_array(p.parent, p.status, p.failed) order by p.parent) from (
               select l.parent, l.failed,
                      coalesce((select case when j.lease is null then 'queued' else 'running' end
                                  from {schema}.job j where j.id = l.parent),
                               (select d.status from {schema}.dead_letter d where d.id = l.parent), 'done') as status
                 from {schema}.job_after l where l.child = g.job_id and l.failed <> 'gather' and l.parent not in (table lenders)
                order by l.parent limit %(some)s) p) end as parents,
       case when g.gate = {parents_gate} then (select count(*) from (
           select from {schema}.job_after l where l.child = g.job_id and l.failed <> 'gather' and l.parent not in (table lenders)
            limit %(most)s) x) end as parents_all,
       array(select c.child from children c) as children
  from (select) single_row
  left join own_gate g on true
 where g.job_id is not null or exists (select from children)
