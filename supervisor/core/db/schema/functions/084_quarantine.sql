-- The operators' function for quarantined kinds. Supervisors write the table themselves (db/queries/isolation.sql).

-- end_quarantine: let the jobs of a quarantined kind run in the regular workers again, in all supervisors.
--
-- Returns  whether the kind was in quarantine.
-- When     on commit. Running jobs finish where they are.
create or replace function {schema}.end_quarantine(kind text) returns boolean
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
begin
    -- The row stays, because supervisors notice only changed rows, and because it sets the next period.
    update {schema}.quarantine q set expires_at = least(q.expires_at, clock_timestamp()), has_run = true
     where q.kind = end_quarantine.kind and (q.expires_at > clock_timestamp() or not q.has_run);
    if not found then
        return false;
    end if;
    perform pg_notify({channel}, '{"quarantine": true}');
    return true;
end
$fn$;
