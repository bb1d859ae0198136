-- Keeping a failed job's keys until its cleanup is over. A dead or cancelled job can leave child jobs that are still
-- stopping, a when_dead job, and those of its descendants (descendants.sql). The next job with its
-- ordering_key or unique_key waits for them.
--
-- In job_after, `child` waits for `parent`. So in a link of a gather, `child` is the workflow, and `parent` is one of
-- its child jobs. In key_hold, job_id holds the key on behalf of the failed job `ended`.
--
--   bury_jobs --reserve_keys--> key_hold --the holder finishes: parents_ended --release_keys--> the key's next job
--
-- What must hold   A row of key_hold counts only while its job is queued or running. That job is a parent in job_after,
--                  so finishing it calls parents_ended. If that misses the row, a timer rechecks the key within 10
--                  seconds.
--                  A hold never rejects an enqueue, and never blocks a when_dead job's own child jobs.

-- unstopped: the descendants of p_id that were cancelled with it, and are still queued or running. Internal.
--
-- One that an operator has retried is not stopping, and its link is no longer withdrawn. Neither are the links that
-- cancel_unwanted has yet to reach.
create or replace function {schema}.unstopped(p_id bigint) returns bigint[]
language plpgsql stable {pinned_joins} as $fn$
begin
    return array(
        with recursive descendants (id, is_unfinished) as (
            select p_id, false
             union
            select l.parent, m.is_unfinished
              from descendants o
              join lateral (select x.* from {schema}.job_after x where x.child = o.id offset 0) l on l.failed = 'gather'
             cross join lateral (select true as is_unfinished, j.headers, j.cancel_at from {schema}.job j where j.id = l.parent
                                  union all
                                 select false, d.headers, d.finished_at from {schema}.dead_letter d
                                  where d.id = l.parent and (d.status = 'cancelled' or d.reason = 'deadline') offset 0) m
             where m.headers ->> {parent_header} = o.id::text
               and (m.cancel_at is not null or l.withdrawn or o.is_unfinished or current_setting('pg_supervisor.cancelling', true) = 'on')
               and (m.cancel_at is not null or not exists (  -- a child that another job also gathers keeps running
                    select from {schema}.job_after x cross join lateral (select from {schema}.job j where j.id = x.child offset 0) waits
                     where x.parent = l.parent and x.child <> o.id and x.failed = 'gather' and x.withdrawn is null offset 0)))
        select o.id from descendants o where o.is_unfinished);
end
$fn$;

-- park_behind_links: put a job at the prerequisites gate. Internal; the caller has inserted or locked it.
create or replace function {schema}.park_behind_links(p_id bigint) returns void
language plpgsql as $fn$
begin
    insert into {schema}.gated (job_id, gate, due_at, fair_key)
    select j.id, {parents_gate}, j.run_at, j.fair_key from {schema}.job j where j.id = p_id
        on conflict (job_id) do update set gate = excluded.gate;
    update {schema}.job j set gated = true, run_at = {parked_at} where j.id = p_id;
    perform {schema}.announce_timer({schema}.add_gate_timers(array[p_id]));
end
$fn$;

-- wait_behind: block a job until p_parents finish, successfully or not. Internal; the caller has inserted or locked it.
--
-- Returns  false if p_parents is empty.
create or replace function {schema}.wait_behind(p_id bigint, p_parents bigint[]) returns boolean
language plpgsql as $fn$
begin
    if p_parents = '{}' then
        return false;
    end if;
    insert into {schema}.job_after (parent, child, failed) select unnest(p_parents), p_id, 'run' on conflict do nothing;
    perform {schema}.park_behind_links(p_id);
    return true;
end
$fn$;

-- reserve_keys: pass the keys of newly dead or cancelled jobs to their cleanup jobs. Internal; called by bury_jobs.
--
-- A job that never ran has nothing to clean up. A dead job's child jobs continue independently, unless it has a
-- when_dead job or missed its deadline.
-- A retried workflow may have left its unique_key to a job that waits for it (withdraw_held). That job now waits for
-- the cleanup jobs.
-- Rights   those of its owner: a worker may not add links.
create or replace function {schema}.reserve_keys(p_ids bigint[]) returns void
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_joins} as $fn$
begin
    with ended as materialized (
        select d.id, k.key, k.ordering, {schema}.pending_follow_up(d.headers) as follow_up
          from {schema}.dead_letter d
         cross join lateral (values ((select g.ordering_key from {schema}.gated g where g.job_id = d.id), true),
                                    (coalesce({schema}.key_of(d.id, d.unique_key),
                                              (select min(h.key) from {schema}.key_hold h
                                                where h.job_id = d.id and h.ended = d.id)), false)) as k (key, ordering)
         where d.id = any (p_ids) and d.claims > 0 and k.key is not null
           and (d.status = 'cancelled' or d.reason = 'deadline' or d.headers ? {when_dead_header})),
    linked as (
        insert into {schema}.job_after (parent, child, failed) select e.follow_up, e.id, 'run' from ended e where e.follow_up <> e.id
            on conflict do nothing)
    insert into {schema}.key_hold (key, ordering, job_id, ended)
    select e.key, e.ordering, w.id, e.id
      from ended e
     cross join lateral unnest(case when e.follow_up is null then {schema}.unstopped(e.id) else array[e.follow_up] end) as w (id)
        on conflict do nothing;
    insert into {schema}.job_after (parent, child, failed, joined)
    select w.job_id, l.child, 'run', true
      from {schema}.key_hold h
     cross join lateral (select x.job_id from {schema}.key_hold x
                          where x.key = h.key and not x.ordering and x.ended = h.ended
                            and x.job_id <> h.job_id offset 0) w
     cross join lateral (select x.child from {schema}.job_after x
                          where x.parent = h.job_id and x.failed = 'run' offset 0) l
     where h.job_id = any (p_ids) and h.ended = h.job_id
       and exists (select from {schema}.job j
                    where j.id = l.child and {schema}.key_of(j.id, j.unique_key) = h.key offset 0)
        on conflict do nothing;
end
$fn$;

-- release_keys: release the keys that these jobs hold on behalf of failed jobs. Internal.
--
-- Params   p_keys: only these keys; null: all.
create or replace function {schema}.release_keys(p_ids bigint[], p_keys text[]) returns void
language plpgsql {pinned_scans} as $fn$
declare
    v_ordering_keys text[];
begin
    with deleted as (
        delete from {schema}.key_hold h where h.job_id = any (p_ids) and (p_keys is null or h.key = any (p_keys)) returning h.*)
    select array_agg(g.key) into v_ordering_keys from deleted g where g.ordering;
    perform {schema}.freed(v_ordering_keys, null);
end
$fn$;

-- yield_keys: stop the child jobs of p_id from waiting for a key that p_id or one of its ancestors holds. Internal.
create or replace function {schema}.yield_keys(p_id bigint, p_members bigint[]) returns void
language plpgsql {pinned_joins} as $fn$
declare
    v_holders bigint[] := array(
        with recursive ancestors (id) as (
            select p_id union select l.child from ancestors a
              join lateral (select x.* from {schema}.job_after x where x.parent = a.id offset 0) l on l.failed = 'gather')
        select a.id from ancestors a where exists (select from {schema}.key_hold h where h.job_id = a.id offset 0));
begin
    if v_holders <> '{}' then
        perform {schema}.release_keys(v_holders, array(select g.ordering_key from {schema}.gated g where g.job_id = any (p_members)));
        with deleted as (
            delete from {schema}.job_after l
             where l.child = any (p_members) and l.failed = 'run'
               and l.parent = any (v_holders || array(  -- another holder of the key may be waiting for this one
                       select unnest({schema}.key_holders(h.key, false)) from {schema}.key_hold h where h.job_id = any (v_holders) and not h.ordering))
            returning l.child)
        {core.add_timer({parents_gate}, g.child)} from deleted g;
    end if;
end
$fn$;

-- key_holders: the queued or running jobs that hold a key on behalf of a failed job. Internal.
create or replace function {schema}.key_holders(p_key text, p_ordering boolean) returns bigint[]
language sql stable {pinned_scans} as $fn$
    select array(select h.job_id from {schema}.key_hold h
                  where h.key = p_key and h.ordering = p_ordering and exists (select from {schema}.job j where j.id = h.job_id offset 0))
$fn$;

-- wait_for_key: as wait_behind, for the holders of the job's unique_key. Internal.
--
-- The new links are `joined`, so that they can be told from those that the job's `after` asks for (lent_keys.sql).
-- The job keeps its place in the line of its ordering_key, by a row of key_hold on its own behalf (is_rejoining).
create or replace function {schema}.wait_for_key(p_id bigint, p_holders bigint[]) returns boolean
language plpgsql as $fn$
begin
    insert into {schema}.job_after (parent, child, failed, joined) select unnest(p_holders), p_id, 'run', true on conflict do nothing;
    if p_holders <> '{}' then
        insert into {schema}.key_hold (key, ordering, job_id, ended)
        select g.ordering_key, true, p_id, p_id from {schema}.gated g where g.job_id = p_id and num_nonnulls(g.ordering_key) = 1
            on conflict do nothing;
    end if;
    return {schema}.wait_behind(p_id, p_holders);
end
$fn$;

-- is_rejoining: whether a job's wait for its unique_key is over, and it has yet to reach the gate of p_key. Internal.
--
-- Only then must that gate wait for it. Any earlier, it could block the jobs that it waits for.
create or replace function {schema}.is_rejoining(p_id bigint, p_key text) returns boolean
language plpgsql stable {pinned_joins} as $fn$
begin
    return (select g.gate = {parents_gate} and g.ordering_key = p_key from {schema}.gated g where g.job_id = p_id) is true
       and not exists (select from {schema}.job_after l
                        where l.child = p_id and l.failed <> 'gather'
                          and (l.failed <> 'run' or exists (select from {schema}.job j where j.id = l.parent offset 0)));
end
$fn$;

-- await_key: block a new job until the cleanup jobs that hold its unique_key finish. Internal; called by add_keyed.
create or replace function {schema}.await_key(p_id bigint, p_key text) returns boolean
language sql as $fn$
    select {schema}.wait_for_key(p_id, array_remove({schema}.key_holders(p_key, false), p_id))
$fn$;

-- yield_orders: take these ordering keys from holders whose own descendants need them. Internal.
--
-- The cleanup of a child job can get a workflow's key after it has begun to gather, which is too late for yield_keys.
-- Rights   those of its owner.
create or replace function {schema}.yield_orders(p_keys text[]) returns void
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_joins} as $fn$
begin
    delete from {schema}.key_hold h
     where h.key = any (p_keys) and h.ordering
       and case when exists (select from {schema}.job_after l where l.child = h.job_id and l.failed = 'gather' offset 0)
                 and exists (select from {schema}.job j where j.id = h.job_id and j.headers ? {when_dead_of_header} offset 0)
                then h.key in (select g.ordering_key from {schema}.gated g where g.job_id = any ({schema}.descendants_of(array[h.job_id])) offset 0) end;
end
$fn$;

-- unheld_orders: the given ordering keys that are not held on behalf of a failed job. Internal; called by pass_order.
create or replace function {schema}.unheld_orders(p_keys text[]) returns text[]
language plpgsql {pinned_scans} as $fn$
declare
    v_held_keys text[];
begin
    perform {schema}.yield_orders(p_keys);
    v_held_keys := array(select k from unnest(p_keys) k where {schema}.blocking_holders(k, true) <> '{}');
    -- Aligning the time makes all timers for one key coincide, so they do not multiply.
    {core.add_timer_at(date_bin('10 seconds', clock_timestamp(), 'epoch') + interval '10 seconds', {order_gate}, k)}
      from unnest(v_held_keys) k
     where exists (select from {schema}.gated g where g.ordering_key = k and g.gate = {order_gate} offset 0);
    return array(select k from unnest(p_keys) k where k <> all (v_held_keys));
end
$fn$;
