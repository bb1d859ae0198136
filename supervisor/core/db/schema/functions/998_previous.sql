-- What only the last release needs. At each release this file is emptied, and its functions go to 000_dropped.sql.
--
-- * Functions that its supervisors and producers call during a rolling upgrade, or after a rollback.
-- * Functions that its function bodies call. A call that begins during a migration may wait for a table lock, and then
--   continues with its old body. tests/upgrade/test_calls_under_way.py tests such calls.

-- journal_release: the release whose format of recorded steps a supervisor's workers understand. Internal.
--
-- A supervisor that runs from a checkout has no version, so p_detail comes first. 0.3.0 was the first to report `keys`.
create or replace function {schema}.journal_release(p_version text, p_detail jsonb) returns text
language sql immutable as $fn$
    select coalesce(p_detail ->> 'journal', case when p_detail ? 'keys' then '0.3' when p_detail <> '{}' then '0.2' end, substring(p_version from '^[0-9]+[.][0-9]+'), p_version)
$fn$;

-- begun_by_0_2: which of these resumed jobs were begun by release 0.2.0. The answer is cached in a header. Internal.
--
-- 0.2.0 records nothing before it calls a step, so a job without steps counts if 0.2.0 may have run it. That is safe if
-- a later release ran it instead, because those record a step before the call whenever the idempotency keys differ.
create or replace function {schema}.begun_by_0_2(p_ids bigint[]) returns setof bigint
language plpgsql as $fn$
declare
    v_id         bigint;
    v_has_header boolean;
    v_until      constant timestamptz := greatest(
        (select max(r.until) from {schema}.past_release r where r.release = '0.2'),
        (select max(p.expires_at) from {schema}.parent p where {schema}.journal_release(p.version, p.detail) = '0.2'));
begin
    for v_id, v_has_header in
        select i.id, j.headers ? {begun_by_header} from unnest(p_ids) as i (id)
         cross join lateral (select x.headers, x.created_at from {schema}.job x where x.id = i.id offset 0) j
         where not j.headers ? {round_header} and (j.headers ? {begun_by_header} or j.created_at < v_until)
    loop
        if not v_has_header then
            update {schema}.job j set headers = j.headers || jsonb_build_object({begun_by_header}, '0.2')
             where j.id = v_id
               and (select bool_or(s.origin is null) is not false
                      from (select job_id, origin from {schema}.step union all select job_id, origin from {schema}.past_step) s
                     where s.job_id = v_id);
            continue when not found;
        end if;
        return next v_id;
    end loop;
end
$fn$;

-- keeps_follow_ups: no kind has other rules for follow-ups. Internal.
--
-- Callers  function bodies of release 0.10.0 that are under way during the migration.
create or replace function {schema}.keeps_follow_ups(p_kind text) returns boolean
language sql stable as $fn$
    select false
$fn$;

-- unless_kept: return p_problem, the error text for an exceeded limit. Internal.
--
-- Callers  function bodies of release 0.10.0 that are under way during the migration.
create or replace function {schema}.unless_kept(p_problem text) returns text
language sql stable as $fn$
    select p_problem
$fn$;

-- celery_expected_release: the release whose behaviour the database has kept, or else the last that changed any.
--
-- Callers  Celery producers of release 0.10.0. With 0.4 or earlier, they enqueue jobs although their URL is memory://.
create or replace function {schema}.celery_expected_release() returns text
language sql stable security definer set search_path = pg_catalog, pg_temp as $fn$
    select coalesce(max(m.as_release), '0.5') from {schema}.migration m
$fn$;

-- reserve_unique_key: hold_key, without the kind and without a result. Internal.
--
-- Callers  function bodies of release 0.10.0 that are under way during the migration.
create or replace function {schema}.reserve_unique_key(p_key text, p_id bigint, p_now timestamptz, p_keep interval, p_states text[])
returns void
language sql as $fn$
    select {schema}.hold_key(p_key, p_id, null, p_now, p_keep, p_states, p_id)
$fn$;

-- warn_of_unknown: reject_unknown. Internal.
--
-- Callers  function bodies of release 0.10.0 that are under way during the migration.
create or replace function {schema}.warn_of_unknown(p_jobs jsonb) returns void
language sql as $fn$
    select {schema}.reject_unknown(p_jobs)
$fn$;

-- lacks_alone for a run that has not raised Unavailable. Internal.
--
-- Callers  function bodies of release 0.10.0 that are under way during the migration.
create or replace function {schema}.lacks_alone(p_id bigint, p_started timestamptz, p_need text) returns boolean
language sql as $fn$
    select {schema}.lacks_alone(p_id, p_started, p_need, false)
$fn$;

-- ignored_priority: no key ignores a priority.
--
-- Callers  supervisors of release 0.10.0 without SUPERVISOR_KEY_PRIORITY.
create or replace function {schema}.ignored_priority() returns table (job_id bigint, option text)
language sql stable as $fn$
    select null::bigint, null::text where false
$fn$;

-- add_all_keyed for jobs that each have their own on_conflict. Internal.
--
-- Callers  function bodies of release 0.10.0 that are under way during the migration.
create or replace function {schema}.add_all_keyed(
    p_jobs jsonb, p_each jsonb, p_now timestamptz, p_ids bigint[], p_keyed integer,
    out ids bigint[], out queues text[], out priorities smallint[], out ats timestamptz[]
) language sql as $fn$
    select * from {schema}.add_all_keyed(p_jobs, p_each, p_now, p_ids, p_keyed, null)
$fn$;
