-- Resetting a pooled connection after a handler's transaction has committed (core/db/connections/session_state.py).

-- reset_session: remove everything that a handler can leave in its session.
--
-- DISCARD ALL would also remove the driver's prepared statements and all cached plans. Sent one by one, the statements
-- below take the server more than twice as long, because it must parse and plan them for each job.
-- Params   p_settings: the settings to restore after the reset, in order, as name, value, name, value ...
--          p_deallocate: whether to remove the statements of PREPARE too.
-- Returns  whether the session has had temporary tables.
-- Rights   those of the caller. The function has no SET clause, because its changes must outlast it.
create or replace function {schema}.reset_session(p_settings text[], p_deallocate boolean) returns boolean
language plpgsql as $fn$
declare
    v_text pg_catalog.text;
begin
    reset session authorization;
    reset role;
    reset all;
    execute 'close all';  -- PL/pgSQL has a CLOSE of its own
    discard temp;
    unlisten *;
    v_text := pg_catalog.pg_advisory_unlock_all();
    if p_deallocate and exists (select from pg_catalog.pg_prepared_statement() p where p.from_sql) then
        for v_text in select p.name from pg_catalog.pg_prepared_statement() p where p.from_sql loop
            execute pg_catalog.format('deallocate %I', v_text);
        end loop;
    end if;
    for i in 1 .. pg_catalog.cardinality(p_settings) by 2 loop
        v_text := pg_catalog.set_config(p_settings[i], p_settings[i + 1], false);
    end loop;
    return pg_catalog.pg_my_temp_schema() <> 0;
end
$fn$;
