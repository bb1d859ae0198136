-- What only the last release needs. At each release this file is emptied, and its functions go to 000_dropped.sql.
--
-- * Functions that its supervisors and producers call during a rolling upgrade, or after a rollback.
-- * Functions that its function bodies call. A call that begins during a migration may wait for a table lock, and then
--   continues with its old body. tests/upgrade/test_calls_under_way.py tests such calls.

-- begun_by_0_2: no job. Release 0.11.0 discards the rows that its read_journals makes of the result. Internal.
--
-- Callers  function bodies of release 0.11.0 that are under way during the migration.
create or replace function {schema}.begun_by_0_2(p_ids bigint[]) returns setof bigint
language sql as $fn$
    select null::bigint where false
$fn$;

-- journal_release: no running supervisor has an earlier format of recorded steps. Internal.
--
-- Callers  function bodies of release 0.11.0 that are under way during the migration.
create or replace function {schema}.journal_release(p_version text, p_detail jsonb) returns text
language sql immutable as $fn$
    select null::text
$fn$;

-- note_release: there is nothing to record, because no supervisor with inferred replay can be running. Internal.
--
-- Callers  function bodies of release 0.11.0 that are under way during the migration.
create or replace function {schema}.note_release() returns void
language plpgsql as $fn$
begin
end
$fn$;

-- derives_keys: new jobs always get seeds. Internal.
--
-- Callers  function bodies of release 0.11.0 that are under way during the migration.
create or replace function {schema}.derives_keys() returns boolean
language sql stable as $fn$
    select true
$fn$;

-- add_message: without a note, as the function bodies of release 0.11.0 call it. Internal.
create or replace function {schema}.add_message(p_job bigint, p_topic text, p_value json, p_key text, p_starts jsonb) returns text
language plpgsql as $fn$
begin
    return {schema}.add_message(p_job, p_topic, p_value, null, p_key, p_starts);
end
$fn$;

-- turn_places: for keys that are not inherited. Internal.
--
-- Callers  function bodies of release 0.11.0 that are under way during the migration.
create or replace function {schema}.turn_places(
    p_queues text[], p_priorities integer[], p_keys text[], p_weights integer[], p_not bigint[]
) returns timestamptz[]
language sql as $fn$
    select {schema}.turn_places(p_queues, p_priorities, p_keys, p_weights, p_not, null)
$fn$;
