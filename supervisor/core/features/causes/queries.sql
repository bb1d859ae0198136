-- job_causes: why these jobs exist.
--
-- Index    cause_pkey.
select c.job_id, c.type, c.parent, c.name, c.number, c.tick
  from unnest(%(ids)s::bigint[]) as i (id)
 cross join lateral (select x.* from {schema}.cause x where x.job_id = i.id offset 0) c
 where not c.is_gone


-- caused_jobs: the causes that name one of these jobs.
--
-- Params   children: the most child jobs. most: the most other jobs, so that a large gather does not hide them.
-- Returns  the columns of job_causes. Of the jobs of one parent, the latest come first.
-- Index    cause_parent.
select c.job_id, c.type, c.parent, c.name, c.number, c.tick
  from (values (false, %(most)s::integer), (true, %(children)s::integer)) as t (is_gather, most)
 cross join lateral (
       select x.* from unnest(%(ids)s::bigint[]) as p (id)
        cross join lateral (select y.* from {schema}.cause y where y.parent = p.id and (y.type = 'gather') = t.is_gather
                             order by y.job_id + 0 desc limit t.most) x
        limit t.most) c
