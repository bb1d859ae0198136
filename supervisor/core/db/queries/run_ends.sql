-- finish_job: acknowledge one job in the transaction of its handler, or fail. See
-- functions/055_finish_in_transaction.sql.
select {schema}.finish_job(%(session)s, %(id)s, %(claims)s, %(took)s, %(keep)s)


-- finish_with_results: acknowledge jobs and store their results. See core/features/results/sql/results.sql.
--
-- Params   session. ids, claims, took, results, for_s: arrays of one length. keep.
-- Returns  the ids that were acknowledged. An id is missing if the job's lease was lost.
select * from {schema}.finish_with_results(%(session)s, %(ids)s::bigint[], %(claims)s::bigint[], %(took)s::float8[], %(keep)s,
                                           %(results)s::text[], %(for_s)s::float8[])


-- finish_job_if_written: do what finish_job does, unless the transaction has only read.
--
-- Returns  no row in that case.
select {schema}.finish_job(%(session)s, %(id)s, %(claims)s, %(took)s, %(keep)s)
 where {schema}.finishes_jobs(%(session)s, array[%(id)s::bigint], array[%(claims)s::bigint])


-- finish_with_results_if_written: do what finish_with_results does, unless the transaction has only read.
--
-- Returns  no row in that case.
-- Raises   QS004 if a job's lease was lost.
select (select {schema}.refuse_commit()
          from {schema}.finish_with_results(%(session)s, %(ids)s::bigint[], %(claims)s::bigint[], %(took)s::float8[], %(keep)s,
                                            %(results)s::text[], %(for_s)s::float8[])
        having count(*) <> cardinality(%(ids)s::bigint[]))
 where {schema}.finishes_jobs(%(session)s, %(ids)s::bigint[], %(claims)s::bigint[])


-- note_spent_if_written: store the costs of runs, unless that would be the transaction's first write.
select {schema}.note_spent(%(session)s, %(ids)s::bigint[], %(claims)s::bigint[], %(spent)s::bigint[])
 where {schema}.has_written()


-- mark_discarded: record that these runs returned values after their commits. See features/results/sql/results.sql.
select {schema}.mark_discarded(%(ids)s::bigint[], %(claims)s::bigint[])


-- bury_finished: make a job dead that its handler's transaction has finished too early. See
-- functions/055_finish_in_transaction.sql.
select {schema}.bury_finished(%(job)s::jsonb || case when %(payload)s::jsonb is null then '{}'
                              else jsonb_build_object('payload', %(payload)s::jsonb, 'headers', %(headers)s::jsonb) end, %(keep)s)


-- is_dead_after_commit: one row if bury_finished has made the job dead.
--
-- Index    dead_letter_pkey.
select true from {schema}.dead_letter d where d.id = %(id)s and d.reason = 'committed'
