-- Failure handlers (when_dead). The job that runs one is enqueued when another job is dead or cancelled.
--
--   a supervisor declares it --> follow_up      bury_jobs --follow_up_jobs--> its job, in the same transaction
--   it waits for child jobs to stop (ready_follow_up)      a retry of the failed job waits for it (await_follow_ups)
--
-- What must hold   Nothing in the failed job's data can make this enqueue fail, or that job could never finish.
--                  A job that has begun steps does not run again until its when_dead job has succeeded or is deleted.
-- Headers          The failed job and its when_dead job each have the other's id in a header (core/model/steps.py).

-- declare_follow_ups: store the failure handlers of each kind. Internal; called by declare_kinds.
--
-- Params   p_kinds: a JSON object that maps each kind to its value for follow_up.job, or to null for no row. The value
--          has `job` and `parameter` for a when_dead handler, the same two keys under `on_failure` for an on_failure
--          handler, and `compensates`, the names of the steps in `compensate=`.
--          `needs_result` has those whose compensation does not accept None. `version` is that of a workflow.
--          With `pass_on_priority`, the when_dead job gets the priority of the failed job.
create or replace function {schema}.declare_follow_ups(p_kinds jsonb) returns void
language sql as $fn$
    with deleted as (delete from {schema}.follow_up f where p_kinds -> f.kind = 'null')
    insert into {schema}.follow_up as f (kind, job)
    select k.kind, k.job from jsonb_each(p_kinds) as k (kind, job)
     where k.job <> 'null' and not exists (select from {schema}.follow_up o where o.kind = k.kind and o.job = k.job)
        on conflict (kind) do update set job = excluded.job
$fn$;

-- ready_follow_up: called before a job leaves the prerequisites gate. A when_dead job waits until the failed job's
-- child jobs have stopped, and then gets their outcomes in its payload. Any job may also have to wait for cleanups that
-- were enqueued meanwhile (descendants.sql). Internal; the caller has locked the job.
--
-- Returns  whether the job may leave the gate.
-- Rights   those of its owner: a worker may not add links.
create or replace function {schema}.ready_follow_up(p_id bigint) returns boolean
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
declare
    v_failed_id bigint;
    v_children  jsonb;
    v_job       record;
    v_waits     boolean;
begin
    select j.claims, j.headers, j.unique_key, {schema}.key_of(j.id, j.unique_key) as key into v_job from {schema}.job j where j.id = p_id;
    if v_job.unique_key is null and v_job.key is not null then
        if not {schema}.take_unique_key(p_id, v_job.key) then
            return false;
        end if;
    elsif v_job.key is null and exists (select from {schema}.backfill_turn t where t.job_id = p_id) then
        return {schema}.take_backfill_turn(p_id);
    end if;
    v_failed_id := case when v_job.claims = 0 then {failure_handlers.ended_of(v_job)} end;
    if v_failed_id is null then
        if (case when v_job.claims > 0 then {schema}.wait_behind(p_id, {schema}.ahead_of_retry(p_id, '{}'))
                 when v_job.key is not null then {schema}.wait_for_key(p_id, {schema}.ahead_on_key(p_id, v_job.key)) end) then
            return false;
        end if;
        if exists (select from {schema}.past_step s where s.job_id = p_id) then
            perform {schema}.note_dependent_work(p_id);
        end if;
        return true;
    end if;
    v_waits := {schema}.wait_behind(p_id, {schema}.unstopped(v_failed_id));  -- first, so that no child stops unnoticed
    perform {schema}.describe_children(p_id, v_failed_id);
    perform {schema}.describe_sagas(p_id);
    if v_waits then
        return false;
    end if;
    v_children := {schema}.ended_jobs(v_failed_id);
    update {schema}.job j set payload = jsonb_set(j.payload, array[(select min(k) from jsonb_object_keys(j.payload) k), 'jobs'], v_children)
     where j.id = p_id and v_children <> '[]';
    return not {schema}.wait_behind(p_id, {schema}.ahead_of_follow_up(p_id, v_failed_id));
end
$fn$;

-- follow_up_jobs: enqueue the when_dead jobs of jobs that just moved to dead_letter. Internal; called by bury_jobs.
--
-- Once     A retried job that fails again without running gets no second when_dead job while the first is pending.
-- Headers  The when_dead job inherits the job's tags and its headers (passed_on).
-- Permits  If the job has run, a when_dead job with no concurrency_key inherits the job's and goes first. Like any job,
--          it gives up its permit while it waits, so failing when_dead jobs cannot exhaust a shared key.
-- Celery   The when_dead job of a task goes to the task's queue, and a purged task gets none (celery/sql/inspect.sql).
-- Rights   those of its owner: a worker may not add rows to job.
create or replace function {schema}.follow_up_jobs(p_ids bigint[]) returns void
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_joins} as $fn$
declare
    v_failed_ids    bigint[];
    v_jobs          jsonb;
    v_when_dead_ids bigint[];
begin
    select array_agg(d.id order by d.id),
           jsonb_agg(jsonb_set(f.job, array['job'], {schema}.celery_follow_up(f.job -> 'job', d.queue) || coalesce(k.permit, '{}')
                               || case when f.job ? 'pass_on_priority' then jsonb_build_object('priority', d.priority) else '{}' end) order by d.id)
      into v_failed_ids, v_jobs
      from {schema}.dead_letter d join {schema}.follow_up f on f.kind = d.kind and f.job ? 'job'
      left join lateral (
           select jsonb_build_object('concurrency_key', g.concurrency_key, 'concurrency_limit', g.concurrency_limit) as permit
             from {schema}.gated g
            where g.job_id = d.id and g.concurrency_key is not null and d.claims > 0
              and f.job -> 'job' ->> 'concurrency_key' is null offset 0) k on true
     where d.id = any (p_ids) and (d.errors -> -1 ? 'purged') is not true and d.reason <> 'replaced'
       and not {failure_handlers.has_pending_when_dead(d)} and not {failure_handlers.awaits_choice(d)} and not {failure_handlers.is_cleanup_skipped(d)};
    if v_failed_ids is null then
        return;
    end if;
    -- The payloads are written afterwards, because with the steps they may exceed the limit of an enqueue.
    v_when_dead_ids := array(select a.id from {schema}.enqueue_many((select jsonb_agg(e.job -> 'job' order by e.ord)
                         from jsonb_array_elements(v_jobs) with ordinality as e (job, ord))) a order by a.ord);
    update {schema}.gated g
       set priority = {min_priority},
           due_at = least(g.due_at, (select min(w.due_at) - interval '1 microsecond' from {schema}.gated w
                                      where w.concurrency_key = g.concurrency_key and w.gate = {concurrency_gate}))
      from unnest(v_failed_ids, v_when_dead_ids) as n (ended, added)
     where g.job_id = any (v_when_dead_ids) and g.job_id = n.added and g.due_at <= clock_timestamp()
       and g.concurrency_key = (select e.concurrency_key from {schema}.gated e where e.job_id = n.ended);
    with filled as (
        update {schema}.job j
           set payload = jsonb_build_object(v_jobs -> (n.ord::integer - 1) ->> 'parameter', s.ended),
               tags = case when d.tags is null then j.tags
                           else tsvector_to_array(array_to_tsvector(j.tags || d.tags)) end,
               headers = jsonb_build_object({when_dead_of_header}, d.id) || {schema}.passed_on(d.headers) || {failure_handlers.root_for_handler(d)}
          from unnest(v_failed_ids, v_when_dead_ids) with ordinality as n (ended, added, ord)
          join {schema}.dead_letter d on d.id = n.ended
         cross join lateral {schema}.as_ended(d) as s (ended)
         where j.id = n.added
        returning d.id as ended, j.id as added,
                  s.ended -> 'steps' <> '[]' or s.ended -> 'unfinished' <> '[]' or s.ended -> 'gathers' <> '[]' as has_steps)
    update {schema}.dead_letter d
       set headers = d.headers || jsonb_build_object({when_dead_header}, jsonb_build_object('id', f.added, 'claims', d.claims, 'steps', f.has_steps))
      from filled f where d.id = f.ended;
    perform {schema}.record_failures('when_dead', v_failed_ids, v_when_dead_ids);
    perform case when {schema}.must_hold(n.ended) then {schema}.hold_compensation(n.ended, n.added)
                 when exists (select from {schema}.job_after l where l.child = n.ended offset 0) or {failure_handlers.has_gathered(n.ended)}
                 then {schema}.ready_follow_up(n.added) end
       from unnest(v_failed_ids, v_when_dead_ids) as n (ended, added);
end
$fn$;

-- catch_up_follow_ups: enqueue the failure handlers of jobs that failed just before the handlers were declared. A
-- starting supervisor expires jobs and reaps sessions before its workers have reported their handlers.
--
-- Params   p_since: when the supervisor started.
-- Locks    the dead_letter rows of those jobs, in id order.
-- Rights   those of its owner.
create or replace function {schema}.catch_up_follow_ups(p_kinds text[], p_since timestamptz) returns void
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_joins} as $fn$
declare
    v_on_failure_kinds constant text[] := array(select f.kind from {schema}.follow_up f where f.kind = any (p_kinds) and f.job ? 'on_failure');
begin
    if v_on_failure_kinds <> '{}' then
        perform {schema}.add_alerts(array(
            select d.id from {schema}.dead_letter d
             where d.finished_at >= p_since and d.kind = any (v_on_failure_kinds) and d.status || '' = 'dead'
               and d.headers -> {on_failure_header} -> 'claims' is distinct from to_jsonb(d.claims)
             order by d.id for update));
    end if;
    p_kinds := array(select f.kind from {schema}.follow_up f where f.kind = any (p_kinds) and f.job ? 'job');
    if p_kinds <> '{}' then
        perform {schema}.follow_up_jobs(array(
            select d.id from {schema}.dead_letter d
             where d.finished_at >= p_since and d.kind = any (p_kinds) and d.reason <> 'committed'
               and d.headers -> {when_dead_header} -> 'claims' is distinct from to_jsonb(d.claims)
             order by d.id for update));
    end if;
end
$fn$;

-- await_follow_ups: make jobs that are being retried wait for their when_dead jobs. Internal; called by retry_job.
--
-- A when_dead job that was given steps may compensate them, so it must succeed first. Any other only has to finish.
-- Locks    the dead_letter rows of those jobs, in id order.
create or replace function {schema}.await_follow_ups(p_ids bigint[]) returns void
language plpgsql {pinned_joins} as $fn$
begin
    with waits as materialized (
        select d.id, {schema}.pending_follow_up(d.headers) as follow_up,
               d.headers -> {when_dead_header} -> 'steps' = 'true'
               or exists (select from {schema}.step s where s.job_id = d.id and s.kind = 'step' offset 0) as holds
          from {schema}.dead_letter d where d.id = any (p_ids) and d.headers ? {when_dead_header}
         order by d.id for update),
    linked as (
        insert into {schema}.job_after (parent, child, failed)
        select w.follow_up, w.id, case when w.holds then 'hold' else 'run' end from waits w where w.follow_up <> w.id
            on conflict (parent, child) do update set failed = excluded.failed)
    insert into {schema}.gated (job_id, gate, due_at)
    select w.id, {dead_gate}, clock_timestamp() from waits w where w.follow_up <> w.id
        on conflict do nothing;
    -- reserve_keys linked some jobs to when_dead jobs that have finished since. No gate would remove those links.
    delete from {schema}.job_after l
     where l.child = any (array(select d.id from {schema}.dead_letter d where d.id = any (p_ids) and d.headers ? {when_dead_header}))
       and l.failed = 'run' and not exists (select from {schema}.gated g where g.job_id = l.child offset 0);
end
$fn$;

-- untagged_children: the child jobs among the members of the workflow p_id that are gone, and have a result without
-- tags. Internal.
--
-- Nothing says any more whose child such a job was. A member that was joined by its unique key is told by any sign of
-- another origin: an earlier id, a link, a cause, or a result that was stored when tags were already kept.
create or replace function {schema}.untagged_children(p_id bigint, p_members bigint[]) returns setof bigint
language plpgsql stable {pinned_joins} as $fn$
declare
    c_ids constant bigint[] := array(
        select r.job_id from {schema}.result r
         where r.job_id = any (p_members) and r.job_id - p_id > 0
           and r.stored_at < (select m.applied_at from {schema}.migration m where m.version = 72)
           and not exists (select from {schema}.kept_tags k where k.job_id = r.job_id offset 0)
           and not exists (select from {schema}.job_after l where l.parent = r.job_id and l.child + 0 = p_id and l.joined offset 0)
           and not exists (select from {schema}.job_after l where l.parent = r.job_id and l.child <> p_id and l.joined is null offset 0)
           and not exists (select from {schema}.cause c where c.job_id = r.job_id and c.parent is distinct from p_id offset 0));
begin
    return query select unnest(c_ids) except select h.id from {schema}.done_jobs(c_ids) h;
end
$fn$;

-- bequeath_tags: copy the tags of jobs being deleted to their failure handlers and own child jobs, so that deleting by
-- tag still finds those. Those that were stored under the rules of release 0.3.0 have not inherited tags. Internal.
--
-- An unfinished failure handler without the tags is left out. Deleting it could lose a refund that nobody has selected.
-- A child job that has left the history before release 0.12 could keep its tags gets them in kept_tags.
create or replace function {schema}.bequeath_tags(p_ids bigint[]) returns void
language plpgsql {pinned_joins} as $fn$
declare
    r       record;
    v_heirs bigint[];
begin
    for r in
        select x.id, x.tags, f.id as follow_up,
               array(select unnest(s.jobs) from {schema}.step s where s.job_id = x.id
                      union select unnest(s.jobs) from {schema}.past_step s where s.job_id = x.id
                      union select unnest(e.jobs) from json_to_recordset(x.steps) as e (jobs bigint[])
                      union select c.job_id from {schema}.cause c where c.parent = x.id and (c.type = 'gather') = true) as members
          from (select j.id, j.tags, j.headers, null::json as steps from {schema}.job j where j.id = any (p_ids)
                 union all select d.id, d.tags, d.headers, null from {schema}.dead_letter d where d.id = any (p_ids)
                 union all select h.id, h.tags, h.headers, h.steps from {schema}.done_jobs(p_ids) h
                 union all select k.job_id, k.tags, null, null from {schema}.kept_tags k
                            where k.job_id = any ({schema}.gone_with_tags(p_ids, '{}'))) x
         cross join lateral (select substring(x.headers -> {when_dead_header} ->> 'id' from '^[0-9]{1,18}$')::bigint) as f (id)
         where x.tags <> '{}'
    loop
        if exists (select from {schema}.job j where j.id = r.follow_up) then
            r.follow_up := null;
        end if;
        continue when r.members = '{}' and r.follow_up is null;
        perform {schema}.keep_tags(array_agg(row(c.id, null, r.tags, null)::{schema}.kept_tags), false)
           from {schema}.untagged_children(r.id, r.members) as c (id) having count(*) > 0;
        loop  -- a job that moves to another table meanwhile is missed once
            v_heirs := array(
                select j.id from {schema}.jobs_of(r.members || r.follow_up) j
                 where (j.tags @> r.tags) is not true
                   and (r.id::text in (j.headers ->> {parent_header}, j.headers ->> {when_dead_of_header})
                        or j.id = r.follow_up and j.headers is null));
            exit when v_heirs = '{}';
            perform from {schema}.job j where j.id = any (v_heirs) order by j.id for update;  -- see db/README.md
            update {schema}.job j set tags = tsvector_to_array(array_to_tsvector(j.tags || r.tags)) where j.id = any (v_heirs);
            update {schema}.dead_letter d set tags = tsvector_to_array(array_to_tsvector(d.tags || r.tags)) where d.id = any (v_heirs);
            execute 'update {schema}.history h set tags = tsvector_to_array(array_to_tsvector(h.tags || $3))
                      where h.id = any ($1) and cardinality($2) > 0 and h.finished_at = any ($2)'
              using v_heirs, {schema}.done_at(v_heirs), r.tags;
        end loop;
    end loop;
end
$fn$;
