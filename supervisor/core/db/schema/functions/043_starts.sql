-- Recorded starts: for the kinds in session.recorded_kinds, job.had_slot tells exactly whether a job may have started.
--
-- It is set by a claim of a single job for a free slot, by take_over, or else by record_starts just before the start
-- (service/worker/running/start_recorder.py).

-- declare_recorded_kinds: promise to record each start of these kinds. Call it before the session holds a job.
create or replace function {schema}.declare_recorded_kinds(p_session bigint, p_kinds text[]) returns void
language sql as $fn$
    update {schema}.session set recorded_kinds = p_kinds where id = p_session
$fn$;

-- record_starts: note that prefetched jobs are about to start. The call is idempotent.
--
-- Params   p_ids, p_claims: parallel arrays of job ids, in ascending order, and tokens.
-- Returns  the ids that may start. A job is left out if it was cancelled or has lost its lease, or if the session is
--          closed.
-- Locks    the rows, in the order of ids, as settle does.
-- Index    job_pkey, session_pkey.
create or replace function {schema}.record_starts(p_session bigint, p_ids bigint[], p_claims bigint[]) returns setof bigint
language plpgsql {pinned_scans} as $fn$
begin
    for i in 1 .. cardinality(p_ids) loop
        update {schema}.job j
           set had_slot = true
         where j.id = p_ids[i] and j.claims = p_claims[i] and j.lease = p_session and j.cancel_at is null
           and exists (select from {schema}.session s where s.id = p_session and s.closed_at is null);
        if found then
            return next p_ids[i];
        end if;
    end loop;
end
$fn$;

-- finish_and_record_starts: acknowledge the job that has freed a slot, and do what record_starts does.
--
-- Params   those of finish_job, and then those of record_starts.
-- Raises   QS004 if the finished job's lease was lost. Nothing is recorded then.
create or replace function {schema}.finish_and_record_starts(
    p_session bigint, p_id bigint, p_token bigint, p_took float8, p_keep integer, p_ids bigint[], p_claims bigint[]
) returns setof bigint
language plpgsql as $fn$
begin
    perform {schema}.finish_job(p_session, p_id, p_token, p_took, p_keep);
    return query select {schema}.record_starts(p_session, p_ids, p_claims);
end
$fn$;

-- is_unstarted: whether a job is claimed, and has certainly not started. Lock its row to keep it so. Internal.
--
-- A suspect never counts: it is claimed to run alone, and its start is not recorded.
create or replace function {schema}.is_unstarted(p_job {schema}.job) returns boolean
language plpgsql stable as $fn$
begin
    return not p_job.had_slot and p_job.priority <= {suspects} / 2
           and exists (select from {schema}.session s where s.id = p_job.lease and p_job.kind = any (s.recorded_kinds));
end
$fn$;
