-- Old forms of functions that could not be replaced in place. Each is dropped, and the new form gets its rights: no role
-- loses the function, and no role gains it.
--
-- There are two kinds:
-- * A function that has gained parameters since the published release: a documented one, or one that the release calls
--   itself. With two forms, a call that leaves parameters out would be ambiguous.
-- * A function that this installation has renamed, because its result has changed (installing.py).
do $do$
declare
    f record;
    r record;
begin
    for f in select old.oid::regprocedure as old, old.proacl, new.oid::regprocedure as new
               from pg_catalog.pg_proc old
               join pg_catalog.pg_proc new using (pronamespace)
              where pronamespace = {schema_literal}::regnamespace
                and (old.proname = new.proname and old.pronargs < new.pronargs
                     and old.proname in ('enqueue', 'options_problem', 'set_queue', 'store_logs')
                     or old.proname = new.proname || ' replaced' and old.proargtypes = new.proargtypes)
    loop
        if f.proacl is not null then
            execute format('revoke all on function %s from public', f.new);
            for r in select a.grantee, a.is_grantable from aclexplode(f.proacl) a where a.privilege_type = 'EXECUTE' loop
                execute format('grant execute on function %s to %s%s', f.new,
                               case when r.grantee = 0 then 'public' else r.grantee::regrole::text end,
                               case when r.is_grantable then ' with grant option' else '' end);
            end loop;
        end if;
        execute format('drop function %s', f.old);
    end loop;
end
$do$;
