-- job_cause: why one job exists.
--
-- Index    cause_pkey.
select c.job_id, c.type, c.parent, c.name, c.number, c.tick
  from {schema}.cause c
 where c.job_id = %(id)s::bigint and not c.is_gone


-- caused_jobs: up to `most` causes that name one of these jobs.
--
-- Returns  the columns of job_cause. Child jobs come last, so that a large gather does not hide the other jobs. Of the
--          jobs of one parent, the latest come first.
-- Index    cause_parent.
select c.job_id, c.type, c.parent, c.name, c.number, c.tick
  from unnest(array[false, true]) as t (is_gather)
 cross join lateral (select p.id from unnest(%(ids)s::bigint[]) as p (id) where t.is_gather is not null offset 0) p
 cross join lateral (select x.* from {schema}.cause x where x.parent = p.id and (x.type = 'gather') = t.is_gather
                      order by x.job_id + 0 desc limit %(most)s::integer) c
 limit %(most)s::integer
