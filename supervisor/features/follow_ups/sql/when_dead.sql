-- Failure handlers (when_dead). A "follow-up" is the job that runs one, enqueued when another job is dead or cancelled.
--
--   a supervisor declares it --> follow_up      bury_jobs --follow_up_jobs--> the follow-up, in the same transaction
--   it waits for child jobs to stop (ready_follow_up)      a retry of the failed job waits for it (await_follow_ups)
--
-- What must hold   Nothing in the failed job's data can make this enqueue fail, or that job could never finish.
--                  A job that has begun steps does not run again until its follow-up has succeeded or is deleted.
-- Headers          The failed job and its follow-up each have the other's id in a header (model/steps.py).

-- declare_follow_ups: store the failure handlers of each kind. Internal; called by declare_kinds.
--
-- Params   p_kinds: a JSON object that maps each kind to its value for follow_up.job, or to null for no row. The value
--          has `job` and `parameter` for a when_dead handler, the same two keys under `on_failure` for an on_failure
--          handler, and optionally `as_0_3` (keeps_follow_ups).
create or replace function {schema}.declare_follow_ups(p_kinds jsonb) returns void
language sql as $fn$
    with gone as (delete from {schema}.follow_up f where p_kinds -> f.kind = 'null')
    insert into {schema}.follow_up as f (kind, job)
    select k.kind, k.job from jsonb_each(p_kinds) as k (kind, job)
     where k.job <> 'null' and not exists (select from {schema}.follow_up o where o.kind = k.kind and o.job = k.job)
        on conflict (kind) do update set job = excluded.job
$fn$;

-- keeps_follow_ups: whether a kind keeps the failure handling of release 0.3.0 (model/follow_up_rules.py). Internal.
--
-- The kind's declaration decides. Workers of earlier releases send none, and then the database's expected release does.
create or replace function {schema}.keeps_follow_ups(p_kind text) returns boolean
language sql stable as $fn$
    select coalesce((select f.job -> 'as_0_3' = 'true' from {schema}.follow_up f where f.kind = p_kind),
                    (select min(m.as_release) = {exact_release} and max(m.as_release) = any ({keep_follow_ups}) from {schema}.migration m),
                    false)
$fn$;

-- kind_of_ended: the kind of a failed job, which may have been retried since; null if it is gone. Internal.
create or replace function {schema}.kind_of_ended(p_id bigint) returns text
language sql stable as $fn$
    select coalesce((select d.kind from {schema}.dead_letter d where d.id = p_id), (select j.kind from {schema}.job j where j.id = p_id))
$fn$;

-- pending_follow_up: the follow-up named in these headers, unless it has succeeded or is gone. Internal.
create or replace function {schema}.pending_follow_up(p_headers jsonb) returns bigint
language sql stable as $fn$
    select f.id
      from (select case when p_headers -> {follow_up_header} ->> 'id' ~ '^[0-9]{1,18}$'
                        then (p_headers -> {follow_up_header} ->> 'id')::bigint end as id offset 0) f
     where exists (select from {schema}.job j where j.id = f.id) or exists (select from {schema}.dead_letter d where d.id = f.id)
$fn$;

-- follows_up: whether a job with these headers is a follow-up or a descendant of one. Cancelling by filter skips such
-- jobs, except under the rules of release 0.3.0.
create or replace function {schema}.follows_up(p_headers jsonb) returns boolean
language plpgsql stable {pinned_scans} as $fn$
begin
    for depth in 1 .. 100 loop
        exit when p_headers ? {follows_header} or (p_headers ->> {parent_header} ~ '^[0-9]{1,18}$') is not true;
        select j.headers into p_headers from {schema}.job j where j.id = (p_headers ->> {parent_header})::bigint;
    end loop;
    if (p_headers ->> {follows_header} ~ '^[0-9]{1,18}$') is not true then
        return false;
    end if;
    return not {schema}.keeps_follow_ups({schema}.kind_of_ended((p_headers ->> {follows_header})::bigint));
end
$fn$;

-- as_stored: wrap a JSON text for a follow-up's payload. Internal.
--
-- It stays a string, because jsonb would reorder keys and cannot hold a NUL. An encrypted value becomes an object, so
-- that key rotation finds it.
create or replace function {schema}.as_stored(p_value text) returns jsonb
language sql immutable as $fn$
    select case when p_value ~ ('^' || {encrypted_start} || '[A-Za-z0-9_=-]+"[}]$') then p_value::jsonb
                else to_jsonb(coalesce(p_value, 'null')) end
$fn$;

-- ended_jobs: a failed workflow's child jobs and their outcomes, for its follow-up. Internal.
--
-- Results  are omitted beyond a total of 8 MiB.
create or replace function {schema}.ended_jobs(p_id bigint) returns jsonb
language plpgsql stable {pinned_scans} as $fn$
declare
    v_left bigint[] := array(select l.parent from {schema}.job_after l where l.child = p_id and l.failed = 'gather'
                              order by l.parent + 0 limit 50000);
    v_jobs jsonb := '[]';
    v_part jsonb;
begin
    while v_left <> '{}' loop
        select jsonb_agg(jsonb_strip_nulls(jsonb_build_object(
                   'id', e.id, 'kind', e.kind, 'status', e.status,
                   'stored', case when v_jobs = '[]' and octet_length(e.value) <= 8388608 then {schema}.as_stored(e.value) end)))
          into v_part from {schema}.gathered_ends(p_id, v_left) e;
        v_jobs := v_jobs || v_part;
        v_left := v_left[jsonb_array_length(v_part) + 1:];
    end loop;
    return v_jobs;
end
$fn$;

-- ended_steps: a failed workflow's steps, for its follow-up (`Ended` in model/ended.py). Internal.
--
-- Origins  are included for step_undone. A done step with the forgotten origin was repeated by a step that has its key.
create or replace function {schema}.ended_steps(p_id bigint, p_room bigint) returns jsonb
language plpgsql stable as $fn$
declare
    -- The job of `compensate=` reads from each identity whether its step had a compensation (model/compensation.py).
    v_all constant boolean := exists (select from {schema}.follow_up f where f.job -> 'job' ->> 'kind' like '%.compensate'
                                         and f.kind = (select d.kind from {schema}.dead_letter d where d.id = p_id));
begin
    if (select sum(100 + octet_length(s.name) + coalesce(octet_length(s.origin), 0) + coalesce(octet_length(s.value::text), 0)
                   + case when s.item is null then 0 else 2 * octet_length(s.identity::text) end)
          from {schema}.step s where s.job_id = p_id and s.kind in ('step', 'transaction')) > p_room then
        return '{"steps": null}';
    end if;
    return (select jsonb_build_object(
                'steps', coalesce(jsonb_agg(n.named || jsonb_build_object('stored', {schema}.as_stored(s.value::text))
                                            order by s.ended_at, s.seen, s.place)
                                  filter (where s.state = 'done' and s.kind <> 'jobs' and s.origin is distinct from {forgotten_origin}), '[]'),
                'unfinished', coalesce(jsonb_agg(n.named || jsonb_build_object('interrupted',
                                           s.state = 'begun' or (s.last_error ^@ 'StepTimeout:') is true) order by s.place)
                                       filter (where s.state <> 'done' and s.kind = 'step'), '[]'),
                'gathers', coalesce(jsonb_agg(n.named order by s.place) filter (where s.kind = 'jobs'), '[]'))
              from {schema}.step s
             cross join lateral jsonb_build_object('name', s.name, 'number', s.number, 'origin', s.origin,
                                                   'identity', case when v_all or s.item is not null then s.identity end) as n (named)
             where s.job_id = p_id and s.kind in ('step', 'transaction', 'jobs'));
end
$fn$;

-- as_ended: the argument of a when_dead or on_failure handler (`Ended` in model/ended.py). Internal.
create or replace function {schema}.as_ended(p_job {schema}.dead_letter) returns jsonb
language sql stable as $fn$
    select {schema}.ended_steps(p_job.id, {max_ended_bytes} - octet_length(p_job.payload::text)) || jsonb_build_object(
        'id', p_job.id, 'kind', p_job.kind, 'status', p_job.status, 'reason', p_job.reason, 'error', p_job.last_error, 'payload', p_job.payload)
$fn$;

-- passed_on: the headers that a failure handler inherits from its job: all except the queue's internal ones. Internal.
create or replace function {schema}.passed_on(p_headers jsonb) returns jsonb
language sql immutable as $fn$
    select coalesce(jsonb_object_agg(h.key, h.value), '{}') from jsonb_each(p_headers) h
     where left(h.key, 11) <> 'supervisor-' or h.key = {inherited_header}
$fn$;

-- ready_follow_up: called before a job leaves the prerequisites gate. A follow-up keeps waiting until the failed job's
-- child jobs have stopped, and then gets their outcomes in its payload. Internal; the caller has locked the job.
--
-- Returns  whether the job may leave the gate.
-- Rights   those of its owner: a worker may not add links.
create or replace function {schema}.ready_follow_up(p_id bigint) returns boolean
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
declare
    v_ended bigint;
    v_jobs  jsonb;
begin
    select (j.headers ->> {follows_header})::bigint into v_ended from {schema}.job j
     where j.id = p_id and j.claims = 0 and j.headers ->> {follows_header} ~ '^[0-9]{1,18}$';
    if not found then
        return true;
    elsif not {schema}.keeps_follow_ups({schema}.kind_of_ended(v_ended))
          and {schema}.wait_behind(p_id, {schema}.unstopped(v_ended)) then
        return false;
    end if;
    v_jobs := {schema}.ended_jobs(v_ended);
    update {schema}.job j set payload = jsonb_set(j.payload, array[(select min(k) from jsonb_object_keys(j.payload) k), 'jobs'], v_jobs)
     where j.id = p_id and v_jobs <> '[]';
    return true;
end
$fn$;

-- follow_up_jobs: enqueue the follow-ups of jobs that have just moved to dead_letter. Internal; called by bury_jobs.
--
-- Once     A retried job that fails again without running gets no second follow-up while the first is pending.
-- Headers  The follow-up inherits the job's tags and its headers (passed_on).
-- Permits  If the job has run, a follow-up without a concurrency_key inherits the job's and goes first. Like any job,
--          it gives up its permit while it waits, so failing follow-ups cannot exhaust a shared key.
-- Celery   The follow-up of a task goes to the task's queue, and a purged task gets none (celery/sql/inspect.sql).
-- Rights   those of its owner: a worker may not add rows to job.
create or replace function {schema}.follow_up_jobs(p_ids bigint[]) returns void
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_joins} as $fn$
declare
    v_ended bigint[];
    v_jobs  jsonb;
    v_added bigint[];
begin
    select array_agg(d.id order by d.id),
           jsonb_agg(jsonb_set(f.job, array['job'], {schema}.celery_follow_up(f.job -> 'job', d.queue) || coalesce(k.permit, '{}')) order by d.id)
      into v_ended, v_jobs
      from {schema}.dead_letter d join {schema}.follow_up f on f.kind = d.kind and f.job ? 'job'
      left join lateral (
           select jsonb_build_object('concurrency_key', g.concurrency_key, 'concurrency_limit', g.concurrency_limit) as permit
             from {schema}.gated g
            where g.job_id = d.id and g.concurrency_key is not null and d.claims > 0
              and f.job -> 'job' ->> 'concurrency_key' is null and not {schema}.keeps_follow_ups(d.kind) offset 0) k on true
     where d.id = any (p_ids) and (d.errors -> -1 ? 'purged') is not true
       and (d.headers -> {follow_up_header} -> 'claims' = to_jsonb(d.claims) and {schema}.pending_follow_up(d.headers) is not null) is not true;
    if v_ended is null then
        return;
    end if;
    -- The payloads are written afterwards, because with the steps they may exceed the limit of an enqueue.
    v_added := array(select a.id from {schema}.enqueue_many((select jsonb_agg(e.job -> 'job' order by e.ord)
                         from jsonb_array_elements(v_jobs) with ordinality as e (job, ord))) a order by a.ord);
    update {schema}.gated g
       set due_at = least(g.due_at, (select min(w.due_at) - interval '1 microsecond' from {schema}.gated w
                                      where w.concurrency_key = g.concurrency_key and w.gate = {concurrency_gate}))
      from unnest(v_ended, v_added) as n (ended, added)
     where g.job_id = any (v_added) and g.job_id = n.added and g.due_at <= clock_timestamp()
       and g.concurrency_key = (select e.concurrency_key from {schema}.gated e where e.job_id = n.ended)
       and not {schema}.keeps_follow_ups({schema}.kind_of_ended(n.ended));
    with filled as (
        update {schema}.job j
           set payload = jsonb_build_object(v_jobs -> (n.ord::integer - 1) ->> 'parameter', s.ended),
               tags = case when d.tags is null or {schema}.keeps_follow_ups(d.kind) then j.tags
                           else tsvector_to_array(array_to_tsvector(j.tags || d.tags)) end,
               headers = jsonb_build_object({follows_header}, d.id) || {schema}.passed_on(d.headers)
          from unnest(v_ended, v_added) with ordinality as n (ended, added, ord)
          join {schema}.dead_letter d on d.id = n.ended
         cross join lateral {schema}.as_ended(d) as s (ended)
         where j.id = n.added
        returning d.id as ended, j.id as added,
                  s.ended -> 'steps' <> '[]'
                  or (s.ended -> 'unfinished' <> '[]' or s.ended -> 'gathers' <> '[]') and not {schema}.keeps_follow_ups(d.kind) as has_steps)
    update {schema}.dead_letter d
       set headers = d.headers || jsonb_build_object({follow_up_header}, jsonb_build_object('id', f.added, 'claims', d.claims, 'steps', f.has_steps))
      from filled f where d.id = f.ended;
    perform {schema}.ready_follow_up(n.added) from unnest(v_ended, v_added) as n (ended, added)
      where exists (select from {schema}.job_after l where l.child = n.ended offset 0);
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
    v_alerted constant text[] := array(select f.kind from {schema}.follow_up f where f.kind = any (p_kinds) and f.job ? 'on_failure');
begin
    if v_alerted <> '{}' then
        perform {schema}.add_alerts(array(
            select d.id from {schema}.dead_letter d
             where d.finished_at >= p_since and d.kind = any (v_alerted) and d.status || '' = 'dead'
               and d.headers -> {alert_header} -> 'claims' is distinct from to_jsonb(d.claims)
             order by d.id for update));
    end if;
    p_kinds := array(select f.kind from {schema}.follow_up f where f.kind = any (p_kinds) and f.job ? 'job');
    if p_kinds <> '{}' then
        perform {schema}.follow_up_jobs(array(
            select d.id from {schema}.dead_letter d
             where d.finished_at >= p_since and d.kind = any (p_kinds) and d.reason <> 'committed'
               and d.headers -> {follow_up_header} -> 'claims' is distinct from to_jsonb(d.claims)
             order by d.id for update));
    end if;
end
$fn$;

-- await_follow_ups: make jobs that are about to be retried wait for their follow-ups. Internal; called by retry_job.
--
-- A follow-up that was given steps may compensate them, so it must succeed first. Any other only has to finish.
-- Locks    the dead_letter rows of those jobs, in id order.
create or replace function {schema}.await_follow_ups(p_ids bigint[]) returns void
language plpgsql {pinned_joins} as $fn$
begin
    with waits as materialized (
        select d.id, {schema}.pending_follow_up(d.headers) as follow_up,
               d.headers -> {follow_up_header} -> 'steps' = 'true'
               or exists (select from {schema}.step s where s.job_id = d.id and s.kind = 'step' offset 0)
                  and not {schema}.keeps_follow_ups(d.kind) as holds
          from {schema}.dead_letter d where d.id = any (p_ids) and d.headers ? {follow_up_header}
         order by d.id for update),
    linked as (
        insert into {schema}.job_after (parent, child, failed)
        select w.follow_up, w.id, case when w.holds then 'hold' else 'run' end from waits w where w.follow_up <> w.id
            on conflict (parent, child) do update set failed = excluded.failed)
    insert into {schema}.gated (job_id, gate, due_at)
    select w.id, {dead_gate}, clock_timestamp() from waits w where w.follow_up <> w.id
        on conflict do nothing;
    -- hold_keys linked some jobs to follow-ups that have finished since. No gate would remove those links.
    delete from {schema}.job_after l
     where l.child = any (array(select d.id from {schema}.dead_letter d where d.id = any (p_ids) and d.headers ? {follow_up_header}))
       and l.failed = 'run' and not exists (select from {schema}.gated g where g.job_id = l.child offset 0);
end
$fn$;
