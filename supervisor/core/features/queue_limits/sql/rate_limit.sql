-- Queue rate limits: at most n jobs of a queue are claimed in any period, evenly spaced, in the whole cluster.
--
-- Spacing  One start is allowed every period / n, with a tolerance of 50 ms for catching up (this is GCRA). After an
--          idle time, 1 + 50 ms / (period / n) jobs may therefore start at once.
-- Total    The starts of the last period are also counted, by started_at, so there are never more than n. They are
--          stored in at most about a hundred groups of up to n / 50 starts, each dated by its newest start. Under full
--          load a queue thus reaches 98% of n, less the latency of one start per period. For n up to 50, each start is
--          stored separately.
-- Storage  The table pace has the time and size of each group in ats and counts. turn is the version of the row.
-- Order    A claim reads the clock and then locks the queue's row (lock_permits) before it decides, so the last
--          decision in any period has counted all the other starts. Starts are kept one second longer than a period, so
--          a claim that is delayed by up to a second still counts correctly.
-- Changes  When the rate changes, the stored starts count towards the new rate immediately. A next start time that is
--          further ahead than the new rate allows is ignored (the old rate was slower, or the clock was set back), and
--          so are starts more than 10 s in the future.

-- pace_of: how many jobs a queue's rate limit allows to start now. Internal, but read-only and safe for others to call.
--
-- Returns  one row. free: how many; null without a rate limit. again: when more may start. If many jobs start per 50
--          ms, this is when a quarter of them may, to avoid one wake-up per job.
-- Index    pace_pkey from its end.
-- Plans    search_path is pinned, because callers have different ones and each change would discard the cached plans.
create or replace function {schema}.pace_of(p_queue text, p_now timestamptz, out free integer, out again timestamptz)
language plpgsql security definer
set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
declare
    c_slack         constant float8 := 0.05;
    v_limit         integer;
    v_period        float8;  -- these times are in seconds
    v_spacing       float8;
    v_until_next    float8;
    v_pace          {schema}.pace;
    v_recent_starts integer := 0;
    v_min_starts    integer;
    v_is_full       boolean := false;
    v_at            timestamptz;
begin
    select q.rate_limit, extract(epoch from q.rate_period) into v_limit, v_period from {schema}.queue q where q.name = p_queue;
    if v_limit is null then
        return;
    end if;
    select p.* into v_pace from {schema}.pace p where p.queue = p_queue order by p.turn desc limit 1;
    v_spacing := v_period / v_limit;
    v_until_next := greatest(0, coalesce(extract(epoch from v_pace.next_at - p_now), 0));
    if v_until_next > v_spacing + c_slack + 1 then
        v_until_next := 0;
    end if;
    free := case when v_until_next <= c_slack then floor((c_slack - v_until_next) / v_spacing)::integer + 1 else 0 end;
    v_min_starts := 1 + floor(c_slack / v_spacing)::integer / 4;
    again := p_now + make_interval(secs => greatest(0, v_until_next - c_slack + (v_min_starts - 1) * v_spacing));
    for i in reverse coalesce(cardinality(v_pace.ats), 0) .. 1 loop
        v_at := v_pace.ats[i];
        continue when v_at > p_now + interval '10 s';
        continue when v_at < p_now - make_interval(secs => v_period);
        v_recent_starts := v_recent_starts + v_pace.counts[i];
        -- Counting this group and newer ones, v_min_starts starts do not fit, so this group must age out first.
        if not v_is_full and v_recent_starts > v_limit - v_min_starts then
            v_is_full := true;
            again := greatest(again, v_at + make_interval(secs => v_period) + interval '1 microsecond');
        end if;
    end loop;
    free := greatest(0, least(free, v_limit - v_recent_starts));
end
$fn$;

-- note_starts: record p_starts claims from a rate-limited queue. Internal; the caller has locked the queue.
create or replace function {schema}.note_starts(p_queue text, p_starts integer, p_now timestamptz) returns void
language plpgsql {pinned_scans} as $fn$
declare
    v_limit      integer;
    v_period     float8;
    v_pace       {schema}.pace;
    v_old_turn   bigint;
    v_at         timestamptz;
    v_times      timestamptz[] := '{}';
    v_counts     integer[] := '{}';
    v_last_group integer;
begin
    select q.rate_limit, extract(epoch from q.rate_period) into v_limit, v_period from {schema}.queue q where q.name = p_queue;
    if v_limit is null then
        return;
    end if;
    select p.* into v_pace from {schema}.pace p where p.queue = p_queue order by p.turn desc limit 1;
    v_old_turn := v_pace.turn;
    for i in 1 .. coalesce(cardinality(v_pace.ats), 0) loop
        v_at := v_pace.ats[i];
        if v_at between p_now - make_interval(secs => v_period + 1) and p_now + interval '10 s' then
            v_times := v_times || v_at;
            v_counts := v_counts || v_pace.counts[i];
        end if;
    end loop;
    v_last_group := cardinality(v_times);
    if v_last_group > 0 and v_counts[v_last_group] + p_starts <= ceil(v_limit / 50.0) then
        v_times[v_last_group] := greatest(v_times[v_last_group], p_now);
        v_counts[v_last_group] := v_counts[v_last_group] + p_starts;
    else
        v_times := v_times || p_now;
        v_counts := v_counts || p_starts;
    end if;
    insert into {schema}.pace (queue, turn, next_at, ats, counts)
    values (p_queue, coalesce(v_old_turn, 0) + 1,
            case when v_pace.next_at between p_now and p_now + make_interval(secs => v_period / v_limit + 1.05)
                 then v_pace.next_at else p_now end
                + make_interval(secs => p_starts * v_period / v_limit),
            v_times, v_counts);
    delete from {schema}.pace p where p.queue = p_queue and p.turn = v_old_turn;
end
$fn$;

-- starts_again: when more jobs of a queue may start. null: they are blocked by max_running, not by the rate limit. If
-- neither blocks them, another claim has the queue locked, and the result is a moment from now.
create or replace function {schema}.starts_again(p_queue text, p_now timestamptz) returns timestamptz
language plpgsql as $fn$
declare
    v_free_starts integer;
    v_next_start  timestamptz;
begin
    select p.free, p.again into v_free_starts, v_next_start from {schema}.pace_of(p_queue, p_now) p;
    if v_free_starts = 0 then
        return v_next_start;
    elsif v_free_starts > 0 and {schema}.free_places(p_queue) > 0 then
        return p_now + interval '20 ms';
    end if;
    return null;
end
$fn$;
