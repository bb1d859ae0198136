-- The gate for prerequisite jobs (after). A link in job_after connects a prerequisite (the parent) to the job that
-- waits for it (the child). core/features/keys/sql/gates.sql explains the other terms and the rules of all gates.
--
-- job_after.failed is what the child does if the parent fails: hold, cancel or run. The value `gather` instead marks a
-- link to a workflow that waits in job.gather.

-- cancel_child: cancel a job because of a parent that is dead or cancelled. Internal; the caller has locked its row.
create or replace function {schema}.cancel_child(p_child bigint, p_why text) returns void
language plpgsql as $fn$
begin
    perform from {schema}.job j where j.id = p_child for update;
    update {schema}.job j
       set last_error = p_why,
           errors = {schema}.append_event(j.errors, jsonb_build_object(
               'at', clock_timestamp(), 'event', 'cancelled', 'attempt', j.attempts, 'claims', j.claims, 'error', p_why))
     where j.id = p_child;
    perform {schema}.bury(p_child, 'cancelled', 'parent');
end
$fn$;

-- pass_child: advance a job that no longer waits for any prerequisite. The caller has locked its gate key.
--
-- Params   p_parents: the prerequisites that have finished; null: check all.
-- Parents  A parent that is still in `job` adds a timer when it finishes. One that is finishing right now may have
--          missed the link, so the child is checked again. A parent in neither `job` nor dead_letter has succeeded. For
--          a dead or cancelled parent, job_after.failed says whether the child waits, is cancelled or runs.
create or replace function {schema}.pass_child(p_child bigint, p_parents bigint[]) returns bigint[]
language plpgsql {pinned_joins} as $fn$
declare
    v_must_recheck    boolean := false;
    v_has_dead_parent boolean := false;
    r                 record;
begin
    if not {schema}.try_lock_job(p_child, {parents_gate}, p_child::text)
       or not exists (select from {schema}.gated g where g.job_id = p_child and g.gate = {parents_gate}) then
        return '{}';
    end if;
    if exists (select from {schema}.job j where j.id = p_child and j.claims = 0 and j.headers ? {when_dead_of_header}) then
        perform {schema}.skip_delayed_cleanups(p_child, p_parents);
    end if;
    -- A job that has run waits for a key again if it is replaced. The failed workflow itself never borrows its key.
    -- Not key_of, because the custom roles of workers may not call it (core/db/schema/carried_rights.py).
    perform {schema}.take_lent_key(p_child, k.key) from {schema}.job j
     cross join lateral (select coalesce(j.unique_key, (select u.unique_key from {schema}.unique_hold u where u.job_id = p_child))
                                collate "C") k (key)
     where j.id = p_child
       and exists (select from {schema}.key_hold h
                    where h.key = k.key and not h.ordering
                      and (j.claims = 0 or h.ended <> p_child and exists (
                           select from {schema}.job_after l
                            where l.parent = h.job_id and l.child = p_child and l.failed = 'run' and l.joined offset 0)) offset 0);
    -- One statement reads both tables, because a retry moves a parent from one to the other.
    for r in
        select l.parent, l.failed, d.status
          from {schema}.job_after l
          left join lateral (select x.status from {schema}.dead_letter x where x.id = l.parent offset 0) d on true
          left join lateral (select true as is_unfinished from {schema}.job j where j.id = l.parent offset 0) run on true
         where l.child = p_child and l.failed <> 'gather' and (p_parents is null or l.parent = any (p_parents))
           and run.is_unfinished is null
    loop
        if r.status is not null and r.failed = 'cancel' then
            perform {schema}.cancel_child(p_child, format('prerequisite job %s is %s', r.parent, r.status));
            return '{}';
        elsif r.status is null or r.failed = 'run' then
            delete from {schema}.job_after l where l.parent = r.parent and l.child = p_child;
        end if;
    end loop;
    for r in select l.parent, l.failed, l.supersedes from {schema}.job_after l
              where l.child = p_child and l.failed <> 'gather' order by l.supersedes is not true
    loop
        perform from {schema}.job j where j.id = r.parent for key share skip locked;
        if found then
            if r.supersedes then  -- because of the lock, a run that has not ended yet will see the link
                perform {schema}.drop_replaced(array[r.parent]);
            end if;
            return '{}';
        end if;
        if exists (select from {schema}.dead_letter d where d.id = r.parent) and r.failed = 'hold' then
            v_has_dead_parent := true;
        else
            v_must_recheck := true;  -- the parent is ending now, or has ended since the first query
        end if;
    end loop;
    if v_must_recheck then
        {core.add_retry_timer({parents_gate}, p_child::text)};
    end if;
    if v_must_recheck or v_has_dead_parent or not {schema}.ready_follow_up(p_child) then
        return '{}';
    end if;
    delete from {schema}.key_hold h where h.job_id = p_child and h.ended = p_child and h.ordering;  -- see wait_for_key
    return ({schema}.advance({parents_gate}, array[p_child], array(select g.ctid from {schema}.gated g where g.job_id = p_child), null)).let_in;
end
$fn$;

-- parents_ended: add timers for the jobs that wait for these finished jobs, through `after` or a gather. Internal.
--
-- Call it in a later statement than the one that locked or deleted the rows. A link that this statement cannot see was
-- committed after that lock was taken, so the check of that link runs into the lock.
create or replace function {schema}.parents_ended(p_ids bigint[]) returns void
language plpgsql {pinned_joins} as $fn$
begin
    {core.add_distinct_timers(case when l.failed = 'gather' then {step_gate} else {parents_gate} end,
                              case when l.failed = 'gather' then {job_prefix} || l.child else l.child || ':' || l.parent end)}
      from {schema}.job_after l where l.parent = any (p_ids);
    if found then
        perform {schema}.announce_timer(clock_timestamp());
    end if;
    if exists (select from {schema}.key_hold h where h.job_id = any (p_ids)) then
        perform {schema}.release_keys(p_ids, null);
    end if;
end
$fn$;

-- cancel_waiting: cancel the jobs that wait for dead jobs which retention is about to delete, since those can never be
-- retried. Internal; called by remove_dead. A locked job keeps its links.
--
-- Returns  how many links were removed: at most p_limit.
create or replace function {schema}.cancel_waiting(p_ids bigint[], p_limit integer) returns integer
language plpgsql {pinned_joins} as $fn$
declare
    v_count integer := 0;
    r       record;
begin
    for r in
        select l.parent, l.child, (select d.status from {schema}.dead_letter d where d.id = l.parent) as status
          from {schema}.job_after l where l.parent = any (p_ids) limit p_limit
    loop
        perform from {schema}.job j where j.id = r.child for no key update skip locked;
        if found then
            delete from {schema}.job_after l where l.parent = r.parent and l.child = r.child;
            if found and exists (select from {schema}.gated g where g.job_id = r.child and g.gate = {parents_gate}) then
                perform {schema}.cancel_child(r.child, format('prerequisite job %s was %s, and was deleted '
                                                              'at the end of its retention period', r.parent, r.status));
            end if;
        elsif not exists (select from {schema}.job j where j.id = r.child) then
            delete from {schema}.job_after l where l.parent = r.parent and l.child = r.child;
        else
            continue;
        end if;
        v_count := v_count + 1;
    end loop;
    return v_count;
end
$fn$;

-- release_waiting: cancel or unblock the jobs that wait for jobs being deleted. Internal; called by delete_job.
--
-- Parents  The gate treats a missing prerequisite as successful. A waiting job is therefore cancelled here if its
--          prerequisite had not succeeded, unless it has after_failed = run.
-- Gathers  Without its link, a child job counts as gone rather than done, and the gather fails once the others finish.
-- Locks    the jobs that wait at the gate, as for any change of their links (core/features/keys/sql/gates.sql).
create or replace function {schema}.release_waiting(p_ids bigint[], p_not_done bigint[]) returns void
language plpgsql {pinned_joins} as $fn$
declare
    r record;
begin
    perform from {schema}.job j
     where j.id = any (array(select l.child from {schema}.job_after l where l.parent = any (p_ids) and l.failed <> 'gather'))
     order by j.id for update;
    for r in
        with deleted as (  -- a saga that is deleted with its child still needs the child's steps, and prune_gates follows
            delete from {schema}.job_after l where l.parent = any (p_ids) and (l.member ? 'sagas' and l.child = any (p_ids)) is not true returning l.*)
        select g.child, g.failed = 'gather' as gathers,
               min(g.parent) filter (where g.failed in ('hold', 'cancel') and g.parent = any (p_not_done)) as deleted_parent
          from deleted g where g.child <> all (p_ids) group by 1, 2
    loop
        continue when not exists (select from {schema}.job j where j.id = r.child);
        if r.deleted_parent is not null then
            perform {schema}.cancel_child(r.child, format('prerequisite job %s was deleted', r.deleted_parent));
        else
            {core.add_timer(case when r.gathers then {step_gate} else {parents_gate} end,
                            case when r.gathers then {job_prefix} else '' end || r.child)};
            perform {schema}.announce_timer(date_trunc('second', clock_timestamp()));  -- one notification for many jobs
        end if;
    end loop;
end
$fn$;
