-- Skipping due runs, for `supervisor schedules skip`.
--
-- What must hold   A row changes only if it is still as the caller has read it. So a command that is sent twice, or that
--                  races with a supervisor, cannot move a schedule back to a tick that has fired.
-- Rights           those of their owner, as for the other commands of operators.
-- Elsewhere        what is due (core/features/cron/skipping.py).

-- skip_ticks: move schedules past their ticks up to a time, without enqueueing jobs. Internal.
--
-- Params   p_skips: a JSON array of objects with name; revision and at, the revision and next_at that were read; ticks,
--          how many are skipped; following, the first tick after p_until. If following is null, a supervisor computes it.
-- Returns  the names of the schedules that were moved.
-- Locks    the schedules' rows, in the order of the array.
create or replace function {schema}.skip_ticks(p_skips jsonb, p_until timestamptz) returns table (name text)
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
declare
    v_skip record;
begin
    for v_skip in select d.* from jsonb_to_recordset(p_skips) as d (
                      name text, revision bigint, at timestamptz, ticks bigint, following timestamptz)
    loop
        update {schema}.schedule s
           set next_at = v_skip.following, plan_from = case when v_skip.following is null then p_until end,
               skipped = s.skipped + coalesce(v_skip.ticks, 0), revision = s.revision + 1, updated_at = clock_timestamp()
         where s.name = v_skip.name and s.revision = v_skip.revision and s.next_at is not distinct from v_skip.at;
        if found then
            name := v_skip.name;
            return next;
        end if;
    end loop;
end
$fn$;

-- skip_beat_runs: replace the times of the last runs that Celery's stored scheduler has recorded. Internal.
--
-- Params   p_skips: a JSON array of objects with name, the key in celery_state; old and new, the texts of its values.
-- Returns  the names whose values were replaced. No other keys than those of the scheduler can be changed.
create or replace function {schema}.skip_beat_runs(p_skips jsonb) returns table (name text)
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
begin
    return query
    select d.name from jsonb_to_recordset(p_skips) as d (name text, old text, new text)
     where case when starts_with(d.name, 'beat:') and d.old is not null then {schema}.celery_swap(d.name, d.old, d.new::json) end;
end
$fn$;
