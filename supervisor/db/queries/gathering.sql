-- resume_gather: lock a running job for a gather, and repair its links. See functions/057_steps_gathering.sql.
--
-- Returns  whether the gather has members; null: the run has lost its job.
select {schema}.resume_gather(%(session)s::bigint, %(id)s::bigint, %(claims)s::bigint, %(name)s::text, %(number)s::integer)


-- begin_gather: store the members of a gather. See functions/057_steps_gathering.sql.
--
-- Returns  no row, or a member that waits for the job itself.
select member, ordering_key
  from {schema}.begin_gather(%(id)s::bigint, %(name)s::text, %(number)s::integer, %(members)s::bigint[], %(found)s::bigint[])


-- gather_members: the ids of the members of a gather that has not ended, in their order.
--
-- Index    step_pkey.
select m.id
  from {schema}.step s cross join lateral unnest(s.jobs) with ordinality as m (id, nth)
 where s.job_id = %(id)s::bigint and s.name = %(name)s::text and s.number = %(number)s::integer
 order by m.nth


-- gathered_ends: how the first of these members have ended. See functions/057_steps_gathering.sql.
select id, kind, status, value, reason, last_error, owed from {schema}.gathered_ends(%(id)s::bigint, %(members)s::bigint[])


-- gathered_kinds: the kinds of jobs in any state. A job whose record is gone has no row.
select j.id, j.kind from {schema}.jobs_of(%(ids)s::bigint[]) j


-- limit_lock_wait: let the rest of the transaction wait for a lock for at most ms milliseconds (55P03).
select set_config('lock_timeout', %(ms)s::text, true)
