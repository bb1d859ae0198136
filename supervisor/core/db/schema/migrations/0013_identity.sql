-- 0013_identity: every table can be updated and deleted from while a publication for all tables covers it.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.
--
-- Under such a publication (change data capture, a logical replica) the server refuses to update or delete rows that a
-- subscriber could not identify. Only catalogs are changed here: no table is read or rewritten.

-- From PostgreSQL 18 on, the key of a published table must not have a generated column. So a trigger sets `part`
-- (functions/100_publish.sql).
alter table {schema}.outbox alter column part drop expression if exists;

-- These partitions have no primary key, and adding one would build an index on a large table. Later partitions get
-- their replica identity when they are created (functions/090_history.sql, 120_inbox.sql).
do $$
declare
    v_table regclass;
begin
    for v_table in
        select i.inhrelid from pg_catalog.pg_inherits i
         where i.inhparent in (format('%I.history', {schema_literal})::regclass,
                               format('%I.outbox_sent', {schema_literal})::regclass)
         order by 1
    loop
        execute format('alter table %s replica identity full', v_table);
    end loop;
end $$;
