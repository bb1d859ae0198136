-- Cancelling or deleting jobs without their compensations and failure handlers, as is needed after a restore.
--
-- An entry in a job's event history is the marker (is_cleanup_skipped in inline.sql). So it also applies when a running
-- job stops or is reaped later, by any release, and it lapses when the job is retried.
--
-- What must hold   The jobs that end with these jobs are marked too. A workflow that waits for one of them is not.

-- cancelled_by_delete: the queued jobs that are cancelled first when these jobs are deleted. Internal.
--
-- release_waiting also cancels the jobs that need them, such as a retry behind its compensation.
create or replace function {schema}.cancelled_by_delete(p_ids bigint[]) returns bigint[]
language plpgsql stable {pinned_joins} as $fn$
declare
    v_queued constant bigint[] := array(select j.id from {schema}.job j where j.id = any (p_ids) and j.lease is null);
begin
    return array(
        select l.child from {schema}.job_after l
         where l.parent = any (v_queued || array(select d.id from {schema}.dead_letter d where d.id = any (p_ids)))
           and l.failed in ('hold', 'cancel') and exists (select from {schema}.job j where j.id = l.child offset 0)
         union select unnest(v_queued));
end
$fn$;

-- skip_cleanup: mark these jobs, which are about to be cancelled, and the jobs that end with them. Internal.
--
-- Children The child jobs of a running workflow are cancelled now, or they could run until its lease has expired.
-- Claims   A job runs after all if its running prerequisite succeeds. So its marker is valid only until its next claim.
-- Locks    as cancel_job.
create or replace function {schema}.skip_cleanup(p_ids bigint[]) returns void
language plpgsql {pinned_joins} as $fn$
declare
    v_family bigint[];
    v_ending bigint[];
    v_locked bigint[] := '{}';
begin
    loop  -- a workflow can enqueue child jobs until it is locked
        v_ending := {schema}.ending_with(p_ids);
        exit when not exists (select unnest(v_ending) except select unnest(v_locked));
        perform from {schema}.job j where j.id = any (v_ending)
         order by j.lease is not null, case when j.lease is null then {schema}.key_of(j.id, j.unique_key) end nulls first, j.id for update;
        v_locked := v_ending;
    end loop;
    v_family := p_ids || {schema}.cancelled_with(p_ids, '{}');
    update {schema}.job j
       set errors = {schema}.append_event(j.errors, jsonb_strip_nulls(jsonb_build_object(
               'at', clock_timestamp(), 'event', 'compensation_skipped', 'by', session_user,
               'until_claims', case when j.id not in (select unnest(v_family)) then j.claims end)))
     where j.id = any (v_ending);
    perform {schema}.cancel_job(array(
        select unnest({schema}.cancelled_with(array(select j.id from {schema}.job j where j.id = any (v_family) and j.lease is not null), '{}'))
        except select unnest(p_ids)), null);
end
$fn$;

-- cancel_without_cleanup: cancel_job without compensations and failure handlers. A held workflow is left alone. Internal.
--
-- Rights   as retry_job.
create or replace function {schema}.cancel_without_cleanup(p_ids bigint[], p_kill_after interval) returns table (id bigint, what text)
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
begin
    p_ids := array(select j.id from {schema}.job j where j.id = any (p_ids));
    perform {schema}.skip_cleanup(p_ids);
    return query select * from {schema}.cancel_job(p_ids, p_kill_after);
end
$fn$;

-- delete_without_cleanup: delete_job without compensations and failure handlers. Internal.
--
-- Locks    as delete_job. No job is claimed between its marker and its deletion.
-- Rights   as retry_job.
create or replace function {schema}.delete_without_cleanup(p_ids bigint[]) returns table (id bigint, deleted boolean)
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
begin
    {seam.lock_for_delete()}
    perform from {schema}.job j where j.id = any (p_ids) order by {schema}.key_of(j.id, j.unique_key) nulls first, j.id for update;
    perform {schema}.skip_cleanup({schema}.cancelled_by_delete(p_ids));
    return query select * from {schema}.delete_job(p_ids);
end
$fn$;

-- skipped_effects: the preview for exactly these jobs, in place of cancel_effects (previews.sql). Internal.
create or replace function {schema}.skipped_effects(p_ids bigint[]) returns table (id bigint, step text, place integer, effect text)
language plpgsql stable {pinned_joins} as $fn$
begin
    return query
    select e.id, e.step, e.place, 'not_compensated' from {schema}.cancel_effects(p_ids) e where e.step is not null
     union all
    select j.id, null, 0, 'handler_skipped' from {schema}.job j
     where j.id = any (p_ids) and exists (select from {schema}.follow_up f where f.kind = j.kind and f.job ? 'job' and not f.job ? 'compensates' offset 0)
     union all
    select c.id, null, 0, 'cleanup_goes_on' from {schema}.cleanups_of(p_ids || {schema}.descendants_of(p_ids)) c
     where c.state = 'active' and c.id <> all (p_ids);
end
$fn$;
