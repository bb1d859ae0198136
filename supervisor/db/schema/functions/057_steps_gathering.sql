-- Jobs that a job has started and waits for (job.gather).
--
-- Rights           those of the caller, unless a function says otherwise.

-- any_left: whether any of these jobs is still queued or running. Internal. Jobs that were added last usually end last.
create or replace function {schema}.any_left(p_ids bigint[]) returns boolean
language plpgsql stable
set plan_cache_mode = force_generic_plan
set enable_seqscan = off
set enable_bitmapscan = off
set jit = off
as $fn$
begin
    for i in reverse cardinality(p_ids) .. 1 loop
        if exists (select from {schema}.job j where j.id = p_ids[i]) then
            return true;
        end if;
    end loop;
    return false;
end
$fn$;

-- cancel_gathered: cancel the jobs that a cancelled job has started and waits for. Internal; called by bury.
--
-- Rights   those of its owner: a worker may not give the commands of operators.
create or replace function {schema}.cancel_gathered(p_id bigint) returns void
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
declare
    v_ids bigint[];
begin
    with gone as (delete from {schema}.job_after l where l.child = p_id and l.failed = 'gather' returning l.parent)
    select array_agg(g.parent) into v_ids from gone g;
    if v_ids is not null then
        perform {schema}.cancel_job(v_ids);
    end if;
end
$fn$;
