-- Successors: jobs that were enqueued while a running job held their unique key, and that wait for that job.
--
--   add_keyed --the key in unique_hold, and a link--> the prerequisites gate --take_unique_key--> the key in its row
--
-- What must hold   A producer never locks the running job, whose acknowledgement must wait for nobody. So that job keeps
--                  the key in its row. Later enqueues read unique_hold first, and find the successor.
--                  A successor leaves the gate only with the key in its row. The unique index therefore also separates
--                  it from a job that took the key before the successor was committed.
--                  Another caller's successor supersedes a job that is queued again. A job's own successor never does.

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

-- mark_superseded: record that the successor p_id supersedes the jobs of its kind that it waits for. Internal; called by
-- add_keyed. If a job has made the call itself, mark_own_successors corrects that in the same statement.
--
-- In a worker of release 0.11, neither a batch nor a job's thread says that it is the caller. So for the jobs of such a
-- worker, the caller stays unknown.
create or replace function {schema}.mark_superseded(p_id bigint, p_kind text) returns void
language plpgsql {pinned_joins} as $fn$
begin
    update {schema}.job_after l set supersedes = true
     where l.child = p_id and l.failed = 'run' and l.joined and exists (
           select from {schema}.job j
            where j.id = l.parent and (j.kind = p_kind or {schema}.are_aliases(p_kind, j.kind))
              and not exists (select from {schema}.session s join {schema}.parent p on p.id = s.parent
                               where s.id = j.lease and p.version ^@ '0.11.' offset 0) offset 0);
end
$fn$;

-- mark_own_successors: record that running jobs have enqueued or replaced p_ids themselves. Internal.
--
-- Params   p_caller: as in CALLER_HEADER (core/model/steps.py). If it names only a session, the successors of that
--          session's jobs may be their own, so their caller becomes unknown.
create or replace function {schema}.mark_own_successors(p_ids bigint[], p_caller text) returns void
language plpgsql {pinned_joins} as $fn$
declare
    c_callers constant bigint[] := string_to_array(substring(p_caller from '^[0-9]+ ([0-9]{1,18}(?:,[0-9]{1,18})*) '), ',');
    c_session constant bigint := substring(p_caller from '^([0-9]{1,19}) [?] ');
begin
    update {schema}.job_after l set supersedes = case when c_session is null then false end
     where l.child = any (p_ids) and l.supersedes
       and (l.parent + 0 = any (c_callers) or (select j.lease from {schema}.job j where j.id = l.parent) = c_session);
end
$fn$;

-- drop_replaced: cancel those of the queued jobs p_ids that a successor supersedes. Internal; called by move_jobs, and
-- by pass_child for a replacement that committed after the run had ended.
--
-- A replacement would have overwritten such a job a moment later. A job stays if it has started steps, has unread
-- messages, or other jobs wait for it. So does a backfill's run, because its successor is for another time.
-- Unknown  If the successor's caller is unknown, move_jobs passes only a job that has begun to sleep or wait. The
--          successor's cause may still show that it is the job's own.
-- Rights   those of its owner.
create or replace function {schema}.drop_replaced(p_ids bigint[]) returns void
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_joins} as $fn$
declare
    r record;
begin
    for r in
        select j.id, s.child as successor from {schema}.job j
         cross join lateral (select l.child, l.supersedes from {schema}.job_after l where l.parent = j.id and l.joined offset 0) s
         where j.id = any (p_ids) and j.lease is null and j.claims > 0 and j.headers -> 'backfill' is distinct from 'true'
           and coalesce(s.supersedes,
                        s.child = (select h.id from {schema}.key_holder(j.unique_key) h)
                        and not exists (select from {schema}.cause c where c.job_id = s.child and c.parent + 0 = j.id offset 0))
           and exists (select from {schema}.job x where x.id = s.child offset 0)
           and not exists (select from {schema}.job_after l where l.parent = j.id and l.child <> s.child offset 0)
           and not exists (select from {schema}.job x where x.id = {failure_handlers.parent_of(j)} offset 0)
           and not {durable.has_started_work(j.id)}
           and not exists (select from {schema}.message m where m.job_id = j.id and not m.taken offset 0)
    loop
        perform from {schema}.job j where j.id = r.id and j.lease is null for update skip locked;
        if found then
            perform {schema}.bury_jobs(array[r.id], array['cancelled'], array['replaced'], null, null,
                                       array['replaced by job ' || r.successor], null);
        else
            {core.add_retry_timer({parents_gate}, r.successor::text)};
        end if;
    end loop;
end
$fn$;
