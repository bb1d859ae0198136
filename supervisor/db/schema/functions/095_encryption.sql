-- key_usage: how many rows need each key of encryption. For people and programs:
--
--     select * from supervisor.key_usage();
--
-- Returns  one row for each key and store (ENCRYPTED in schema/constants.py). key_id null: values that are not encrypted.
--          The steps of one finished job are one row, which may need several keys.
-- Locks    none. It reads all stores in one snapshot, so a job that moves to another table is counted once.
-- Rights   those of its owner.
create or replace function {schema}.key_usage() returns table (key_id text, store text, rows bigint)
language sql stable security definer set search_path = pg_catalog, pg_temp as $fn$
    select k.id, v.store, count(*)
      from ({encrypted_values}) as v (store, value)
      left join lateral (select distinct m[1] from regexp_matches(v.value, {encrypted_start}, 'g') as m) as k (id) on true
     where v.value is not null
     group by 1, 2
     order by 1, 2
$fn$;
