-- Returning a pooler's session as a handler's transaction has found it (core/db/connections/session_state.py).
--
--     session_settings --> the handler's statements --> prepare_commit --> COMMIT --> restore_session
--
-- RESET ALL also removes the settings that are not the handler's, so those are noted before and restored afterwards.
-- Reading pg_settings costs more than a whole job. Each session reads it once, and then goes through the settings by name.
-- Rights   those of the caller. No function has a SET clause, because it would see its own setting.

-- settings_version: a text that changes whenever the session must read pg_settings again. Internal.
--
-- That is when a library has added settings, the configuration was reloaded, or the role may read other settings.
create or replace function {schema}.settings_version() returns text
language plpgsql as $fn$
declare
    v_count bigint;
begin
    if current_setting('server_version_num')::integer >= 180000 then
        select count(*) into v_count from pg_catalog.pg_get_loaded_modules();
    else
        execute 'show all';
        get diagnostics v_count = row_count;
    end if;
    return concat_ws(' ', v_count, extract(epoch from pg_conf_load_time()), pg_has_role('pg_read_all_settings', 'usage'));
end
$fn$;

-- planned_settings_version, planned_settings: the state of the session when the caller's statement was planned. Internal.
--
-- They are declared immutable so that the planner calls them, and keeps their results in the plan. A cached plan is the
-- only memory of a session that the pooler's other clients cannot notice.
create or replace function {schema}.planned_settings_version() returns text
language plpgsql immutable as $fn$
begin
    return {schema}.settings_version();
end
$fn$;

create or replace function {schema}.planned_settings() returns text[]
language plpgsql immutable as $fn$
begin
    return (select array[array_agg(s.name), array_agg(case when s.source <> 'session' then current_setting(s.name) end),
                         array_agg(s.context)]
              from pg_catalog.pg_settings s
             where s.context in ('user', 'superuser')
               and s.name not in ('transaction_isolation', 'transaction_read_only', 'transaction_deferrable'));
end
$fn$;

-- known_settings: the settings that a session can change. Internal.
--
-- Returns  an array with three rows: the names, the default values (null: unknown), and the contexts.
create or replace function {schema}.known_settings() returns text[]
language plpgsql as $fn$
declare
    v_version  text;
    v_settings text[];
begin
    for attempt in 1 .. 2 loop
        select {schema}.planned_settings_version(), {schema}.planned_settings() into v_version, v_settings;
        exit when v_version = {schema}.settings_version();
        discard plans;
    end loop;
    return v_settings;
end
$fn$;

-- session_settings: the settings that may differ from their defaults, then the session's user and its role.
--
-- Params   p_custom: settings such as app.tenant, which PostgreSQL does not list. An unset one is returned as ''.
create or replace function {schema}.session_settings(p_custom text[]) returns table (name text, value text)
language plpgsql as $fn$
declare
    v_known constant text[] := {schema}.known_settings();
begin
    return query
    select s.name, current_setting(s.name) from (select unnest(v_known[1:1]), unnest(v_known[2:2])) s (name, usual)
     where current_setting(s.name) is distinct from s.usual
     union all
    select c.name, coalesce(current_setting(c.name, true), '')
      from (select unnest(p_custom || '{session_authorization,role}'::text[])) c (name)
     where 'NO_SHOW_ALL' = any (pg_settings_get_flags(c.name)) is not false;
end
$fn$;

-- prepare_commit: remove what would survive a failed COMMIT, after which the pooler takes the session back at once.
--
-- Advisory locks of the session become locks of the transaction, so they still protect its writes until it has ended.
-- Checking constraints early would be no substitute: it changes what deferred triggers may do, and a COMMIT can also
-- fail for a serialization conflict or in a cursor WITH HOLD.
-- Params   p_deallocate: whether to remove the statements of PREPARE too.
create or replace function {schema}.prepare_commit(p_deallocate boolean) returns void
language plpgsql as $fn$
declare
    v_lock record;
begin
    for v_lock in
        select l.mode, l.classid, l.objid, l.objsubid from pg_catalog.pg_lock_status() l
         where l.locktype = 'advisory' and l.pid = pg_backend_pid()
    loop
        execute format('select pg_catalog.pg_advisory_xact_lock%s(%s)', case v_lock.mode when 'ShareLock' then '_shared' end,
                       case v_lock.objsubid when 1 then (v_lock.classid::bigint << 32 | v_lock.objid::bigint)::text
                                            else v_lock.classid::integer || ', ' || v_lock.objid::integer end);
    end loop;
    perform {schema}.unlock_session(p_deallocate);
end
$fn$;

-- unlock_session: release the session's advisory locks, and optionally remove the statements of PREPARE. Internal.
create or replace function {schema}.unlock_session(p_deallocate boolean) returns void
language plpgsql as $fn$
declare
    v_text text := pg_advisory_unlock_all();
begin
    if p_deallocate and exists (select from pg_catalog.pg_prepared_statement() p where p.from_sql) then
        for v_text in select p.name from pg_catalog.pg_prepared_statement() p where p.from_sql loop
            execute format('deallocate %I', v_text);
        end loop;
    end if;
end
$fn$;

-- restore_session: remove everything that a handler can leave in its session, and restore the settings that it found.
--
-- Params   p_names, p_values: those settings, without the user and the role, which the caller has restored.
--          p_deallocate: as in prepare_commit.
create or replace function {schema}.restore_session(p_names text[], p_values text[], p_deallocate boolean) returns void
language plpgsql as $fn$
declare
    v_known constant text[] := {schema}.known_settings();
    v_role  constant text := current_setting('role');
    v_text  text := {schema}.unlock_session(p_deallocate);
begin
    execute 'close all';  -- PL/pgSQL has a CLOSE of its own
    discard temp;
    unlisten *;
    if v_role <> 'none' then  -- the role may lack the privilege to change a setting
        set role none;
    end if;
    reset all;  -- the only way to reach custom settings, which PostgreSQL does not list
    for i in 1 .. cardinality(p_names) loop
        if current_setting(p_names[i], true) <> p_values[i] then
            -- A function may have changed a setting with the rights of its owner.
            continue when exists (select from unnest(v_known[1:1], v_known[3:3]) s (name, context)
                                   where s.name = p_names[i] and s.context <> 'user' and not has_parameter_privilege(s.name, 'set'));
            -- An extension that has been loaded in the meantime would reject an empty string.
            if p_values[i] <> '' or strpos(p_names[i], '.') = 0 then
                v_text := set_config(p_names[i], p_values[i], false);
            end if;
        end if;
    end loop;
    if v_role <> 'none' then
        v_text := set_config('role', v_role, false);
    end if;
end
$fn$;
