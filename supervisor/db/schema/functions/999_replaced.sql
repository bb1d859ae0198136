-- Functions that have gained parameters since the published release: documented ones, and those that it calls itself.
--
-- With two forms, a call that leaves parameters out would be ambiguous. So the shorter form is dropped. The new form
-- gets its rights: no role loses the function, and no role gains it.
do $do$
declare
    f record;
    r record;
begin
    for f in select shorter.oid::regprocedure as shorter, shorter.proacl, longer.oid::regprocedure as longer
               from pg_catalog.pg_proc shorter
               join pg_catalog.pg_proc longer using (pronamespace, proname)
              where pronamespace = {schema_literal}::regnamespace
                and proname in ('enqueue', 'options_problem', 'set_queue', 'store_logs')
                and shorter.pronargs < longer.pronargs
    loop
        if f.proacl is not null then
            execute format('revoke all on function %s from public', f.longer);
            for r in select a.grantee, a.is_grantable from aclexplode(f.proacl) a where a.privilege_type = 'EXECUTE' loop
                execute format('grant execute on function %s to %s%s', f.longer,
                               case when r.grantee = 0 then 'public' else r.grantee::regrole::text end,
                               case when r.is_grantable then ' with grant option' else '' end);
            end loop;
        end if;
        execute format('drop function %s', f.shorter);
    end loop;
end
$do$;
