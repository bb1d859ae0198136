-- gather_members: the ids of the members of a gather that has not ended, in their order.
--
-- Index    step_pkey.
select m.id
  from {schema}.step s cross join lateral unnest(s.jobs) with ordinality as m (id, nth)
 where s.job_id = %(id)s::bigint and s.name = %(name)s::text and s.number = %(number)s::integer
 order by m.nth


-- gathered_results: the rows of gathered_ends (workflows/sql/child_jobs.sql), each with the exact form of its result.
select e.*, (select r.exact::text from {schema}.result r where r.job_id = e.id),
       (select r.unset::text from {schema}.result r where r.job_id = e.id)
  from {schema}.gathered_ends(%(id)s::bigint, %(members)s::bigint[]) e


-- gathered_kinds: the kinds of jobs in any state. A job whose record is gone has no row.
select j.id, j.kind from {schema}.jobs_of(%(ids)s::bigint[]) j


-- kinds_with_priority: those of the kinds whose handlers have declared a priority other than 0.
select d.key from jsonb_each({schema}.declared_for(%(kinds)s::text[])) d where d.value -> 'priority' is not null


-- limit_lock_wait: let the rest of the transaction wait for a lock for at most ms milliseconds (55P03).
select set_config('lock_timeout', %(ms)s::text, true)
