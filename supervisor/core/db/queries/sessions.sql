-- open_session: open the session of a worker. See functions/040_session.sql.
select {schema}.open_session(%(session)s, %(parent)s, %(name)s, %(lease_s)s)


-- close_session: close the session of a worker that needs it no longer. See functions/040_session.sql.
select {schema}.close_session(%(session)s)


-- record_starts: note that prefetched jobs are about to start. See functions/043_starts.sql.
select {schema}.record_starts(%(session)s, %(ids)s::bigint[], %(claims)s::bigint[])


-- suspect_at_risk: whether a suspect has lost its lease in its last run, and its next crash would make it dead.
--
-- Index    job_lane, for at most 1,000 suspects of each queue.
select exists (
    select from (select distinct l.queue from {schema}.lane l) q
     cross join lateral (select j.crashes, j.max_crashes, j.last_error from {schema}.job j
                          where j.queue = q.queue and j.priority > {suspects} / 2
                          order by j.priority, j.run_at, j.id + 0 limit 1000) s
     where s.crashes + 1 >= s.max_crashes and starts_with(s.last_error, 'lease passed:'))


-- overtaken: find runs whose results were certainly not stored, after the answer to the storing statement was lost.
--
-- Params   ids, claims: the jobs and tokens of the runs. gone: whether the stored result would have removed the job
--          from the table.
-- Returns  id and claims of two sorts of runs: the job should have been removed, but still exists; or the job was
--          charged a crash for this very run, or made a suspect, because its lease had passed.
-- Index    job_pkey, dead_letter_pkey, history_id.
with held as (
    select h.id, h.claims, h.gone,
           array[jsonb_build_array(jsonb_build_object('event', 'crashed', 'claims', h.claims)),
                 jsonb_build_array(jsonb_build_object('event', 'suspect', 'claims', h.claims))] as charges
      from unnest(%(ids)s::bigint[], %(claims)s::bigint[], %(gone)s::boolean[]) as h (id, claims, gone)),
done as materialized (select h.id, h.errors from {schema}.done_jobs(%(ids)s::bigint[]) h where h.errors is not null)
select held.id, held.claims
  from held
 where exists (select from {schema}.job j where j.id = held.id and (held.gone or j.errors @> any (held.charges)) offset 0)
    or exists (select from {schema}.dead_letter d where d.id = held.id and d.errors @> any (held.charges) offset 0)
    or exists (select from done h where h.id = held.id and h.errors @> any (held.charges))
