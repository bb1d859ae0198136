-- Worker concurrency at run time. A slot is a worker's capacity for one running job.

-- set_slots: change how many jobs each worker runs at once, without a restart.
--
--     select * from supervisor.set_slots(20);                         -- all running supervisors
--     select * from supervisor.set_slots(5, service => 'reports');    -- those with this name
--
-- Params   slots: 1 to 1000, or null to go back to the configured value. service: a `SUPERVISOR_NAME`, or null for all
--          supervisors.
-- Returns  the names of the affected supervisors.
-- When     on commit, until the supervisor stops. Lowering the value does not interrupt running jobs.
-- Sends    one notification. The next heartbeat is the fallback.
-- Rights   those of its owner, as retry_job.
create or replace function {schema}.set_slots(slots integer, service text default null) returns setof text
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
#variable_conflict use_column
begin
    if set_slots.slots not between 1 and 1000 then
        raise exception 'slots is %, must be 1 to 1000', set_slots.slots using errcode = '22023',
            hint = 'to stop all claims, use supervisor drain';
    end if;
    return query
        update {schema}.parent p set slots = set_slots.slots
         where p.expires_at > clock_timestamp() and (set_slots.service is null or p.name = set_slots.service)
        returning p.name;
    perform pg_notify({channel}, '{"slots": true}');
end
$fn$;
