-- Nothing overtakes the cleanup of a descendant. A "cleanup" is the pending when_dead job of a workflow's
-- child job, or of a job further down.
--
--   who waits                      for a cleanup that
--   a retry of the workflow        is queued or running, also in its backoff
--   the next job with its keys     the same, except while it waits for a signal or a message (lent_keys.sql)
--   the workflow's when_dead job   runs or can start, so that one provider's outage delays no other refund
--
-- In job_after, `child` waits for `parent`. So in a link of a gather, `child` is the workflow.
--
-- What must hold   Nobody waits for a cleanup that is dead or held. Previews name those instead (family_notices.sql).
--                  Jobs wait at the prerequisites gate, where they have no slot, permit or ordering key.
--                  Links and timers end each wait, so supervisors of earlier releases end them too.

-- ancestors_of: the workflow that has enqueued the job p_id, the workflow of that one, and so on. Internal.
create or replace function {schema}.ancestors_of(p_id bigint) returns bigint[]
language plpgsql stable {pinned_scans} as $fn$
declare
    v_ancestors bigint[] := '{}';
    v_job       record;
begin
    loop
        select coalesce((select d.headers from {schema}.dead_letter d where d.id = p_id),
                        (select j.headers from {schema}.job j where j.id = p_id),
                        (select h.headers from {schema}.done_jobs(array[p_id]) h limit 1)) as headers into v_job;
        exit when ({failure_handlers.parent_of(v_job)} < p_id) is not true;
        p_id := {failure_handlers.parent_of(v_job)};
        v_ancestors := v_ancestors || p_id;
    end loop;
    return v_ancestors;
end
$fn$;

-- cleanups_of: the pending when_dead jobs of these jobs. Internal.
--
-- Returns  ended: the job that it follows. state: `active` if it is queued or running, `held`, or else `dead`.
create or replace function {schema}.cleanups_of(p_ids bigint[]) returns table (id bigint, ended bigint, state text)
language plpgsql stable rows 1 {pinned_joins} as $fn$
begin
    return query
    select f.id, x.id, case when not exists (select from {schema}.job j where j.id = f.id offset 0) then 'dead'
                            when x.headers -> {when_dead_header} ? 'held' then 'held' else 'active' end
      from (select j.id, j.headers from {schema}.job j where j.id = any (p_ids)
             union all select d.id, d.headers from {schema}.dead_letter d where d.id = any (p_ids)) x
     cross join lateral {schema}.pending_follow_up(x.headers) as f (id)
     where x.headers ? {when_dead_header} and f.id is not null;
end
$fn$;

-- can_proceed: whether the cleanup p_id runs, or waits only for a worker or for other cleanups. Internal.
--
-- Params   p_since: a cleanup that has failed since then does not count. In an outage, one of many is always due.
-- Limits   It gets a few seconds for a rate limit, or for permits that ordinary jobs are using.
--          A pause for `compensate_after` counts as running, unless an operator has postponed the job beyond it.
create or replace function {schema}.can_proceed(p_id bigint, p_since timestamptz) returns boolean
language plpgsql {pinned_scans} as $fn$
begin
    return exists (
        select from {schema}.job j
         where j.id = p_id
           and case when j.errors -> -1 ->> 'event' in ('failed', 'unavailable') and (j.errors -> -1 ->> 'at')::timestamptz > p_since then false
                    when j.lease is not null then true
                    else coalesce({schema}.due_at_gate(j.id), j.run_at) <= greatest(clock_timestamp(), (
                             select max(s.until) + interval '1 minute' from {schema}.step s
                              where s.job_id = j.id and s.state || '' = 'begun' and s.last_error ^@ {call_wait_prefix}))
                         and j.unknown_since is null
                         and not exists (select from {schema}.job_after l where l.child = j.id and l.failed = 'hold' offset 0)
                         and not exists (select from {schema}.queue q where q.name = j.queue and q.paused_at is not null offset 0)
                         and not {seam.is_paused(j.kind)}
                         and not exists (
                             select from {schema}.gated g
                              where g.job_id = j.id and greatest(j.created_at, p_since) < clock_timestamp() - interval '5 seconds'
                                and case g.gate when {rate_gate} then true when {concurrency_gate} then g.concurrency_limit <= (
                                    select count(*) from {schema}.gated h
                                     where h.concurrency_key = g.concurrency_key and (h.gate is null or h.gate = {rate_gate})
                                       and not exists (select from {schema}.job x where x.id = h.job_id and x.headers ? {when_dead_of_header} offset 0)) end
                             offset 0)
                         and (select bool_or(coalesce(p.detail -> 'queues' ?| array['*', j.queue], true) and (p.detail -> 'excluded_queues' ? j.queue) is not true)
                                from {schema}.parent p where p.expires_at > clock_timestamp()) is not false end);
end
$fn$;

-- ahead_of_follow_up: the cleanups that the when_dead job p_id of the workflow p_ended waits for. Internal.
--
-- Its payload still names the compensated child jobs if the workflow has been deleted.
create or replace function {schema}.ahead_of_follow_up(p_id bigint, p_ended bigint) returns bigint[]
language plpgsql {pinned_scans} as $fn$
declare
    v_since   constant timestamptz := (select j.created_at from {schema}.job j where j.id = p_id);
    v_members constant bigint[] := case when {schema}.kind_of_ended(p_ended) is null
                                        then array(select m.id from {schema}.compensated_members(p_id) m) end;
begin
    return array(select c.id from {schema}.cleanups_of(v_members || {schema}.descendants_of(v_members || p_ended)) c
                  where c.state = 'active' and {schema}.can_proceed(c.id, v_since));
end
$fn$;

-- ahead_of_retry: the cleanups below the workflow p_id, and the stopping descendants that may get one. Internal.
--
-- Params   p_retried: dead cleanups that count, because they are about to be retried too.
create or replace function {schema}.ahead_of_retry(p_id bigint, p_retried bigint[]) returns bigint[]
language plpgsql stable {pinned_joins} as $fn$
declare
    v_descendants bigint[];
begin
    if not {failure_handlers.has_gathered(p_id)} then
        return '{}';
    end if;
    v_descendants := {schema}.descendants_of(array[p_id]);
    return array(
        select c.id from {schema}.cleanups_of(v_descendants) c where c.state = 'active' or c.state = 'dead' and c.id = any (p_retried)
         union
        select j.id from {schema}.job j
         where j.id = any (v_descendants) and j.cancel_at is not null
           and (exists (select from {schema}.follow_up f where f.kind = j.kind and f.job ? 'job' offset 0) or {failure_handlers.has_gathered(j.id)}));
end
$fn$;

-- ahead_on_key: the when_dead jobs that hold the unique key of the new job p_id, unless one may need it. Internal.
create or replace function {schema}.ahead_on_key(p_id bigint, p_key text) returns bigint[]
language plpgsql stable {pinned_joins} as $fn$
begin
    if exists (select from {schema}.job j where j.id = any ({schema}.gatherers(p_id)) and {schema}.follows_up(j.headers)) then
        return '{}';  -- see yield_keys
    end if;
    return array(select j.id from {schema}.job j
                  where j.id = any ((select case when {schema}.due_at_gate(p_id) > clock_timestamp() then {schema}.key_holders(p_key, false)
                                                 else {schema}.blocking_holders(p_key, false) end)::bigint[])
                    and j.headers ? {when_dead_of_header});
end
$fn$;

-- await_cleanups: make workflows that are about to be retried wait for ahead_of_retry. Internal; called by retry_job,
-- which has locked them. ready_follow_up asks again before they leave the gate.
create or replace function {schema}.await_cleanups(p_ids bigint[]) returns void
language plpgsql {pinned_joins} as $fn$
begin
    -- An ancestor that has waited for one of these jobs to stop has a timer, and must not wait for its new run.
    delete from {schema}.job_after l
     where l.parent = any (p_ids) and case when l.failed = 'run' then l.child = any ({schema}.ancestors_of(l.parent)) end;
    insert into {schema}.job_after (parent, child, failed)
    select unnest({schema}.ahead_of_retry(g.job_id, p_ids)), g.job_id, 'run' from {schema}.gated g where g.job_id = any (p_ids)
        on conflict do nothing;
end
$fn$;

-- note_delayed_cleanups: add timers for when_dead jobs that wait for cleanups whose runs did not succeed, and for the
-- keys that those cleanups now lend. Internal; called by move_jobs.
create or replace function {schema}.note_delayed_cleanups(p_ids bigint[]) returns void
language plpgsql {pinned_joins} as $fn$
begin
    {core.add_timer({parents_gate}, l.child || ':' || l.parent)} from {schema}.job_after l
     where l.parent = any (p_ids) and l.failed = 'run'
       and exists (select from {schema}.job j where j.id = l.child and j.headers ? {when_dead_of_header} offset 0);
    if found then
        perform {schema}.announce_timer(clock_timestamp());
    end if;
    {core.add_distinct_timers(w.gate, w.key)}
      from {schema}.key_hold h
     cross join lateral (select {order_gate}, h.key where h.ordering
                          union all
                         select {parents_gate}, l.child || ':' || l.parent from {schema}.job_after l
                          where not h.ordering and l.parent = h.job_id and l.joined) w (gate, key)
     where h.job_id = any (p_ids) and {schema}.lends_key(h.job_id, h.ended);
    if found then
        perform {schema}.announce_timer(clock_timestamp());
    end if;
end
$fn$;

-- skip_delayed_cleanups: stop the when_dead job p_id from waiting for cleanups that cannot proceed. Internal; called by
-- pass_child, which has locked the job.
--
-- Params   p_cleanups: the ones to check; null: all, and again in a few seconds, because a pause adds no timer.
-- Rights   those of its owner.
create or replace function {schema}.skip_delayed_cleanups(p_id bigint, p_cleanups bigint[]) returns void
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_joins} as $fn$
declare
    v_since   constant timestamptz := (select j.created_at from {schema}.job j where j.id = p_id);
    v_awaited constant bigint[] := array(
        select j.id from {schema}.job j
         where j.id = any (coalesce(p_cleanups, array(select l.parent from {schema}.job_after l where l.child = p_id and l.failed = 'run')))
           and j.headers ? {when_dead_of_header});
    v_delayed constant bigint[] := array(select a.id from unnest(v_awaited) as a (id) where not {schema}.can_proceed(a.id, v_since));
begin
    delete from {schema}.job_after l where l.parent = any (v_delayed) and l.child + 0 = p_id and l.failed = 'run';
    if p_cleanups is null and cardinality(v_delayed) < cardinality(v_awaited) then  -- aligned, so that timers do not multiply
        {core.add_timer_at(date_bin('5 seconds', clock_timestamp(), 'epoch') + interval '5 seconds', {parents_gate}, p_id::text)};
    end if;
end
$fn$;

-- reserve_for_cleanups: let cleanups hold the keys of the failed workflows above them (reserved_keys.sql). Internal.
--
-- Params   p_ids: jobs that have just failed, or whose compensation is no longer held. Each may be such a workflow, or
--          the descendant of one. A retried workflow that still waits counts as failed.
-- Rights   as reserve_keys.
create or replace function {schema}.reserve_for_cleanups(p_ids bigint[]) returns void
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_joins} as $fn$
declare
    v_workflows constant bigint[] := array(
        select i.id from unnest(p_ids) as i (id)
         where case when {failure_handlers.has_gathered(i.id)} then exists (select from {schema}.keys_to_reserve(i.id)) end);
    v_children  constant bigint[] := array(
        select d.id from {schema}.dead_letter d where d.id = any (p_ids) and d.headers ?& array[{parent_header}, {when_dead_header}]);
begin
    if v_workflows || v_children = '{}' then
        return;
    end if;
    with holds as materialized (
        select k.key, k.ordering, p.cleanup, p.workflow
          from (select w.id, c.id, c.state from unnest(v_workflows) as w (id), {schema}.cleanups_of({schema}.descendants_of(array[w.id])) c
                 union
                select unnest({schema}.ancestors_of(c.ended)), c.id, c.state from {schema}.cleanups_of(v_children) c) p (workflow, cleanup, state)
         cross join lateral {schema}.keys_to_reserve(p.workflow) k
         where p.state = 'active'),
    linked as (
        insert into {schema}.job_after (parent, child, failed)
        select h.cleanup, h.workflow, 'run' from holds h where exists (select from {schema}.dead_letter d where d.id = h.workflow offset 0)
            on conflict do nothing)
    insert into {schema}.key_hold (key, ordering, job_id, ended) select * from holds on conflict do nothing;
end
$fn$;

-- keys_to_reserve: the keys that a workflow has given up by failing, and has not taken back yet. Internal.
create or replace function {schema}.keys_to_reserve(p_id bigint) returns table (key text, ordering boolean)
language plpgsql stable rows 1 {pinned_scans} as $fn$
begin
    return query
    select k.key::text, k.ordering
      from (select g.ordering_key, true from {schema}.gated g
             where g.job_id = p_id and (g.gate = {parents_gate} or exists (select from {schema}.dead_letter d where d.id = p_id))
             union all
            select {schema}.key_of(d.id, d.unique_key), false from {schema}.dead_letter d where d.id = p_id) k (key, ordering)
     where k.key is not null;
end
$fn$;
