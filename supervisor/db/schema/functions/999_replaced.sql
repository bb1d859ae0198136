-- Drops the old forms of functions that could not be replaced in place. The new form gets their rights
-- (carried_rights.py).
--
-- There are two kinds:
-- * A function that has gained parameters since the published release: a documented one, or one that the release calls
--   itself. With two forms, a call that leaves parameters out would be ambiguous.
-- * A function that this installation has renamed, because its result has changed (installing.py).
do $do$
declare
    f      regprocedure;
    detail text;
begin
    for f in select distinct old.oid
               from pg_catalog.pg_proc old
               join pg_catalog.pg_proc new using (pronamespace)
              where pronamespace = {schema_literal}::regnamespace
                and (old.proname = new.proname and old.pronargs < new.pronargs
                     and old.proname in ('enqueue', 'set_queue', 'add_schedule', 'set_schedule', 'store_logs')
                     or old.proname = new.proname || ' replaced')
    loop
        begin
            execute format('drop function %s', f);
        exception when dependent_objects_still_exist then
            get stacked diagnostics detail = pg_exception_detail;
            raise exception using errcode = sqlstate, message = concat(
                'the migration must replace the function ', f::oid::regproc, ', but ',
                replace(replace(detail, f::text, f::oid::regproc::text), chr(10), '; '),
                '. Nothing was changed. Drop what depends on it, migrate, and create that again');
        end;
    end loop;
end
$do$;
