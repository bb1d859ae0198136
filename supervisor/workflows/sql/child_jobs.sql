-- Child jobs: the jobs that a workflow starts and waits for with job.gather. The code calls them the gather's members.
--
--   resume_gather --no members yet--> the worker enqueues them --> start_gather --all finished--> gathered_ends
--
-- Links            A row of job_after with failed = 'gather'. Its `parent` column is the member, and its `child` column
--                  is the waiting workflow. It wakes the workflow when the member finishes, and protects the member's
--                  result from retention. It stays until the workflow succeeds, is deleted or starts afresh, even if
--                  cancelled.
-- Own members      have the workflow's id in a header. Any other member already held the unique key, or was replaced by
--                  a producer. Only own members are ever cancelled (child_jobs_cancel.sql).
-- What must hold   A dead job is pruned only after its links, so a linked job that is in no table has succeeded.
-- Index            A link is looked up by its parent. `child + 0` keeps the planner from reading all links of the
--                  child.
-- Rights           those of the caller, unless a function says otherwise.
--
-- A link is `withdrawn` if the workflow stopped waiting before the member finished, or has been retried since the member
-- died. It is `joined` if the member already held the unique key. A link of another sort is `joined` if a unique key has
-- added it (wait_for_key).

-- any_left: whether any of these jobs is queued or running. Internal. It starts with the last, which usually ends last.
create or replace function {schema}.any_left(p_ids bigint[]) returns boolean
language plpgsql stable {pinned_scans} as $fn$
begin
    for i in reverse cardinality(p_ids) .. 1 loop
        if exists (select from {schema}.job j where j.id = p_ids[i]) then
            return true;
        end if;
    end loop;
    return false;
end
$fn$;

-- cancelled_members: the own members among p_members that were cancelled only because the workflow p_id was. Internal.
create or replace function {schema}.cancelled_members(p_id bigint, p_members bigint[]) returns bigint[]
language plpgsql stable {pinned_joins} as $fn$
begin
    return array(
        select d.id from {schema}.dead_letter d
         where d.id = any (p_members) and d.status = 'cancelled' and d.reason in ('operator', 'parent')
           and d.headers ->> {parent_header} = p_id::text
           and exists (select from {schema}.job_after l where l.parent = d.id and l.child + 0 = p_id and l.withdrawn offset 0)
         order by d.id);
end
$fn$;

-- resumable_members: the dead own members among p_members that need no decision of their own to be retried. Internal.
--
-- The others are committed, in doubt, unrepeatable, cancelled while held or have dependent work without a choice,
-- or another job has taken their unique key.
create or replace function {schema}.resumable_members(p_id bigint, p_members bigint[]) returns bigint[]
language plpgsql stable {pinned_joins} as $fn$
begin
    return array(
        select d.id from (select x.* from {schema}.dead_letter x where x.id = any (p_members) offset 0) d  -- by its primary key
         where d.status = 'dead' and d.headers ->> {parent_header} = p_id::text
           and d.reason not in ('committed', 'in_doubt')
           and (d.max_crashes = 0 and (d.max_attempts = 1 or d.reason = 'crashes')) is not true
           and not d.headers ? {cancel_header}
           and (d.reason = 'step' and d.headers -> {dependent_header} ? 'step' and not d.headers -> {dependent_header} ? 'chosen') is not true
           and not exists (select from {schema}.job j where j.unique_key = d.unique_key offset 0)
         order by d.id);
end
$fn$;

-- link_gathered: link members to the workflow p_id, so that they wake it and keep their results. Internal and
-- idempotent; the caller has locked p_id.
--
-- Retries  Own members that were cancelled only because p_id was are requeued, and so are those that were dead when it
--          was retried (core/features/failure_handlers/sql/tree_retries.sql).
--          If a member's unique key has been taken since, it is not requeued, and the gather fails.
-- Errors   55P03 if a cancelled own member is still running. The caller retries until it can be requeued or its key is
--          free.
-- Locks    members that have no link yet. A transaction that is finishing one cannot see the new link, so this waits.
-- Rights   those of its owner: a worker may not insert links or run operator commands.
create or replace function {schema}.link_gathered(p_id bigint, p_members bigint[]) returns void
language plpgsql security definer
set search_path = pg_catalog, pg_temp {pinned_joins} as $fn$
declare
    v_unlinked  bigint[];
    v_withdrawn bigint[];
    v_resumed   bigint[];
    v_dead      bigint[];
    v_id        bigint;
begin
    select array_agg(m.id) filter (where l.is_linked is null), array_agg(m.id) filter (where l.withdrawn) into v_unlinked, v_withdrawn
      from (select distinct unnest(p_members) as id) m
      left join lateral (select true as is_linked, x.withdrawn from {schema}.job_after x
                          where x.parent = m.id and x.child + 0 = p_id offset 0) l on true;
    if v_unlinked is null and v_withdrawn is null then
        return;
    end if;
    perform from {schema}.dead_letter d where d.id = any (v_unlinked || v_withdrawn) order by d.id for key share;
    perform from {schema}.job j where j.id = any (v_unlinked || v_withdrawn) order by j.id for key share;
    select j.id into v_id from {schema}.job j
     where j.id = any (v_unlinked || v_withdrawn) and j.cancel_at is not null and j.headers ->> {parent_header} = p_id::text limit 1;
    if found then
        raise exception 'job %, which was cancelled, has not stopped yet', v_id using errcode = '55P03';
    end if;
    insert into {schema}.job_after (parent, child, failed)
    select m.id, p_id, 'gather' from unnest(v_unlinked) as m (id)
     where exists (select from {schema}.job j where j.id = m.id offset 0)
        or exists (select from {schema}.dead_letter d where d.id = m.id offset 0)
        or exists (select from {schema}.result r where r.job_id = m.id offset 0);
    update {schema}.job j set headers = j.headers || jsonb_build_object({wanted_header}, 'yes')
     where j.id = any (v_unlinked) and not j.headers ?| array[{parent_header}, {wanted_header}];
    if v_withdrawn is null then
        return;
    end if;
    v_dead := {schema}.resumable_members(p_id, v_withdrawn);
    v_resumed := {schema}.cancelled_members(p_id, v_withdrawn) || v_dead;
    update {schema}.job_after l set withdrawn = null  -- retry_plan still reads the links of the dead ones
     where l.parent = any (array(select unnest(v_withdrawn) except select unnest(v_dead))) and l.child + 0 = p_id;
    if v_resumed <> '{}' then
        begin
            perform {schema}.retry_job(v_resumed);
        exception when unique_violation then
            foreach v_id in array v_resumed loop
                begin
                    perform {schema}.retry_job(array[v_id]);
                exception when unique_violation then
                    null;  -- the gather reports it as failed
                end;
            end loop;
        end;
        update {schema}.job_after l set withdrawn = null where l.parent = any (v_dead) and l.child + 0 = p_id and l.withdrawn;
    end if;
end
$fn$;

-- resume_gather: lock a running job for one of its gathers, and repair the links if the gather has members.
--
-- Params   p_session, p_id, p_claims: the run. p_name, p_number: the step, which must be recorded already.
-- Returns  whether it has members. If not, the caller enqueues them and calls start_gather, in the same transaction.
--          null: the run has lost its job.
create or replace function {schema}.resume_gather(p_session bigint, p_id bigint, p_claims bigint, p_name text, p_number integer)
returns boolean
language plpgsql {pinned_scans} as $fn$
declare
    v_members bigint[];
begin
    if {schema}.lock_runs(p_session, array[p_id], array[p_claims], array[false]) is null then
        return null;
    end if;
    select s.jobs into v_members from {schema}.step s where s.job_id = p_id and s.name = p_name and s.number = p_number;
    if not found then
        raise exception 'job % has no step %', p_id, quote_literal(p_name) using errcode = '22023';
    end if;
    if v_members is not null then
        perform {schema}.link_gathered(p_id, v_members);
    end if;
    return v_members is not null;
end
$fn$;

-- gather_circle: find a member that would deadlock, because it cannot finish before the workflow p_id. Internal.
--
-- It follows what the members wait for: other jobs, and whichever job is ahead on their ordering_key. That is the key's
-- holder, or a retried job, which has an old id and may resume a gather.
-- Returns  the member, and the ordering_key on its path to p_id, if any. No row if there is no cycle.
create or replace function {schema}.gather_circle(p_id bigint, p_members bigint[]) returns table (member bigint, ordering_key text)
language plpgsql stable {pinned_joins} as $fn$
declare
    v_candidates bigint[] := p_members;
    v_half       bigint[];
    v_has_cycle  boolean;
    v_key        text;
begin
    -- One walk from all members visits each job once. Only if it reaches p_id does bisection find the member.
    v_half := v_candidates;
    loop
        with recursive reachable (id, key, first_key) as (
            select m.id, null::text collate "C", null::text collate "C" from unnest(v_half) as m (id)
             union
            select n.id, n.key, case when cardinality(v_half) = 1 then coalesce(w.first_key, n.key) end
              from reachable w
             cross join lateral (
                   select l.parent, null from {schema}.job_after l where l.child = w.id and l.withdrawn is null and w.id <> p_id
                      and exists (select from {schema}.job j where j.id = l.parent offset 0)
                    union all
                   select null, g.ordering_key from {schema}.gated g
                    where g.job_id = w.id and g.gate in ({parents_gate}, {order_gate}) and g.ordering_key is not null
                    union all
                   select h.job_id, null from {schema}.gated h
                    where h.ordering_key = w.key
                      and (h.gate is null or h.gate in ({concurrency_gate}, {rate_gate}) or (h.gate = {dead_gate} and h.ordering_hold))
                    union all
                   select f.job_id, null
                     from (select g.job_id from {schema}.gated g where g.ordering_key = w.key and g.gate = {order_gate}
                            order by g.job_id limit 100) f
                    where exists (select from {schema}.job_after l where l.child = f.job_id offset 0)) n (id, key))
        select true, w.first_key into v_has_cycle, v_key from reachable w where w.id = p_id limit 1;
        if v_has_cycle is null and cardinality(v_half) = cardinality(v_candidates) then
            return;
        elsif v_has_cycle and cardinality(v_half) = 1 then
            return query select v_half[1], v_key;
            return;
        end if;
        v_candidates := case when v_has_cycle then v_half else v_candidates[cardinality(v_half) + 1:] end;
        v_half := v_candidates[1:greatest(cardinality(v_candidates) / 2, 1)];
    end loop;
end
$fn$;

-- mark_replaced: record on own members that the workflow p_id has discarded their gather. Internal.
--
-- The mark outlives the workflow. A member that another gather still has is not marked.
-- Locks    the members that have not succeeded, in id order.
create or replace function {schema}.mark_replaced(p_id bigint, p_members bigint[]) returns void
language plpgsql {pinned_joins} as $fn$
declare
    c_mark constant jsonb := jsonb_build_object({replaced_header}, true);
begin
    if p_members = '{}' then
        return;
    end if;
    p_members := array(
        select m.id from unnest(p_members) as m (id)
         where not exists (select from {schema}.job_after l where l.parent = m.id and l.child <> p_id and l.failed = 'gather' offset 0)
        except select unnest(s.jobs) from {schema}.step s where s.job_id = p_id and s.origin is distinct from {forgotten_origin});
    perform from {schema}.job j where j.id = any (p_members) order by j.id for update;
    update {schema}.job j set headers = j.headers || c_mark
     where j.id = any (p_members) and j.headers ->> {parent_header} = p_id::text and not j.headers ? {replaced_header};
    update {schema}.dead_letter d set headers = d.headers || c_mark
     where d.id = any (p_members) and d.headers ->> {parent_header} = p_id::text and not d.headers ? {replaced_header};
end
$fn$;

-- pass_on_to_children: give the own members of the workflow p_id its tags, its fair_key, and the root of its tree. Internal.
--
-- Fair key A member without one gets it with its weight. A header marks it as inherited (fair_scheduling.sql).
-- Root     Only the jobs below the root's own children need the header.
create or replace function {schema}.pass_on_to_children(p_id bigint, p_members bigint[]) returns void
language plpgsql {pinned_joins} as $fn$
declare
    v_parent record;
    v_fair   bigint[];
begin
    select j.tags, j.fair_key, j.fair_weight,
           jsonb_strip_nulls(jsonb_build_object({root_header}, coalesce(j.headers -> {root_header}, j.headers -> {parent_header}))) as headers
      into v_parent from {schema}.job j where j.id = p_id;
    if v_parent.tags is null and v_parent.fair_key is null and v_parent.headers = '{}' then
        return;
    end if;
    with changed as (
        update {schema}.job j
           set tags = tsvector_to_array(array_to_tsvector(j.tags || v_parent.tags)),
               fair_key = coalesce(j.fair_key, v_parent.fair_key),
               fair_weight = case when j.fair_key is null then v_parent.fair_weight else j.fair_weight end,
               headers = j.headers || v_parent.headers
                         || case when j.fair_key is null and v_parent.fair_key is not null
                                 then jsonb_build_object({inherited_key_header}, 'true') else '{}' end
         where j.id = any (p_members) and j.headers ->> {parent_header} = p_id::text
        returning j.id, j.headers ? {inherited_key_header} as inherits)
    select array_agg(c.id) into v_fair from changed c where c.inherits;
    if v_fair is not null then
        update {schema}.gated g set fair_key = v_parent.fair_key where g.job_id = any (v_fair) and g.turn is null;
        perform {schema}.take_turns(v_fair);
    end if;
end
$fn$;

-- begin_gather: record the members of a gather. Internal; called by start_gather.
--
-- Params   p_members: in result order; an id repeats if two jobs had the same unique key. p_found: members that already
--          existed with that key.
-- Returns  no row on success. Otherwise a member that waits for p_id, as in gather_circle. In that case nothing is
--          recorded, and the caller must roll back.
-- Locks    that of order_links if a member can wait for another job, because two gathers could form a cycle together.
-- Rights   those of its owner, as link_gathered.
create or replace function {schema}.begin_gather(p_id bigint, p_name text, p_number integer, p_members bigint[], p_found bigint[])
returns table (member bigint, ordering_key text)
language plpgsql security definer
set search_path = pg_catalog, pg_temp {pinned_joins} as $fn$
declare
    v_joined   bigint[];
    v_may_wait bigint[] := p_found || array(
        select g.job_id from {schema}.gated g where g.job_id = any (p_members) and g.gate in ({parents_gate}, {order_gate}));
begin
    if v_may_wait <> '{}' then
        perform {schema}.yield_keys(p_id, v_may_wait);
        perform {schema}.order_links();
        return query select c.member, c.ordering_key from {schema}.gather_circle(p_id, v_may_wait) c;
        if found then
            return;
        end if;
    end if;
    perform {schema}.pass_on_to_children(p_id, p_members);
    update {schema}.step s set jobs = p_members where s.job_id = p_id and s.name = p_name and s.number = p_number;
    if p_found <> '{}' then
        v_joined := array(
            select m.id from unnest(p_found) as m (id)
             where not exists (select from {schema}.job j where j.id = m.id and j.headers ->> {parent_header} = p_id::text offset 0)
               and not exists (select from {schema}.job_after l where l.parent = m.id and l.child + 0 = p_id offset 0));
    end if;
    if exists (select from {schema}.past_step s where s.job_id = p_id) then  -- see workflows/journal/outdated.py
        perform {schema}.mark_replaced(p_id, array(select unnest(s.jobs) from {schema}.step s where s.job_id = p_id and s.origin = {forgotten_origin}));
    end if;
    perform {schema}.link_gathered(p_id, p_members);
    perform {schema}.record_children(p_id, p_name, p_members);
    if p_found <> '{}' then
        update {schema}.job_after l set joined = true where l.parent = any (v_joined) and l.child + 0 = p_id;
        update {schema}.job j set headers = j.headers - {replaced_header} where j.id = any (p_found) and j.headers ? {replaced_header};
        update {schema}.dead_letter d set headers = d.headers - {replaced_header} where d.id = any (p_found) and d.headers ? {replaced_header};
    end if;
end
$fn$;

-- start_gather: record the members of a gather and their causes. Called after resume_gather, once they are enqueued.
--
-- Params   p_seeds: for each member that the gather has created, its seed (features/causes/sql/seeds.sql), which is
--          empty if release 0.10 has recorded the step. null for the other members.
-- Returns  as begin_gather.
-- Rights   those of its owner.
create or replace function {schema}.start_gather(p_id bigint, p_name text, p_number integer, p_members bigint[], p_seeds text[])
returns table (member bigint, ordering_key text)
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
begin
    perform {schema}.record_gather(p_id, p_name, p_number, p_members, p_seeds);
    return query select * from {schema}.begin_gather(
        p_id, p_name, p_number, p_members, array(select m.id from unnest(p_members, p_seeds) as m (id, seed) where m.seed is null));
end
$fn$;

-- gathered_ends: the outcomes of members of the workflow p_id.
--
-- Returns  one row per id, in order, up to 8 MiB in total but at least one. kind and status are null if the job's
--          record is gone. value: JSON text, or null if no result is stored. owed: the job finished within the last
--          minute, and its worker is alive and has yet to store the result.
-- Expiry   An expired result is returned as long as its row exists.
-- History  Only partitions since the first gather are read and locked. For a member that finished earlier, kind is
--          null.
create or replace function {schema}.gathered_ends(p_id bigint, p_members bigint[])
returns table (id bigint, kind text, status text, value text, reason text, last_error text, owed boolean)
language plpgsql stable {pinned_joins} as $fn$
#variable_conflict use_column
declare
    c_max_bytes constant bigint := 8388608;  -- 8 MiB
    c_read      constant text := 'select jsonb_object_agg(h.id, h.kind) from {schema}.history h where h.id = any ($1) and h.finished_at >= ';
    v_bytes     bigint := 0;
    v_kinds     jsonb;
begin
    execute c_read || quote_literal(to_json(statement_timestamp() - interval '1 hour') #>> '{}') into v_kinds using p_members;
    -- Finding the first gather reads all steps, which would be quadratic if each of many gathers did it.
    if exists (select from unnest(p_members) as m (id)
                where (v_kinds ? m.id::text) is not true and not exists (select from {schema}.dead_letter d where d.id = m.id offset 0)) then
        execute c_read || quote_nullable(to_json((select min(s.began_at) - interval '1 hour' from {schema}.step s
                                                   where s.job_id = p_id and s.kind = 'jobs')) #>> '{}')
           into v_kinds using p_members;
    end if;
    foreach id in array p_members loop
        select coalesce(j.kind, d.kind, h.kind),
               case when j.id is not null then case when j.lease is null then 'queued' else 'running' end
                    when d.id is not null then d.status
                    when r.job_id is not null or h.kind is not null or l.parent is not null then 'done' end,
               case when r.owed_by is null then r.value::text end, d.reason, coalesce(j.last_error, d.last_error),
               r.owed_by is not null and r.stored_at > clock_timestamp() - interval '1 minute'
               and exists (select from {schema}.session s where s.id = r.owed_by and s.closed_at is null)
          into kind, status, value, reason, last_error, owed
          from (select gathered_ends.id) m
          left join {schema}.job j on j.id = m.id
          left join {schema}.dead_letter d on d.id = m.id
          left join {schema}.result r on r.job_id = m.id
          left join {schema}.job_after l on l.parent = m.id and l.child + 0 = p_id
         cross join lateral (select v_kinds ->> m.id::text as kind) h;
        if status is null then
            kind := (select h.kind from {schema}.done_jobs(array[gathered_ends.id]) h limit 1);
            status := case when kind is not null then 'done' end;
        end if;
        return next;
        v_bytes := v_bytes + coalesce(octet_length(value), 0) + coalesce(octet_length(last_error), 0);
        exit when v_bytes >= c_max_bytes;
    end loop;
end
$fn$;
