-- Schedules: declaring them, enqueueing their jobs, and the operator commands. A tick is one scheduled time, and firing
-- it means enqueueing its job.
--
-- What must hold   One statement fires a tick: it locks the schedule's row, enqueues the job and advances next_at. A
--                  tick therefore fires at most once, even if a process dies, and a second supervisor sees the new
--                  next_at.
-- Columns          added_at is null if a handler declares the schedule. The set_ columns are overrides by an operator.
-- Clock            Only the database's clock counts. Supervisors compute ticks from it.
-- Ticks            Supervisors compute them, and SQL only validates the timing (timing.sql). A command that changes
--                  the timing stores its time in plan_from, so the first tick after it counts even if no supervisor is
--                  running.
-- Rights           Functions for operators run with the rights of their owner, as retry_job does.

-- declare_schedules: register a supervisor's kinds and their schedules, and update the table `schedule` to match.
--
-- Params   kinds: all kinds that it runs, including former names. entries: a JSON array of objects like CronEntry in
--          supervisor/core/model/cron.py. ttl_s: seconds until the declaration expires unless it is repeated.
-- Rule     If supervisors define a kind differently, the newest definition wins until its last supervisor stops. One
--          that was absent for 15 minutes counts as new. A schedule that no current definition includes is retired. If
--          it returns, it keeps its next_at, and the ticks in between count as missed.
-- Returns  the names of the schedules that were added, changed or retired. null: another supervisor is doing this now.
create or replace function {schema}.declare_schedules(p_kinds text[], p_entries jsonb, p_ttl_s float8) returns text[]
language plpgsql as $fn$
declare
    v_now          timestamptz := clock_timestamp();
    c_forget_after constant interval := '15 minutes';
    c_keep_retired constant interval := '30 days';
    v_defined      jsonb;
    v_changed      text[];
    v_retired      text[];
begin
    if not pg_try_advisory_xact_lock(hashtextextended('pg-supervisor schedules ' || {schema_literal}, 0)) then
        return null;
    end if;
    insert into {schema}.schedule_version as v (kind, digest, entries, first_seen, expires_at)
    select k.kind, md5(coalesce(e.entries, '[]')::text), coalesce(e.entries, '[]'), v_now, v_now + make_interval(secs => p_ttl_s)
      from (select distinct unnest(p_kinds) as kind) k
      left join (select x ->> 'kind' as kind, jsonb_agg(x order by x ->> 'name') as entries
                   from jsonb_array_elements(p_entries) x group by 1) e on e.kind = k.kind
     where e.entries is not null
        or exists (select from {schema}.schedule_version o where o.kind = k.kind)
        or exists (select from {schema}.schedule s where s.kind = k.kind and s.added_at is null)
        on conflict (kind, digest) do update
       set first_seen = case when v.expires_at < v_now - c_forget_after then v_now else v.first_seen end,
           expires_at = greatest(v.expires_at, excluded.expires_at);
    delete from {schema}.schedule_version v where v.expires_at < v_now - c_forget_after;
    delete from {schema}.schedule s where s.retired_at < v_now - c_keep_retired;

    select coalesce(jsonb_agg(x), '[]') into v_defined
      from (select distinct on (v.kind) v.entries from {schema}.schedule_version v
             where v.expires_at > v_now order by v.kind, v.first_seen desc, v.digest) w
     cross join lateral jsonb_array_elements(w.entries) x;
    with defined as (
        -- Two kinds may declare schedules with the same name. Only one is kept.
        select distinct on (d.name) d.* from jsonb_to_recordset(v_defined) as d (
            name text, kind text, cron text, tz text, missed integer, queue text, priority integer,
            max_attempts integer, max_crashes integer, unique_key text, payload jsonb, options jsonb, jitter float8)
         order by d.name, d.kind),
    written as (
        insert into {schema}.schedule as s (name, kind, cron, tz, missed, queue, priority, max_attempts, max_crashes, unique_key, payload,
                                            options, jitter)
        select d.name, d.kind, d.cron, d.tz, d.missed, d.queue, d.priority, d.max_attempts, d.max_crashes, d.unique_key, d.payload,
               coalesce(d.options, '{}'), coalesce(d.jitter, 0)
          from defined d
         where not exists (  -- a conflict would lock the row, and so write WAL, even without a change
               select from {schema}.schedule o
                where o.name = d.name
                  and (o.added_at is not null
                       or o.retired_at is null
                          and (o.kind, o.cron, o.tz, o.missed, o.queue, o.priority, o.max_attempts, o.max_crashes, o.unique_key,
                               o.payload, o.options, o.jitter)
                              is not distinct from (d.kind, d.cron, d.tz, d.missed, d.queue, d.priority, d.max_attempts, d.max_crashes,
                                                    d.unique_key, d.payload, coalesce(d.options, '{}'), coalesce(d.jitter, 0))))
            on conflict (name) do update
           set kind = excluded.kind, cron = excluded.cron, tz = excluded.tz, missed = excluded.missed, queue = excluded.queue,
               priority = excluded.priority, max_attempts = excluded.max_attempts, max_crashes = excluded.max_crashes,
               unique_key = excluded.unique_key, payload = excluded.payload, options = excluded.options, retired_at = null, updated_at = v_now,
               jitter = excluded.jitter, revision = s.revision + 1,
               plan_from = case when (s.cron, s.tz) = (excluded.cron, excluded.tz) then s.plan_from end,
               next_at = case when coalesce(s.set_cron, s.cron) = coalesce(s.set_cron, excluded.cron)
                               and coalesce(s.set_tz, s.tz) = coalesce(s.set_tz, excluded.tz) then s.next_at end,
               retimed_at = {cron.retimed_at(s, coalesce(s.set_cron, excluded.cron), coalesce(s.set_tz, excluded.tz))}
         where s.added_at is null  -- the name belongs to the application
        returning s.name)
    select coalesce(array_agg(w.name), '{}') into v_changed from written w;
    with retired as (
        update {schema}.schedule s set retired_at = v_now, revision = s.revision + 1, updated_at = v_now
         where s.retired_at is null and s.added_at is null
           and not exists (select from jsonb_array_elements(v_defined) x where x ->> 'name' = s.name)
        returning s.name)
    select coalesce(array_agg(r.name), '{}') into v_retired from retired r;
    perform {schema}.renew_salt() where exists (select from {schema}.schedule s order by s.name);
    return v_changed || v_retired;
end
$fn$;

-- withdraw_schedules: end the declarations of a supervisor that exits, unless another supervisor has the same kinds.
--
-- Call it after deleting the supervisor's row in `parent`, so that of several that exit together, the last sees no other.
-- Locks    that of declare_schedules, which updates the same rows in another order.
create or replace function {schema}.withdraw_schedules(p_kinds text[]) returns void
language plpgsql as $fn$
begin
    perform pg_advisory_xact_lock(hashtextextended('pg-supervisor schedules ' || {schema_literal}, 0));
    update {schema}.schedule_version v set expires_at = clock_timestamp()
     where v.kind = any (p_kinds) and v.expires_at > clock_timestamp()
       and not exists (select from {schema}.parent p
                        where p.expires_at > clock_timestamp()
                          and (not p.detail ? 'handlers'  -- an earlier release, which may have any kind
                               or exists (select from {schema}.handler_version h
                                           where h.digest = p.detail ->> 'handlers' and h.kinds ? v.kind)));
end
$fn$;

-- plan_schedule: store when a schedule is next due, or why that cannot be computed. Internal.
--
-- Returns  whether the row changed.
create or replace function {schema}.plan_schedule(p_name text, p_revision bigint, p_next_at timestamptz, p_problem text)
returns boolean
language plpgsql as $fn$
begin
    update {schema}.schedule s
       set next_at = coalesce(s.next_at, p_next_at), problem = p_problem, updated_at = clock_timestamp(),
           plan_from = case when p_next_at is null then s.plan_from end
     where s.name = p_name and s.revision = p_revision and (s.next_at is null or p_problem is not null)
       and (s.next_at is null and p_next_at is not null or s.problem is distinct from p_problem);
    return found;
end
$fn$;

-- keys_to_fill: the handler's key and tag templates that apply to an encrypted job, with the arguments that they use
-- under `arguments`; null if there are none. Internal.
--
-- The database cannot decrypt, so the producer or a supervisor fills them in and stores {"from": this value, "keys":
-- the filled keys} as `filled` in the schedule's options. They apply only while the handler's templates are unchanged.
create or replace function {schema}.keys_to_fill(p_job jsonb) returns jsonb
language sql stable as $fn$
    select (select jsonb_object_agg(k, h.options -> k)
              from unnest(array[{keys_texts}, 'tags']) as k
             where h.options ->> k like '%{%' and (p_job ->> k is null or k = 'tags'))
           || jsonb_build_object('arguments', coalesce(h.options -> 'arguments', '{}'))
      from {schema}.handler h
     where h.kind = p_job ->> 'kind' and p_job -> 'payload' ? 'key_id' and p_job -> 'payload' ->> 'encrypted' like 'gAAAAA%'
$fn$;

-- schedule_job: a schedule's job, in the format of enqueue_many. Internal.
--
-- For a schedule that an application added, options that it does not set come from the handler.
-- Params   p_headers: added to the schedule's headers.
create or replace function {schema}.schedule_job(p_row {schema}.schedule, p_headers jsonb) returns jsonb
language sql stable as $fn$
    select {schema}.unattended(p_row.options) || jsonb_build_object(
               'kind', p_row.kind, 'payload', p_row.payload,
               'headers', coalesce(p_row.options -> 'headers', '{}') || p_headers)
           || case when p_row.added_at is null then jsonb_build_object(
               'queue', p_row.queue, 'priority', p_row.priority, 'max_attempts', p_row.max_attempts,
               'max_crashes', p_row.max_crashes, 'unique_key', p_row.unique_key, 'as_given', true)
                   when not p_row.options ? 'filled' then '{}'
                   else (select case when f.made_from = k.declared and f.keys ? 'tags'
                                     then f.keys || jsonb_build_object('tags', coalesce(p_row.options -> 'tags', '[]') || (f.keys -> 'tags'))
                                     -- Releases before 0.4 fill no tags.
                                     when f.made_from - 'tags' = k.declared - 'tags' then f.keys - 'tags'
                                     else '{}' end
                           from (select p_row.options -> 'filled' -> 'from', p_row.options -> 'filled' -> 'keys') as f (made_from, keys),
                                {schema}.keys_to_fill(p_row.options || jsonb_build_object('kind', p_row.kind, 'payload', p_row.payload))
                                as k (declared)) end
$fn$;

-- hold_from_tick: make the unique_for of a schedule's new job count from its tick. Internal.
--
-- Counted from the enqueue, a unique_for of one period would still hold the key at the next tick.
-- Rights   those of its owner.
create or replace function {schema}.hold_from_tick(p_id bigint, p_tick timestamptz) returns void
language sql security definer set search_path = pg_catalog, pg_temp {pinned_joins} as $fn$
    update {schema}.unique_hold h set until = p_tick + (h.until - j.created_at)
      from {schema}.job j where h.job_id = p_id and j.id = p_id and j.created_at >= transaction_timestamp()
$fn$;

-- tick_header: a tick as the header `tick` has it. Internal; inlined.
create or replace function {schema}.tick_header(p_tick timestamptz) returns text
language sql stable as $fn$
    select to_char(p_tick at time zone 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS"Z"')
$fn$;

-- jitter_delay: a fixed fraction of a schedule's jitter, derived from its name; null without jitter. Internal; inlined.
create or replace function {schema}.jitter_delay(p_row {schema}.schedule) returns interval
language sql immutable as $fn$
    select make_interval(secs => nullif(coalesce(p_row.set_jitter, p_row.jitter), 0) * (hashtextextended(p_row.name, 0) & 1048575) / 1048576)
$fn$;

-- enqueue_ticks: enqueue a schedule's job for each of these times. Internal; the caller has locked the schedule's row.
--
-- Params   p_options: added to each job, in the format of enqueue_many.
-- Returns  a row for each tick, in order, as enqueue.
create or replace function {schema}.enqueue_ticks(p_row {schema}.schedule, p_ticks timestamptz[], p_options jsonb)
returns table (id bigint, created boolean)
language plpgsql as $fn$
declare
    c_jobs constant jsonb := (
        select jsonb_agg({schema}.schedule_job(p_row, jsonb_build_object('schedule', p_row.name, 'tick', {schema}.tick_header(t.tick)))
                         || p_options order by t.ord)
          from unnest(p_ticks) with ordinality as t (tick, ord));
    v_runs record;
begin
    select array_agg(e.id order by e.ord) as ids, array_agg(e.created order by e.ord) as created,
           array_agg(e.id order by e.ord) filter (where e.created) as new_ids,
           array_agg(p_ticks[e.ord] order by e.ord) filter (where e.created) as new_ticks
      into v_runs from {schema}.enqueue_many(c_jobs) e;
    if v_runs.new_ids is not null then
        perform {schema}.renew_salt();  -- the schedule may be older than the upgrade or the copy
        perform {schema}.record_causes('schedule', p_row.name, v_runs.new_ticks, v_runs.new_ids, null, null, array(
            select {schema}.tick_seed(p_row.name, t.tick) from unnest(v_runs.new_ticks) as t (tick)));
    end if;
    return query select * from unnest(v_runs.ids, v_runs.created);
end
$fn$;

-- fire_tick: enqueue the regular run for one tick. Internal; called by fire_ticks and by the test helper `drain`.
--
-- Params   p_run_at: when the job is due; null: now.
-- Returns  as enqueue. created is null if the tick already has a job.
create or replace function {schema}.fire_tick(p_row {schema}.schedule, p_tick timestamptz, p_run_at timestamptz, out id bigint, out created boolean)
language plpgsql as $fn$
declare
    c_options   constant jsonb := jsonb_strip_nulls(jsonb_build_object('run_at', p_run_at));
    v_successor bigint;
begin
    if {schema}.job_of_tick(p_row.name, p_tick) is not null then
        return;
    end if;
    select e.id, e.created into id, created from {schema}.enqueue_ticks(p_row, array[p_tick], c_options) e;
    if not created then
        v_successor := {schema}.enqueue_behind_backfill(p_row, p_tick, c_options);
        id := coalesce(v_successor, id);
        created := v_successor is not null;
    end if;
    if created and exists (select from {schema}.unique_hold h where h.job_id = id) then
        perform {schema}.hold_from_tick(id, p_tick);
    end if;
end
$fn$;

-- fire_ticks: enqueue the jobs for a schedule's due ticks and store its next tick, in one statement.
--
-- Params   revision, at: the revision and next_at from which the ticks were computed. ticks: the ticks to fire.
--          skipped: how many due ticks are not fired. following: the first tick after now; null: it must still be
--          computed.
-- Returns  one row: the last job, how many seconds late its tick was, and how many ticks were skipped because the
--          unique key was taken. No row if another supervisor fired the ticks, or the schedule was changed, paused or
--          retired, or is not due yet by the database's clock.
-- Jitter   For a tick that is over a minute late, the delay counts from now, so that jobs are also spread out after an
--          outage.
-- Locks    the schedule's row, with SKIP LOCKED, since the lock holder fires it. With a unique_key, also those of
--          enqueue.
create or replace function {schema}.fire_ticks(
    p_name text, p_revision bigint, p_at timestamptz, p_ticks timestamptz[], p_skipped bigint, p_following timestamptz
) returns table (job bigint, late_s float8, held bigint)
language plpgsql as $fn$
declare
    v_row        {schema}.schedule;
    v_now        timestamptz := clock_timestamp();
    v_tick       timestamptz;
    v_last_fired timestamptz;  -- the last tick that added a job
    v_fired      integer := 0;
    v_run        record;
begin
    select s.* into v_row from {schema}.schedule s
     where s.name = p_name and s.revision = p_revision and s.next_at = p_at and p_at <= v_now
       -- Not `is null`: the planner could then use schedule_next, and read every schedule that is due at this time.
       and num_nonnulls(s.paused_at, s.retired_at) = 0
       for no key update skip locked;
    if not found or v_now < any (p_ticks) then
        return;
    end if;
    job := v_row.last_job;
    held := 0;
    foreach v_tick in array p_ticks loop
        v_run := {schema}.fire_tick(v_row, v_tick, {schema}.jitter_delay(v_row)
                                                   + case when v_tick < v_now - interval '1 minute' then v_now else v_tick end);
        job := coalesce(v_run.id, job);
        if v_run.created then
            v_last_fired := v_tick;
            v_fired := v_fired + 1;
        elsif not v_run.created then
            held := held + 1;
        end if;
    end loop;
    update {schema}.schedule s
       set next_at = p_following, fired = s.fired + v_fired, skipped = s.skipped + p_skipped + held,
           problem = null, last_tick = coalesce(v_last_fired, s.last_tick), last_job = job, updated_at = v_now,
           last_at = case when v_last_fired is null then s.last_at else v_now end
     where s.name = p_name;
    late_s := extract(epoch from v_now - coalesce(v_tick, v_now));
    return next;
end
$fn$;

-- check_schedule: lock and return a schedule. Raises an error if it does not exist or `by` is too long. Internal.
create or replace function {schema}.check_schedule(p_name text, p_by text) returns {schema}.schedule
language plpgsql as $fn$
declare
    v_row {schema}.schedule;
begin
    if octet_length(p_by) > 200 then
        raise exception 'by must be at most 200 bytes long, not %', octet_length(p_by) using errcode = '22023';
    end if;
    select s.* into v_row from {schema}.schedule s where s.name = p_name for no key update;
    if not found then
        raise exception 'name: no schedule is called %', coalesce(quote_literal(p_name), 'null') using errcode = '22023';
    end if;
    return v_row;
end
$fn$;

-- pause_schedule: pause a schedule until it is resumed. Runs that fall within the pause are not made up later.
--
-- Returns  true if this call paused it.
create or replace function {schema}.pause_schedule(name text, by text default null) returns boolean
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
#variable_conflict use_column
declare
    v_row {schema}.schedule := {schema}.check_schedule(pause_schedule.name, pause_schedule.by);
begin
    update {schema}.schedule s
       set paused_at = clock_timestamp(), paused_by = pause_schedule.by, revision = s.revision + 1, updated_at = clock_timestamp()
     where s.name = v_row.name and s.paused_at is null;
    return found;
end
$fn$;

-- resume_schedule: resume a paused schedule, starting with its next scheduled time.
--
-- Returns  whether it was paused.
create or replace function {schema}.resume_schedule(name text) returns boolean
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
#variable_conflict use_column
declare
    v_row {schema}.schedule := {schema}.check_schedule(resume_schedule.name, null);
begin
    update {schema}.schedule s
       set paused_at = null, paused_by = null, next_at = null, plan_from = clock_timestamp(),
           revision = s.revision + 1, updated_at = clock_timestamp()
     where s.name = v_row.name and s.paused_at is not null;
    return found;
end
$fn$;

-- manual_job: a schedule's job with its templates filled in. Raises an error if an operator cannot enqueue it. Internal.
create or replace function {schema}.manual_job(p_row {schema}.schedule) returns jsonb
language plpgsql as $fn$
declare
    v_constraint text;
begin
    if p_row.retired_at is not null then
        raise exception 'name: schedule % is retired: no running supervisor has its handler', quote_literal(p_row.name)
            using errcode = '22023';
    end if;
    return {schema}.completed_one({schema}.schedule_job(p_row, '{}'), '');
exception when invalid_parameter_value then
    get stacked diagnostics v_constraint = constraint_name;
    if v_constraint = {encrypted_code} then
        raise exception 'name: schedule % is encrypted, and the keys that its handler declares now are not filled for it. %',
            quote_literal(p_row.name), 'A supervisor that can decrypt it fills them within a minute, if the payload has their arguments'
            using errcode = '22023', hint = 'start a supervisor and try again, or add the schedule again';
    end if;
    raise;
end
$fn$;

-- run_schedule: enqueue a schedule's job now, even if the schedule is paused. Its scheduled times do not change. The
-- job's `tick` header is the current time, and it always gets new idempotency keys.
--
-- Returns  the same as `enqueue`.
create or replace function {schema}.run_schedule(name text, by text default null) returns table (id bigint, created boolean)
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
#variable_conflict use_column
declare
    v_row {schema}.schedule := {schema}.check_schedule(run_schedule.name, run_schedule.by);
    v_now constant timestamptz := clock_timestamp();
begin
    perform {schema}.manual_job(v_row);
    select e.id, e.created into id, created from {schema}.enqueue_many(jsonb_build_array({schema}.schedule_job(
        v_row, jsonb_build_object('schedule', v_row.name, 'tick', {schema}.tick_header(v_now))
               || coalesce(jsonb_build_object('run_by', run_schedule.by), '{}')))) e;
    if created then
        perform {schema}.record_causes('manual_run', v_row.name, array[v_now], array[id], null, null, null);
    end if;
    return next;
end
$fn$;

-- set_schedule: override the timing that a schedule's handler declares, until you call `unset_schedule`. A null
-- argument leaves that value unchanged.
--
-- Params   missed: how many missed runs to make up at most, 0 to 1000. every, jitter: as in `add_schedule`.
-- When     from the next scheduled time.
create or replace function {schema}.set_schedule(
    name text, cron text default null, tz text default null, missed integer default null, by text default null,
    every interval default null, jitter interval default null
) returns void
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
#variable_conflict use_column
declare
    v_row {schema}.schedule;
begin
    if num_nonnulls(set_schedule.cron, set_schedule.tz, set_schedule.missed, set_schedule.every, set_schedule.jitter) = 0 then
        raise exception 'nothing to set: give cron, tz or missed, or every or jitter' using errcode = '22023',
            hint = 'to remove overrides, use unset_schedule';
    end if;
    perform {schema}.check_timing(set_schedule.cron, set_schedule.tz, set_schedule.missed);
    set_schedule.cron := {schema}.timing_of(set_schedule.cron, set_schedule.every, set_schedule.jitter);
    v_row := {schema}.check_schedule(set_schedule.name, set_schedule.by);
    update {schema}.schedule s
       set set_cron = coalesce(set_schedule.cron, s.set_cron), set_tz = coalesce(set_schedule.tz, s.set_tz),
           set_missed = coalesce(set_schedule.missed, s.set_missed), set_at = clock_timestamp(), set_by = set_schedule.by,
           set_jitter = coalesce(extract(epoch from set_schedule.jitter), s.set_jitter),
           next_at = case when set_schedule.cron is null and set_schedule.tz is null then s.next_at end,
           retimed_at = {cron.retimed_at(s, coalesce(set_schedule.cron, s.set_cron, s.cron), coalesce(set_schedule.tz, s.set_tz, s.tz))},
           plan_from = case when set_schedule.cron is null and set_schedule.tz is null then s.plan_from else clock_timestamp() end,
           problem = null, revision = s.revision + 1, updated_at = clock_timestamp()
     where s.name = v_row.name
    returning s.* into v_row;
    if coalesce(v_row.set_cron, v_row.cron) like 'every %' and coalesce(v_row.set_tz, v_row.tz) <> 'UTC' then
        raise warning 'the time zone % has no effect on an interval, whose ticks count from 1970 in UTC', coalesce(v_row.set_tz, v_row.tz)
            using hint = 'For a local time of day, use a cron expression.';
    end if;
end
$fn$;

-- unset_schedule: remove the overrides that `set_schedule` made. A paused schedule stays paused.
--
-- Returns  whether there were any.
create or replace function {schema}.unset_schedule(name text) returns boolean
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
#variable_conflict use_column
declare
    v_row {schema}.schedule := {schema}.check_schedule(unset_schedule.name, null);
begin
    update {schema}.schedule s
       set set_cron = null, set_tz = null, set_missed = null, set_jitter = null, set_at = null, set_by = null, problem = null,
           next_at = case when s.set_cron is null and s.set_tz is null then s.next_at end,
           retimed_at = {cron.retimed_at(s, s.cron, s.tz)},
           plan_from = case when s.set_cron is null and s.set_tz is null then s.plan_from else clock_timestamp() end,
           revision = s.revision + 1, updated_at = clock_timestamp()
     where s.name = v_row.name and s.set_at is not null;
    return found;
end
$fn$;

-- add_schedule: create or update a schedule that your application manages.
--
--     select supervisor.add_schedule('report:42', 'report.daily', '0 8 * * *', '{"customer": 42}', tz => 'Asia/Tokyo');
--
-- Params   name: the schedule's name, 1 to 300 bytes. kind, payload, options: the job to enqueue. Options are in the
--          format of `enqueue_many`, without `run_at`, `delay`, `after`, `after_failed` and `on_conflict`. cron: five
--          fields, or six with seconds first. missed: how many missed runs to make up at most. every: an interval to
--          use instead of `cron`, counted from 1970 in UTC. jitter: delay the jobs by up to this long. The delay is the
--          same for every run of the schedule.
-- Returns  true if the schedule is new. An existing schedule gets all of these values. It stays paused if it was, and
--          keeps its next scheduled time if `cron` and `tz` are unchanged.
-- Sends    one notification, if a supervisor is idle.
-- Locks    the schedule's row.
-- Rights   as enqueue.
create or replace function {schema}.add_schedule(
    name text, kind text, cron text default null, payload jsonb default '{}', tz text default 'UTC', missed integer default 1,
    options jsonb default '{}', every interval default null, jitter interval default null
) returns boolean
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
#variable_conflict use_column
declare
    v_problem text;
    v_is_new  boolean;
    v_job     jsonb;
begin
    if add_schedule.name is null or octet_length(add_schedule.name) not between 1 and 300 then
        raise exception 'name must be 1 to 300 bytes long' using errcode = '22023';
    end if;
    if num_nulls(coalesce(add_schedule.cron, add_schedule.every::text), add_schedule.tz, add_schedule.missed, add_schedule.options) > 0 then
        raise exception 'cron, tz, missed and options must not be null' using errcode = '22023', hint = 'every can take the place of cron';
    end if;
    perform {schema}.check_timing(add_schedule.cron, add_schedule.tz, add_schedule.missed);
    add_schedule.cron := {schema}.timing_of(upper(add_schedule.cron collate "C"), add_schedule.every, add_schedule.jitter);
    if add_schedule.every is not null and add_schedule.tz <> 'UTC' then
        raise warning 'the time zone % has no effect on an interval, whose ticks count from 1970 in UTC', add_schedule.tz
            using hint = 'For a local time of day, use a cron expression.';
    end if;
    if jsonb_typeof(add_schedule.options) <> 'object' then
        raise exception 'options must be a JSON object, not %', jsonb_typeof(add_schedule.options) using errcode = '22023';
    end if;
    if add_schedule.options ?| '{run_at,delay,after,after_failed,kind,payload,on_conflict}' then
        raise exception 'options must not have run_at, delay, after, after_failed, kind, payload or on_conflict'
            using errcode = '22023';
    end if;
    perform {schema}.reject_unknown(jsonb_build_array(add_schedule.options - 'filled'));
    v_problem := {schema}.type_problem(add_schedule.options);
    if v_problem is not null then
        raise exception '%', v_problem using errcode = '22023';
    end if;
    -- Validate the job exactly as a tick will enqueue it, so that a template that cannot be filled in fails now.
    -- Templates that need an encrypted payload are filled in elsewhere (keys_to_fill).
    add_schedule.options := add_schedule.options - array(select x.key from jsonb_each(add_schedule.options) x where x.value = 'null');
    v_job := add_schedule.options || jsonb_build_object('kind', add_schedule.kind, 'payload', add_schedule.payload);
    v_job := {schema}.completed_one({schema}.as_declared(v_job, coalesce({schema}.keys_to_fill(v_job), '{}')), '');
    v_problem := coalesce({schema}.problem(v_job), {schema}.size_problem('payload', add_schedule.payload::text, 16384));
    if v_problem is not null then
        raise exception '%', v_problem using errcode = '22023';
    end if;
    insert into {schema}.schedule as s (name, kind, cron, tz, missed, queue, priority, max_attempts, max_crashes, unique_key, payload,
                                        options, added_at, plan_from, jitter)
    select add_schedule.name, add_schedule.kind, add_schedule.cron, add_schedule.tz, add_schedule.missed,
           n.queue, n.priority, n.max_attempts, n.max_crashes, add_schedule.options ->> 'unique_key', add_schedule.payload,
           add_schedule.options, n.created_at, n.created_at, coalesce(extract(epoch from add_schedule.jitter), 0)
      from {schema}.new_job(v_job, clock_timestamp()) n
        on conflict (name) do update
       set kind = excluded.kind, cron = excluded.cron, tz = excluded.tz, missed = excluded.missed, queue = excluded.queue,
           priority = excluded.priority, max_attempts = excluded.max_attempts, max_crashes = excluded.max_crashes,
           unique_key = excluded.unique_key, payload = excluded.payload, options = excluded.options, jitter = excluded.jitter, problem = null,
           updated_at = clock_timestamp(), revision = s.revision + 1,
           next_at = case when (s.cron, s.tz) = (excluded.cron, excluded.tz) then s.next_at end,
           retimed_at = {cron.retimed_at(s, coalesce(s.set_cron, excluded.cron), coalesce(s.set_tz, excluded.tz))},
           plan_from = case when (s.cron, s.tz) = (excluded.cron, excluded.tz) then s.plan_from else excluded.plan_from end
     where s.added_at is not null
    returning s.revision = 1 into v_is_new;
    if not found then
        raise exception 'name: % is a schedule that a handler declares', quote_literal(add_schedule.name) using errcode = '22023',
            hint = 'choose another name, or change that schedule with set_schedule';
    end if;
    perform {schema}.choose_salt();
    if exists (select from {schema}.waiting) and current_setting('pg_supervisor.notify', true) is distinct from 'off' then
        perform pg_notify({channel}, '{"schedules": true}');
    end if;
    return v_is_new;
end
$fn$;

-- remove_schedule: remove a schedule that `add_schedule` created. Jobs that it has already enqueued are kept.
--
-- Returns  whether the schedule existed.
-- Rights   as enqueue.
create or replace function {schema}.remove_schedule(name text) returns boolean
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
#variable_conflict use_column
begin
    delete from {schema}.schedule s where s.name = remove_schedule.name and s.added_at is not null;
    if found then
        return true;
    end if;
    if exists (select from {schema}.schedule s where s.name = remove_schedule.name) then
        raise exception 'name: % is a schedule that a handler declares', quote_literal(remove_schedule.name) using errcode = '22023',
            hint = 'pause it, or remove it from the handler';
    end if;
    return false;
end
$fn$;
