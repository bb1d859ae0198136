-- The check that a run still holds its job. Every function that writes for a workflow's run begins with it.

-- lock_runs: lock the rows of running jobs, and flag them as having steps. Internal.
--
-- Params   parallel arrays of runs, which may repeat. p_progress: a step has succeeded, so the counts of attempts and
--          crashes are reset and this run becomes the first attempt.
-- Returns  the array positions of the runs that the session still holds; null if there are none or the session is
--          closed.
-- Locks    the rows, in the order of ids.
create or replace function {schema}.lock_runs(p_session bigint, p_ids bigint[], p_claims bigint[], p_progress boolean[])
returns integer[]
language plpgsql {pinned_joins} as $fn$
declare
    v_held integer[];
begin
    {durable.lock_runs(p_session, p_ids, p_claims, p_progress[r.place], v_held)}
    return v_held;
end
$fn$;
