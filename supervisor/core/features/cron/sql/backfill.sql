-- Backfills: enqueueing a schedule's jobs for ticks in the past.
--
-- What must hold   A tick whose job is still known gets no second job. The schedule's row lock serializes backfills and
--                  fire_ticks, so this also holds for a command that is sent twice.
--                  A preview and the backfill itself are the same function.
-- Elsewhere        which ticks a range has (core/features/cron/backfill.py); schedules with a unique key (turns.sql).

-- history_horizon: the time before which a schedule's successful runs may have left the history. Internal.
--
-- Only supervisors know the retention. If none is registered and no partition was dropped, the default is assumed.
create or replace function {schema}.history_horizon(p_row {schema}.schedule, p_queue text) returns timestamptz
language plpgsql {pinned_scans} as $fn$
begin
    return greatest(
        coalesce(greatest((select now() - min({schema}.kept_for(p.detail -> 'history_kept_s', p_queue, p_row.kind)) from {schema}.parent p),
                          (select min(d.day) from {schema}.history_days() d
                           having min(d.day) > (select min(m.applied_at) from {schema}.migration m))),
                 now() - interval '7 days'),
        (select p_row.last_tick + interval '1 second' where not exists (select from {schema}.jobs_of(array[p_row.last_job]))));
end
$fn$;

-- runs_without_cause: the known jobs for these ticks that were enqueued before causes were recorded. Internal.
--
-- Their headers identify them, but by default the history keeps no headers. There, a job of the schedule's kind counts as
-- the run of a tick if it was created within a minute after it: to repeat a run under new keys is the greater harm.
-- The history is read by day, from the first tick on. Ids rise with time, so the first job of a later time limits the
-- ids, and the remaining days cost one index probe each.
-- Returns  also rows without an id: a job without headers was created at that time, and may be any earlier tick's run.
-- Locks    none afterwards.
-- Index    job_by_kind, dead_letter_by_kind; history_id, or the index by kind of a day.
create or replace function {schema}.runs_without_cause(p_row {schema}.schedule, p_ticks timestamptz[])
returns table (tick timestamptz, id bigint)
language plpgsql stable as $fn$
declare
    c_first     constant timestamptz := p_ticks[1];
    c_last      constant timestamptz := p_ticks[cardinality(p_ticks)];
    c_migrated  constant timestamptz := (select m.applied_at from {schema}.migration m where m.version = 61);
    c_last_text constant text := {schema}.tick_header(c_last);
    c_texts     constant text[] := array(select {schema}.tick_header(t) from unnest(p_ticks) t);
    v_max_id    bigint := coalesce((select min(c.job_id) from {schema}.cause c), 9223372036854775807);
    v_part      text;
    v_run       record;
begin
    if c_first > c_migrated then
        return;
    end if;
    return query
    select (x.headers ->> 'tick')::timestamptz, x.id
      from (select j.id, j.headers from {schema}.job j where j.kind collate "POSIX" = p_row.kind and j.id + 0 < v_max_id
             union all
            select d.id, d.headers from {schema}.dead_letter d where d.kind collate "POSIX" = p_row.kind and d.id + 0 < v_max_id) x
     where x.headers ->> 'schedule' = p_row.name and x.headers ->> 'tick' = any (c_texts) and not x.headers ? 'run_by';
    for v_part in select d.part from {schema}.history_days() d where d.day is null or d.day + interval '24 hours' > c_first order by d.day loop
        for v_run in execute format($$
            select x.tick, min(x.id) as id, max(x.doubt_at) as doubt_at, min(x.id) filter (where x.is_later) as later_id
              from (select h.id, case when h.headers is null then h.created_at end as doubt_at,
                           case when t.tick = any ($4) then t.tick end as tick,
                           coalesce(t.tick > $5, h.created_at > $5 + interval '1 minute') as is_later
                      from {schema}.%I h
                     cross join lateral (select $4[width_bucket(h.created_at, $4)]) as b (tick)
                     cross join lateral (
                           select case when h.headers is not null then (h.headers ->> 'tick')::timestamptz
                                       when b.tick >= $7 and h.created_at < b.tick + interval '1 minute' then b.tick end) as t (tick)
                     where h.kind || '' = $1 and h.id < $2 and h.created_at between $4[1] and $6
                       and (h.headers is null or h.headers ->> 'schedule' = $3 and not h.headers ? 'run_by'
                                                 and (h.headers ->> 'tick' = any ($8) or h.headers ->> 'tick' > $9 collate "C"))) x
             group by x.tick$$, v_part)
            using p_row.kind, v_max_id, p_row.name, p_ticks, c_last, c_migrated + interval '1 minute', p_row.created_at, c_texts, c_last_text
        loop
            v_max_id := least(v_max_id, v_run.later_id);
            return query select coalesce(v_run.tick, v_run.doubt_at), case when v_run.tick is not null then v_run.id end;
        end loop;
    end loop;
    raise sqlstate 'QS003';
exception when sqlstate 'QS003' then
    return;
end
$fn$;

-- backfill_ticks: enqueue a schedule's job for each of these ticks that has no known job, even if it is paused. Internal.
--
-- The jobs are due at once, without jitter, and have no start_within: they are late on purpose.
-- Params   p_cron, p_tz: the timing from which the ticks were computed. p_ticks: in order. p_dry_run: change nothing.
-- Returns  a row for each tick, in order. job, status: the job that was known, or job alone: the new one. is_old: the tick
--          has no known job, but is older than the history. unique_key: that of the jobs, the same in each row.
--          is_retimed: the tick has no known job, but the schedule had another timing then.
-- Locks    the schedule's row, except in a dry run.
-- Rights   those of its owner, as for the other commands of operators.
create or replace function {schema}.backfill_ticks(
    p_name text, p_cron text, p_tz text, p_ticks timestamptz[], p_by text, p_dry_run boolean
) returns table (job bigint, status text, is_old boolean, unique_key text, is_retimed boolean)
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
declare
    v_row     {schema}.schedule := (select s from {schema}.schedule s where s.name = p_name);
    v_earlier jsonb;  -- ids by tick
    v_horizon timestamptz;
    v_job     jsonb;
    v_ids     bigint[];       -- for each tick, the job that it has had
    v_states  text[];         -- for each tick, that job's status, if it is still known
    v_missing timestamptz[];  -- the ticks without a known job
    v_added   bigint[];       -- their new jobs
begin
    -- This may take a while, and its result cannot change, so the schedule is not locked yet.
    select jsonb_object_agg({schema}.tick_header(r.tick), r.id) filter (where r.id is not null), max(r.tick) filter (where r.id is null)
      into v_earlier, v_horizon from {schema}.runs_without_cause(v_row, p_ticks) r;
    if not p_dry_run or v_row.name is null then
        v_row := {schema}.check_schedule(p_name, p_by);
        -- A caller with an older snapshot, which would not show these jobs, then gets a serialization error.
        update {schema}.schedule s set updated_at = clock_timestamp() where s.name = p_name;
    end if;
    if (coalesce(v_row.set_cron, v_row.cron), coalesce(v_row.set_tz, v_row.tz)) is distinct from (p_cron, p_tz) then
        raise exception 'name: the timing of schedule % has just been changed, so nothing was enqueued. Try again', quote_literal(p_name)
            using errcode = '22023';
    elsif cardinality(p_ticks) > {max_backfill_ticks} or clock_timestamp() < any (p_ticks) then
        raise exception 'ticks must be at most {max_backfill_ticks} times in the past' using errcode = '22023';
    end if;
    v_job := {schema}.manual_job(v_row);
    v_horizon := greatest(v_horizon, {schema}.history_horizon(v_row, coalesce(v_job ->> 'queue', {default_queue})));
    v_row.options := v_row.options || jsonb_build_object('headers', coalesce(v_row.options -> 'headers', '{}')
                                                                    || jsonb_strip_nulls(jsonb_build_object('backfill', true, 'run_by', p_by)));
    with runs as materialized (
        select t.tick, t.ord, coalesce({schema}.job_of_tick(p_name, t.tick), (v_earlier -> {schema}.tick_header(t.tick))::bigint) as id
          from unnest(p_ticks) with ordinality as t (tick, ord)),
    statuses as materialized (
        select jsonb_object_agg(j.id, j.status) as by_id from {schema}.jobs_of(array(select r.id from runs r where r.id is not null)) j)
    select array_agg(r.id order by r.ord), array_agg(s.by_id ->> r.id::text order by r.ord),
           array_agg(r.tick order by r.ord) filter (where s.by_id ->> r.id::text is null)
      into v_ids, v_states, v_missing from runs r, statuses s;
    if v_missing is not null and not p_dry_run then
        -- Retention has removed these jobs, but their causes still reserve the keys.
        perform {schema}.forget_causes(array(select r.id from unnest(v_ids, v_states) as r (id, state) where r.id is not null and r.state is null));
        v_added := array(select e.id from {schema}.enqueue_ticks(v_row, v_missing, {schema}.without_unique_key(v_job) || '{"start_within": null}') e);
        if v_job ->> 'unique_key' is not null then
            insert into {schema}.backfill_turn (job_id, unique_key, tick)
            select a.id, v_job ->> 'unique_key', a.tick from unnest(v_added, v_missing) as a (id, tick);
            perform {schema}.await_turns(v_added);
        end if;
    end if;
    return query
    select case when r.state is null then v_added[array_position(v_missing, r.tick)] else r.id end, r.state,
           r.state is null and (r.tick < v_horizon or r.id is not null), v_job ->> 'unique_key',
           r.state is null and (r.tick < v_row.retimed_at) is true
      from unnest(p_ticks, v_ids, v_states) with ordinality as r (tick, id, state, ord) order by r.ord;
end
$fn$;
