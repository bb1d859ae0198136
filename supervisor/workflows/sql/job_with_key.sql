-- Finding a job by the application's own id.

-- job_with_key: find a job by its unique key.
--
--     select * from supervisor.jobs where id = (select supervisor.job_with_key('order:7'));
--     select supervisor.send(supervisor.job_with_key('order:7'), 'review', '"yes"');
--
-- Returns  the id of the running job with this key, or else of the queued one, or else of the newest one, which has
--          finished. Null if there is none. A workflow that is waiting comes before a job that is to follow it.
-- Index    job_unique, unique_hold_pkey, dead_letter_by_key, history_by_key.
-- Rights   those of its owner, because producers may not read the tables.
create or replace function {schema}.job_with_key(unique_key text) returns bigint
language plpgsql stable security definer set search_path = pg_catalog, pg_temp {pinned_joins} as $fn$
declare
    c_key    constant text := job_with_key.unique_key;
    c_holder constant bigint := (select h.job_id from {schema}.unique_hold h where h.unique_key = c_key);
    v_id     bigint;
begin
    select j.id into v_id
      from unnest(array[c_holder, {schema}.predecessor_of(c_holder),
                        (select x.id from {schema}.job x where x.unique_key = c_key)]) as i (id)
     cross join lateral (select x.id, x.lease from {schema}.job x where x.id = i.id offset 0) j
     order by j.lease is null, j.id limit 1;
    if found then
        return v_id;
    end if;
    return greatest(
        (select j.id from {schema}.jobs_of(array[c_holder]) j where c_holder is not null),
        (select d.id from {schema}.dead_letter d where d.unique_key || '' = c_key order by d.id + 0 desc limit 1),
        (select h.id from {schema}.done_by('key', c_key, '-infinity', 'infinity', null, null, 1) h));
end
$fn$;
