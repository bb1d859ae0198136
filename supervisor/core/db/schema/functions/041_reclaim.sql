-- Recovery of jobs that kept running during a database outage.

-- reclaim: give a worker back the jobs that it is still running although it lost their leases.
--
-- An at-most-once task keeps running while its supervisor cannot reach the database. Other supervisors cannot tell that
-- from a lost machine, so they record a crash. When the worker reconnects, this function makes the job running again
-- with the same fencing token and removes the crash. The result is then stored as usual.
--
-- Moves    dead (crashes) or queued -> running. A job that the closed session still holds moves to the new session.
-- Params   p_session: the worker's new session. If it is closed, the error QS001 is raised and nothing happens. p_ids,
--          p_claims: the jobs and their tokens.
-- Returns  the ids that p_session holds now. An id is missing if the job has been claimed again, cancelled or deleted,
--          or if another job has taken its unique_key.
-- Locks    the rows of these jobs, in the order of ids.
-- Rights   those of its owner: a worker may not add rows to job.
create or replace function {schema}.reclaim(p_session bigint, p_ids bigint[], p_claims bigint[]) returns setof bigint
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
declare
    r           record;
    v_when_dead  bigint;
    v_on_failure bigint;
begin
    if not exists (select from {schema}.session s where s.id = p_session and s.closed_at is null) then
        raise exception 'session % is closed', p_session using errcode = 'QS001';
    end if;
    for r in select x.id, x.claims from unnest(p_ids, p_claims) as x (id, claims) order by x.id loop
        update {schema}.job j set lease = p_session where j.id = r.id and j.claims = r.claims and j.lease is not null;
        if found then
            return next r.id;
            continue;
        end if;
        -- The last event distinguishes a job that the sweep requeued from one that is waiting for a normal retry.
        update {schema}.job j
           set lease = p_session, had_slot = true, run_at = clock_timestamp(), started_at = clock_timestamp(),
               attempts = j.attempts + 1, crashes = j.crashes - (j.errors -> -1 ->> 'event' = 'crashed')::integer,
               priority = {schema}.own_priority(j.priority), suspect = false
         where j.id = r.id and j.claims = r.claims and j.errors -> -1 ->> 'event' in ('crashed', 'suspect');
        if not found then
            select {schema}.pending_follow_up(d.headers), substring(d.headers -> {on_failure_header} ->> 'id' from '^[0-9]{1,18}$')::bigint
              into v_when_dead, v_on_failure from {schema}.dead_letter d
             where d.id = r.id and d.claims = r.claims and d.reason = 'crashes' for update;
            continue when not found;
            insert into {schema}.job (lease, had_slot, run_at, started_at, attempts, gated, errors, {retried_columns})
            select p_session, true, clock_timestamp(), coalesce(d.started_at, clock_timestamp()), d.attempts + 1,
                   (select true from {schema}.gated g where g.job_id = r.id), d.errors, {d.retried_columns}
              from {schema}.dead_letter d where d.id = r.id
                on conflict do nothing;
            continue when not found;
            delete from {schema}.dead_letter d where d.id = r.id;
            -- Cancel the failure handlers, which would report a failure that did not happen.
            perform {schema}.cancel_job(array[v_when_dead, v_on_failure], null);
        end if;
        update {schema}.job j
           set headers = j.headers - {when_dead_header} - {on_failure_header}, errors = j.errors - -1, last_error = j.errors -> -2 ->> 'error'
         where j.id = r.id;
        update {schema}.gated g set gate = null where g.job_id = r.id;
        delete from {schema}.failed_job f where f.job_id = r.id;
        return next r.id;
    end loop;
end
$fn$;
