-- Passing claimed jobs from a regular worker to an extra worker of the same supervisor (supervisor/README.md).

-- take_over: move the leases of jobs that have not started to another session.
--
-- Moves    nothing: the jobs stay running, with the same tokens, so their permits and attempts stay as they are.
-- Params   p_session: the extra worker's session. If it is closed, the error QS001 is raised and nothing happens.
--          p_from: the session that has claimed the jobs. p_ids, p_claims: parallel arrays of job ids and tokens.
-- Returns  the jobs that were moved, as `work` returns them. A job is left out if it was released or has lost its
--          lease. It is also left out if it was cancelled, because that notification has named the old session.
--          The claim has met the start deadline, so a job does not expire while its process starts.
-- Locks    the rows, in the order of ids, as settle does.
-- Index    job_pkey.
create or replace function {schema}.take_over(p_session bigint, p_from bigint, p_ids bigint[], p_claims bigint[])
returns table (
    id bigint, claims bigint, kind text, queue text, priority smallint, payload text, headers text, attempts integer,
    max_attempts integer, crashes integer, suspect boolean, timeout_s float8, created_at timestamptz,
    run_at timestamptz, tid tid
) language plpgsql {pinned_joins} as $fn$
#variable_conflict use_column
declare
    r record;
begin
    perform from {schema}.session s where s.id = p_session and s.closed_at is null;
    if not found then
        raise exception 'session % is closed', p_session using errcode = 'QS001';
    end if;
    for r in select * from unnest(p_ids, p_claims) as a (id, claims) order by a.id loop
        return query
        update {schema}.job j
           set lease = p_session, had_slot = true
         where j.id = r.id and j.claims = r.claims and j.lease = p_from and j.cancel_at is null
        returning j.id, j.claims, j.kind, j.queue, {schema}.own_priority(j.priority), j.payload::text, j.headers::text,
                  j.attempts::integer, j.max_attempts::integer, j.crashes::integer, j.priority > {suspects} / 2,
                  case when j.finish_by < clock_timestamp() then 0
                       else extract(epoch from j.timeout)::float8 end,
                  j.created_at, j.run_at, j.ctid;
    end loop;
end
$fn$;
