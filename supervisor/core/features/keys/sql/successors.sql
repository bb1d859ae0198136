-- Successors: jobs that were enqueued while a running job held their unique key, and that wait for that job.
--
--   add_keyed --the key in unique_hold, and a link--> the prerequisites gate --take_unique_key--> the key in its row
--
-- What must hold   A producer never locks the running job, whose acknowledgement must wait for nobody. So that job keeps
--                  the key in its row. Later enqueues read unique_hold first, and find the successor.
--                  A successor leaves the gate only with the key in its row. The unique index therefore also separates
--                  it from a job that took the key before the successor was committed.

-- await_predecessors: block a job at the prerequisites gate, until p_ahead have finished and it can take its unique key.
-- Internal; the caller has inserted or locked the job.
create or replace function {schema}.await_predecessors(p_id bigint, p_ahead bigint[]) returns void
language plpgsql as $fn$
begin
    if not {schema}.wait_for_key(p_id, p_ahead) then
        perform {schema}.park_behind_links(p_id);
    end if;
end
$fn$;

-- take_unique_key: move a job's unique key from unique_hold into its row, if it holds the key while it is queued and
-- running. Internal; called at the prerequisites gate, with the job locked.
--
-- Returns  whether the job may leave the gate. If not, it has a link or a timer.
create or replace function {schema}.take_unique_key(p_id bigint, p_key text) returns boolean
language plpgsql set lock_timeout = '5ms' {pinned_scans} as $fn$
begin
    if not exists (select from {schema}.unique_hold h where h.unique_key = p_key and h.states @> '{queued,running}') then
        return true;
    end if;
    if {schema}.wait_for_key(p_id, array(select j.id from {schema}.job j where j.unique_key = p_key)) then
        return false;
    end if;
    begin
        update {schema}.job j set unique_key = p_key where j.id = p_id;
        delete from {schema}.unique_hold h where h.unique_key = p_key and h.job_id + 0 = p_id and h.states <@ '{queued,running}';
    exception when unique_violation or lock_not_available then  -- another transaction is taking the key
        {core.add_retry_timer({parents_gate}, p_id::text)};
        return false;
    end;
    return not {schema}.await_key(p_id, p_key);
end
$fn$;

-- keep_unique_keys: give successors that were buried while they waited their keys, so that a retry needs the key again.
-- Internal; called by bury_jobs.
--
-- Rights   those of its owner.
create or replace function {schema}.keep_unique_keys(p_ids bigint[]) returns void
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_joins} as $fn$
declare
    r record;
begin
    for r in select h.job_id, h.unique_key from {schema}.unique_hold h where h.job_id = any (p_ids) and h.states @> '{queued,running}' loop
        update {schema}.dead_letter d set unique_key = r.unique_key where d.id = r.job_id and num_nonnulls(d.unique_key) = 0;
    end loop;
end
$fn$;

-- drop_replaced: cancel those jobs that have just begun to sleep or wait, and that have a successor. Internal; called by
-- move_jobs, which has locked them.
--
-- A replacement would have overwritten such a job a moment later, and one that snoozes in a loop would block its
-- successor forever. A job stays if it has started steps, has unread messages, or other jobs wait for it. So does a
-- backfill's run, because its successor is for another time.
-- Rights   those of its owner.
create or replace function {schema}.drop_replaced(p_ids bigint[]) returns void
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_joins} as $fn$
declare
    r record;
begin
    for r in
        select j.id, h.id as successor from {schema}.job j
         cross join lateral {schema}.key_holder(j.unique_key) h
         where j.id = any (p_ids) and j.lease is null and j.headers -> 'backfill' is distinct from 'true'
           and array(select l.child from {schema}.job_after l where l.parent = j.id) = array[h.id]
           and not {durable.has_started_work(j.id)}
           and not exists (select from {schema}.message m where m.job_id = j.id and not m.taken offset 0)
    loop
        perform {schema}.bury_jobs(array[r.id], array['cancelled'], array['replaced'], null, null,
                                   array['replaced by job ' || r.successor], null);
    end loop;
end
$fn$;
