-- Drops the old versions of functions that could not be replaced in place. The new version inherits their grants
-- (carried_rights.py).
--
-- There are two cases:
-- * A documented function, or one that the published release calls directly, has gained parameters. With both overloads
--   present, a call that omits parameters would be ambiguous.
-- * This installation has renamed a function because its result type changed (installing.py).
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
                     and old.proname in ('enqueue', 'set_queue', 'add_schedule', 'set_schedule', 'store_logs', 'signal')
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
