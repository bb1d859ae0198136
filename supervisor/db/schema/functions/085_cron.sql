-- Cron entries: what handlers define, what is due, and the commands of operators.
--
-- What must hold   A tick is fired by one statement, which locks the row of its entry, adds the job and moves next_at.
--                  So it is fired once or not at all, even if a process dies in between. A second supervisor finds
--                  another next_at.
-- Clock            Only the database's clock counts. Supervisors compute ticks from it.
-- Ticks            Supervisors compute them. Here expressions and time zones are only checked (cron_problem).
--                  A command that changes the ticks stores its time in plan_from. So the first tick after it counts,
--                  even if no supervisor runs before that tick.
-- Rights           Functions for operators run with the rights of their owner, as retry_job does.

-- cron_problem: describe what is wrong with a cron expression; null if nothing is found. Internal.
--
-- It follows the rules of supervisor/model/cron.py. But only that module finds days that never fall on the given
-- weekdays.
create or replace function {schema}.cron_problem(p_cron text) returns text
language plpgsql immutable as $fn$
declare
    c_names  constant text[] := '{second,minute,hour,day-of-month,month,day-of-week}';
    c_lows   constant integer[] := '{0,0,0,1,1,0}';
    c_highs  constant integer[] := '{59,59,23,31,12,7}';
    c_months constant text[] := '{JAN,FEB,MAR,APR,MAY,JUN,JUL,AUG,SEP,OCT,NOV,DEC}';
    c_days   constant text[] := '{SUN,MON,TUE,WED,THU,FRI,SAT}';
    -- Use the collation "C", because in a Turkish one the upper case of i is another letter than I.
    v_fields text[] := regexp_split_to_array(btrim(upper(p_cron collate "C"), E' \t\n\r\f\v'), '[ \t\n\r\f\v]+');
    v_number text := '[0-9]{1,9}';
    v_term   text;
    v_match  text[];
    v_low    integer;
    v_high   integer;
    v_step   integer;
    v_first  integer := 99;  -- the lowest day of the month
    v_months integer[] := '{}';
begin
    if p_cron is null or octet_length(p_cron) > 200 then
        return 'cron must be at most 200 bytes long';
    end if;
    if btrim(p_cron) = '' or cardinality(v_fields) not in (5, 6) then
        return format('cron has %s fields, must have 5 or 6: minute hour day month weekday, optionally a second before them',
                      case when btrim(p_cron) = '' then 0 else cardinality(v_fields) end);
    end if;
    if cardinality(v_fields) = 5 then
        v_fields := array['0'] || v_fields;
    end if;
    for i in 1 .. 6 loop
        foreach v_term in array string_to_array(v_fields[i], ',') loop
            if i = 4 and v_term ~ '^LW?(/0{0,8}[1-9][0-9]{0,8})?$' then
                v_first := 1;
                continue;
            elsif i = 6 and (v_term ~ '^0{0,8}[0-7]L$' or v_term ~ '^(0{0,8}[0-7]|SUN|MON|TUE|WED|THU|FRI|SAT)#0{0,8}[1-5]$') then
                continue;
            end if;
            -- Names become numbers. Then each term is a number, a range or a star, with or without a step.
            v_match := regexp_match(v_term, '^(?:([*])|([A-Z]{3}|' || v_number || ')(?:-([A-Z]{3}|' || v_number || '))?)(?:/(' || v_number || '))?$');
            if v_match is null then
                return format('cron is not a cron expression: bad %s', c_names[i]);
            end if;
            for n in 2 .. 3 loop
                if v_match[n] ~ '^[A-Z]' then
                    v_match[n] := case when i = 5 then array_position(c_months, v_match[n])
                                       when i = 6 then array_position(c_days, v_match[n]) - 1 end;
                    if v_match[n] is null then
                        return format('cron is not a cron expression: bad %s', c_names[i]);
                    end if;
                end if;
            end loop;
            v_low := coalesce(v_match[2]::integer, c_lows[i]);
            v_step := coalesce(v_match[4]::integer, 1);
            v_high := case when v_match[1] is not null then c_highs[i]
                           when v_match[3] is not null then v_match[3]::integer
                           when v_match[4] is not null then c_highs[i] else v_low end;
            if v_low < c_lows[i] or v_high > c_highs[i] or v_low > v_high or v_step = 0 then
                return format('cron is not a cron expression: bad %s', c_names[i]);
            end if;
            if i = 4 then
                v_first := least(v_first, v_low);
            elsif i = 5 then
                v_months := v_months || array(select generate_series(v_low, v_high, v_step));
            end if;
        end loop;
    end loop;
    -- If the day or the weekday begins with a star, both must match.
    if (v_fields[4] like '*%' or v_fields[6] like '*%')
       and v_first > (select max((array[31,29,31,30,31,30,31,31,30,31,30,31])[m]) from unnest(v_months) m) then
        return 'cron is not a cron expression: bad day-of-month';
    end if;
    return null;
end
$fn$;

-- declare_schedules: a supervisor declares which kinds it runs and which entries they have. The table of entries is
-- updated.
--
-- Params   kinds: all kinds that it runs, with former names of handlers. entries: a JSON array of objects like
--          CronEntry in supervisor/model/cron.py. ttl_s: for how many seconds this is valid unless it is repeated.
-- Rule     If supervisors define a kind differently, the definition that appeared last applies, until its last
--          supervisor has stopped. A definition that was away for 15 minutes counts as new. An entry that no valid
--          definition has is retired. If it comes back, it keeps its next_at, and the ticks in between count as missed.
-- Returns  the names of entries that were added, changed or retired. null: another supervisor does this at the moment.
create or replace function {schema}.declare_schedules(p_kinds text[], p_entries jsonb, p_ttl_s float8) returns text[]
language plpgsql as $fn$
declare
    v_now     timestamptz := clock_timestamp();
    v_memory  constant interval := '15 minutes';
    v_keep    constant interval := '30 days';
    v_defined jsonb;
    v_changed text[];
    v_retired text[];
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
       set first_seen = case when v.expires_at < v_now - v_memory then v_now else v.first_seen end,
           expires_at = greatest(v.expires_at, excluded.expires_at);
    delete from {schema}.schedule_version v where v.expires_at < v_now - v_memory;
    delete from {schema}.schedule s where s.retired_at < v_now - v_keep;

    select coalesce(jsonb_agg(x), '[]') into v_defined
      from (select distinct on (v.kind) v.entries from {schema}.schedule_version v
             where v.expires_at > v_now order by v.kind, v.first_seen desc, v.digest) w
     cross join lateral jsonb_array_elements(w.entries) x;
    with defined as (
        -- Two kinds may have an entry of the same name. Only one of them is kept.
        select distinct on (d.name) d.* from jsonb_to_recordset(v_defined) as d (
            name text, kind text, cron text, tz text, missed integer, queue text, priority integer,
            max_attempts integer, max_crashes integer, unique_key text, payload jsonb, options jsonb)
         order by d.name, d.kind),
    written as (
        insert into {schema}.schedule as s (name, kind, cron, tz, missed, queue, priority, max_attempts, max_crashes, unique_key, payload,
                                            options)
        select d.name, d.kind, d.cron, d.tz, d.missed, d.queue, d.priority, d.max_attempts, d.max_crashes, d.unique_key, d.payload,
               coalesce(d.options, '{}')
          from defined d
            on conflict (name) do update
           set kind = excluded.kind, cron = excluded.cron, tz = excluded.tz, missed = excluded.missed, queue = excluded.queue,
               priority = excluded.priority, max_attempts = excluded.max_attempts, max_crashes = excluded.max_crashes,
               unique_key = excluded.unique_key, payload = excluded.payload, options = excluded.options, retired_at = null, updated_at = v_now,
               revision = s.revision + 1,
               plan_from = case when (s.cron, s.tz) = (excluded.cron, excluded.tz) then s.plan_from end,
               next_at = case when coalesce(s.set_cron, s.cron) = coalesce(s.set_cron, excluded.cron)
                               and coalesce(s.set_tz, s.tz) = coalesce(s.set_tz, excluded.tz) then s.next_at end
         where s.added_at is null  -- the name belongs to the application
           and (s.retired_at is not null
            or (s.kind, s.cron, s.tz, s.missed, s.queue, s.priority, s.max_attempts, s.max_crashes, s.unique_key, s.payload, s.options)
               is distinct from (excluded.kind, excluded.cron, excluded.tz, excluded.missed, excluded.queue, excluded.priority,
                                 excluded.max_attempts, excluded.max_crashes, excluded.unique_key, excluded.payload,
                                 excluded.options))
        returning s.name)
    select coalesce(array_agg(w.name), '{}') into v_changed from written w;
    with retired as (
        update {schema}.schedule s set retired_at = v_now, revision = s.revision + 1, updated_at = v_now
         where s.retired_at is null and s.added_at is null
           and not exists (select from jsonb_array_elements(v_defined) x where x ->> 'name' = s.name)
        returning s.name)
    select coalesce(array_agg(r.name), '{}') into v_retired from retired r;
    return v_changed || v_retired;
end
$fn$;

-- plan_schedule: store when an entry is due next, or why that cannot be computed. Internal.
--
-- Returns  whether this was new for this revision.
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

-- keys_to_fill: the keys that an encrypted job takes from its handler and that have braces, and under `arguments` those
-- that they name; null if there are none. Internal.
--
-- The database cannot fill these. So the producer or a supervisor does, and stores {"from": this value, "keys": the
-- filled keys} as `filled` in the options of the entry. They apply only while the handler declares the same.
create or replace function {schema}.keys_to_fill(p_job jsonb) returns jsonb
language sql stable as $fn$
    select (select jsonb_object_agg(k, h.options -> k)
              from unnest(array[{keys_texts}]) as k
             where h.options ->> k like '%{%' and p_job ->> k is null)
           || jsonb_build_object('arguments', coalesce(h.options -> 'arguments', '{}'))
      from {schema}.handler h
     where h.kind = p_job ->> 'kind' and p_job -> 'payload' ? 'key_id' and p_job -> 'payload' ->> 'encrypted' like 'gAAAAA%'
$fn$;

-- schedule_job: the job of an entry in the form for enqueue_many. Internal.
--
-- Params   p_headers: added to the headers of the entry. If an application has added the entry, the handler decides the
--          options that the entry does not set.
create or replace function {schema}.schedule_job(p_row {schema}.schedule, p_headers jsonb) returns jsonb
language sql stable as $fn$
    select (p_row.options - 'filled') || jsonb_build_object(
               'kind', p_row.kind, 'payload', p_row.payload,
               'headers', coalesce(p_row.options -> 'headers', '{}') || p_headers)
           || case when p_row.added_at is null then jsonb_build_object(
               'queue', p_row.queue, 'priority', p_row.priority, 'max_attempts', p_row.max_attempts,
               'max_crashes', p_row.max_crashes, 'unique_key', p_row.unique_key, 'as_given', true)
                   when not p_row.options ? 'filled' then '{}'
                   when p_row.options -> 'filled' -> 'from' = {schema}.keys_to_fill(
                            p_row.options || jsonb_build_object('kind', p_row.kind, 'payload', p_row.payload))
                       then p_row.options -> 'filled' -> 'keys'
                   else '{}' end
$fn$;

-- fire_ticks: add the jobs for an entry's due ticks and set the next tick, in one statement.
--
-- Params   revision, at: the revision and next_at from which the ticks were computed. ticks: the ticks to fire.
--          skipped: how many due ticks are not fired. following: the first tick after now; null: it must still be
--          computed.
-- Returns  one row: the last job; how many seconds late its tick was; how many ticks added no job because another job
--          has the entry's unique key (these count as skipped). No row: another supervisor has fired the ticks, the
--          entry was changed, paused or retired, or it is not due yet by the database's clock.
-- Locks    the entry's row, with SKIP LOCKED: the transaction that has locked it fires it. With a unique_key also the
--          locks of enqueue.
create or replace function {schema}.fire_ticks(
    p_name text, p_revision bigint, p_at timestamptz, p_ticks timestamptz[], p_skipped bigint, p_following timestamptz
) returns table (job bigint, late_s float8, held bigint)
language plpgsql as $fn$
declare
    v_row     {schema}.schedule;
    v_now     timestamptz := clock_timestamp();
    v_tick    timestamptz;
    v_last    timestamptz;  -- the last tick that added a job
    v_created boolean;
begin
    select s.* into v_row from {schema}.schedule s
     where s.name = p_name and s.revision = p_revision and s.next_at = p_at and p_at <= v_now
       -- Not `is null`: the planner could then use schedule_next, and read every entry that is due at this time.
       and num_nonnulls(s.paused_at, s.retired_at) = 0
       for no key update skip locked;
    if not found or v_now < any (p_ticks) then
        return;
    end if;
    job := v_row.last_job;
    held := 0;
    foreach v_tick in array p_ticks loop
        select e.id, e.created into job, v_created
          from {schema}.enqueue_many(jsonb_build_array({schema}.schedule_job(v_row, jsonb_build_object(
                   'schedule', p_name, 'tick', to_char(v_tick at time zone 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS"Z"'))))) e;
        if v_created then
            v_last := v_tick;
        else
            held := held + 1;
        end if;
    end loop;
    update {schema}.schedule s
       set next_at = p_following, fired = s.fired + cardinality(p_ticks) - held, skipped = s.skipped + p_skipped + held,
           problem = null, last_tick = coalesce(v_last, s.last_tick), last_job = job, updated_at = v_now,
           last_at = case when v_last is null then s.last_at else v_now end
     where s.name = p_name;
    late_s := extract(epoch from v_now - coalesce(v_tick, v_now));
    return next;
end
$fn$;

-- fire_schedule: fire_ticks in the form that the previous release calls.
create or replace function {schema}.fire_schedule(
    p_name text, p_revision bigint, p_at timestamptz, p_ticks timestamptz[], p_skipped bigint, p_following timestamptz
) returns table (job bigint, late_s float8)
language sql as $fn$
    select f.job, f.late_s from {schema}.fire_ticks(p_name, p_revision, p_at, p_ticks, p_skipped, p_following) f
$fn$;

-- check_schedule: refuse the name of an unknown entry, and a name in `by` that is too long. Internal.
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

-- pause_schedule: pause an entry: it is not fired until it is resumed. Ticks during the pause do not count as missed.
--
-- Returns  whether this call paused it.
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

-- resume_schedule: let a paused entry fire again, from its first tick after now on.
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

-- run_schedule: add one job of an entry now, even if the entry is paused. Its ticks stay as they are. The header
-- tick of the job is the present time.
--
-- Returns  as enqueue.
create or replace function {schema}.run_schedule(name text, by text default null) returns table (id bigint, created boolean)
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
#variable_conflict use_column
declare
    v_row {schema}.schedule := {schema}.check_schedule(run_schedule.name, run_schedule.by);
begin
    if v_row.retired_at is not null then
        raise exception 'name: schedule % is retired: no running supervisor has its handler', quote_literal(v_row.name)
            using errcode = '22023';
    end if;
    return query select e.id, e.created from {schema}.enqueue_many(jsonb_build_array({schema}.schedule_job(
        v_row, jsonb_build_object('schedule', v_row.name, 'tick', to_char(clock_timestamp() at time zone 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS"Z"'))
               || coalesce(jsonb_build_object('run_by', run_schedule.by), '{}')))) e;
exception when invalid_parameter_value then
    if sqlerrm like '%cannot be filled from an encrypted payload%' then
        raise exception 'name: schedule % is encrypted, and the keys that its handler declares now are not filled for it. %',
            quote_literal(v_row.name), 'A service that can decrypt it does that within a minute, if its payload has their arguments'
            using errcode = '22023', hint = 'start a service and try again, or add the schedule again';
    end if;
    raise;
end
$fn$;

-- set_schedule: set when an entry is due, in place of what its handler declares, until unset_schedule. Values that are
-- null stay as they are.
--
-- Params   missed: the most missed ticks that are fired later, 0 to 1000.
-- When     from its first tick after now on.
create or replace function {schema}.set_schedule(
    name text, cron text default null, tz text default null, missed integer default null, by text default null
) returns void
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
#variable_conflict use_column
declare
    v_row {schema}.schedule;
begin
    if set_schedule.cron is null and set_schedule.tz is null and set_schedule.missed is null then
        raise exception 'nothing to set: give cron, tz or missed' using errcode = '22023',
            hint = 'unset_schedule goes back to what the handler says';
    end if;
    perform {schema}.check_timing(set_schedule.cron, set_schedule.tz, set_schedule.missed);
    v_row := {schema}.check_schedule(set_schedule.name, set_schedule.by);
    update {schema}.schedule s
       set set_cron = coalesce(set_schedule.cron, s.set_cron), set_tz = coalesce(set_schedule.tz, s.set_tz),
           set_missed = coalesce(set_schedule.missed, s.set_missed), set_at = clock_timestamp(), set_by = set_schedule.by,
           next_at = case when set_schedule.cron is null and set_schedule.tz is null then s.next_at end,
           plan_from = case when set_schedule.cron is null and set_schedule.tz is null then s.plan_from else clock_timestamp() end,
           problem = null, revision = s.revision + 1, updated_at = clock_timestamp()
     where s.name = v_row.name;
end
$fn$;

-- unset_schedule: let the handler's own settings apply again. A paused entry stays paused.
--
-- Returns  whether anything was set.
create or replace function {schema}.unset_schedule(name text) returns boolean
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
#variable_conflict use_column
declare
    v_row {schema}.schedule := {schema}.check_schedule(unset_schedule.name, null);
begin
    update {schema}.schedule s
       set set_cron = null, set_tz = null, set_missed = null, set_at = null, set_by = null, problem = null,
           next_at = case when s.set_cron is null and s.set_tz is null then s.next_at end,
           plan_from = case when s.set_cron is null and s.set_tz is null then s.plan_from else clock_timestamp() end,
           revision = s.revision + 1, updated_at = clock_timestamp()
     where s.name = v_row.name and s.set_at is not null;
    return found;
end
$fn$;

-- check_timing: refuse an invalid expression, time zone or number of missed ticks. Internal. Values that are null are
-- not checked.
create or replace function {schema}.check_timing(p_cron text, p_tz text, p_missed integer) returns void
language plpgsql as $fn$
declare
    v_problem text := case when p_cron is not null then {schema}.cron_problem(p_cron) end;
begin
    if v_problem is not null then
        raise exception '%', v_problem using errcode = '22023';
    end if;
    -- The view reads a file for each zone, which takes milliseconds. A zone that an entry has was checked before.
    if p_tz <> 'UTC' and not exists (select from {schema}.schedule s where s.tz = p_tz)
       and (p_tz ~ '^(posix|right)/|^(localtime|posixrules|Factory)$'
            or not exists (select from pg_timezone_names z where z.name = p_tz)) then
        raise exception 'tz is %, which is not a known time zone', quote_literal(p_tz) using errcode = '22023';
    end if;
    if p_missed not between 0 and 1000 then
        raise exception 'missed is %, must be 0 to 1000', p_missed using errcode = '22023';
    end if;
end
$fn$;

-- add_schedule: add an entry that belongs to the application, or change it. For every language:
--
--     select supervisor.add_schedule('report:42', 'report.daily', '0 8 * * *', '{"customer": 42}', tz => 'Asia/Tokyo');
--
-- Params   name: of the entry, 1 to 300 bytes. kind, payload, options: of its jobs; options are those of an element of
--          enqueue_many, without a time and parents. cron: five fields, or six with the second first. missed: the most
--          missed ticks that are fired later.
-- Returns  whether the entry is new. If it was there, it gets all of these values. It keeps its pause, and its next tick if
--          cron and tz are the same.
-- Sends    one notification, if a supervisor waits for wake-ups.
-- Locks    the entry of this name.
-- Rights   as enqueue.
create or replace function {schema}.add_schedule(
    name text, kind text, cron text, payload jsonb default '{}', tz text default 'UTC', missed integer default 1,
    options jsonb default '{}'
) returns boolean
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
#variable_conflict use_column
declare
    v_problem text;
    v_new     boolean;
    v_job     jsonb;
begin
    if add_schedule.name is null or octet_length(add_schedule.name) not between 1 and 300 then
        raise exception 'name must be 1 to 300 bytes long' using errcode = '22023';
    end if;
    if num_nulls(add_schedule.cron, add_schedule.tz, add_schedule.missed, add_schedule.options) > 0 then
        raise exception 'cron, tz, missed and options must not be null' using errcode = '22023';
    end if;
    perform {schema}.check_timing(add_schedule.cron, add_schedule.tz, add_schedule.missed);
    if jsonb_typeof(add_schedule.options) <> 'object' then
        raise exception 'options must be a JSON object, not %', jsonb_typeof(add_schedule.options) using errcode = '22023';
    end if;
    if add_schedule.options ?| '{run_at,delay,after,after_failed,kind,payload,on_conflict}' then
        raise exception 'options must not have run_at, delay, after, after_failed, kind, payload or on_conflict'
            using errcode = '22023';
    end if;
    perform {schema}.warn_of_unknown(jsonb_build_array(add_schedule.options - 'filled'));
    v_problem := {schema}.type_problem(add_schedule.options);
    if v_problem is not null then
        raise exception '%', v_problem using errcode = '22023';
    end if;
    -- The job is checked as a tick will add it, so that a key that cannot be filled is refused now.
    -- Keys that need an encrypted payload are left to others (keys_to_fill).
    add_schedule.options := add_schedule.options - array(select x.key from jsonb_each(add_schedule.options) x where x.value = 'null');
    v_job := add_schedule.options || jsonb_build_object('kind', add_schedule.kind, 'payload', add_schedule.payload);
    v_job := {schema}.completed_one(v_job || coalesce({schema}.keys_to_fill(v_job), '{}'), '');
    v_problem := coalesce({schema}.problem(v_job), {schema}.unless_kept({schema}.size_problem('payload', add_schedule.payload::text, 16384)));
    if v_problem is not null then
        raise exception '%', v_problem using errcode = '22023';
    end if;
    insert into {schema}.schedule as s (name, kind, cron, tz, missed, queue, priority, max_attempts, max_crashes, unique_key, payload,
                                        options, added_at, plan_from)
    select add_schedule.name, add_schedule.kind, upper(add_schedule.cron collate "C"), add_schedule.tz, add_schedule.missed,
           n.queue, n.priority, n.max_attempts, n.max_crashes, add_schedule.options ->> 'unique_key', add_schedule.payload,
           add_schedule.options, n.created_at, n.created_at
      from {schema}.new_job(v_job, clock_timestamp()) n
        on conflict (name) do update
       set kind = excluded.kind, cron = excluded.cron, tz = excluded.tz, missed = excluded.missed, queue = excluded.queue,
           priority = excluded.priority, max_attempts = excluded.max_attempts, max_crashes = excluded.max_crashes,
           unique_key = excluded.unique_key, payload = excluded.payload, options = excluded.options, problem = null,
           updated_at = clock_timestamp(), revision = s.revision + 1,
           next_at = case when (s.cron, s.tz) = (excluded.cron, excluded.tz) then s.next_at end,
           plan_from = case when (s.cron, s.tz) = (excluded.cron, excluded.tz) then s.plan_from else excluded.plan_from end
     where s.added_at is not null
    returning s.revision = 1 into v_new;
    if not found then
        raise exception 'name: % is an entry that a handler declares', quote_literal(add_schedule.name) using errcode = '22023',
            hint = 'choose another name, or change that entry with set_schedule';
    end if;
    if exists (select from {schema}.waiting) and current_setting('pg_supervisor.notify', true) is distinct from 'off' then
        perform pg_notify({channel}, '{"schedules": true, "cancel": 0, "session": 0, "claims": 0}');
    end if;
    return v_new;
end
$fn$;

-- remove_schedule: remove an entry that an application has added. Jobs that it has added stay.
--
-- Returns  whether there was such an entry.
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
        raise exception 'name: % is an entry that a handler declares', quote_literal(remove_schedule.name) using errcode = '22023',
            hint = 'pause it, or remove it from the handler';
    end if;
    return false;
end
$fn$;
