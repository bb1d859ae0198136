-- Reporting on encryption keys.

-- key_usage: count the stored rows that depend on each encryption key.
--
--     select * from supervisor.key_usage();
--
-- Returns  one row per key and kind of stored data (ENCRYPTED in schema/constants.py). A null `key_id` counts
--          unencrypted values. All steps of a finished job count as one row, which can need several keys.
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
