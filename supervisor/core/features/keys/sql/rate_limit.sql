-- The gate for rate limits (rate_key). gates.sql explains the terms and the rules of all gates.
--
-- Starts   A job starts when it is claimed, by the database's clock. An admitted job that is not claimed yet is "open",
--          and may start at any moment. When a run ends, its start is recorded in `rate`.
-- Steps    Each start uses up an interval, its "step": cost * period / limit. This is unrelated to workflow steps.
-- Alone    A job whose step is at least one tick (20 ms) is admitted alone, once no job is open and all earlier steps
--          are over. Nothing else starts during its step. It is admitted up to a tick early, with the exact run_at.
-- Grouped  Jobs with shorter steps are admitted in groups, once per tick, within two bounds.
--          Spacing: the steps of all starts and open jobs must end within the slack (100 ms), which limits catching up
--          after late starts. There is no catching up after a job that was admitted alone.
--          Total: the period is divided into equal spans of 1 to 4 s. The open jobs and the starts of the last span may
--          cost at most one span's share of the limit. No sliding span, and so no period, can exceed its limit.
-- Debts    The difference between a finished run's actual and estimated cost (rate_owed) is added to the last start
--          when the next job is admitted. If the debt exceeds the slack, that job is admitted alone.

-- rate_tick: the interval between two groups, and the shortest step of a job that is admitted alone. Internal.
create or replace function {schema}.rate_tick() returns interval
language sql immutable as $fn$ select interval '20 ms' $fn$;

-- rate_step: the interval that starts with a given total cost use up, rounded up. Internal.
--
-- Params   p_cost: their cost including debts; null: 1. It is capped, so the next start is at most ten periods away.
create or replace function {schema}.rate_step(p_limit integer, p_period interval, p_cost bigint) returns interval
language sql immutable as $fn$
    select interval '1 microsecond'
           * ceil(round(date_part('epoch', p_period) * 1000000) * least(greatest(p_cost, 1), 10 * p_limit::bigint) / p_limit)
$fn$;

-- starts_of: the starts and the open jobs of a rate_key. Internal; inlined.
--
-- Returns  at: null for an open job, and for a start in the future, so that a clock set back cannot block the key.
--          since: the cost of this and all later starts. spent: superseded by a later job that was admitted alone.
--          last: the latest start. tid: the ctid in `rate`; null for an admitted or running job. due: that job's
--          run_at.
-- Reads    both tables in one statement, because the end of a run moves its start from one to the other.
create or replace function {schema}.starts_of(p_key text)
returns table (at timestamptz, open boolean, cost integer, grouped boolean, tid tid, due timestamptz, since bigint, spent boolean,
               last boolean)
language sql stable as $fn$
    with bounds as materialized (select b.start_id, b.holders from {schema}.key_bounds({rate_gate}, p_key, null) b),
    starts as materialized (
        select case when s.started_at <= clock_timestamp() then s.started_at end as at, false as open, coalesce(s.cost, 1) as cost,
               s.grouped, s.ctid, null::timestamptz as due
          from {schema}.rate s where s.key = p_key and s.id >= (select b.start_id from bounds b)
         union all
        select case when j.started_at <= clock_timestamp() then j.started_at end, j.lease is null, coalesce(g.rate_cost, 1),
               {schema}.rate_step(g.rate_limit, g.rate_period, g.rate_cost) < {schema}.rate_tick(), null, j.run_at
          from (select g.* from {schema}.gated g where (select b.holders is null from bounds b) and g.rate_key = p_key and g.gate is null
                 union all
                select g.* from {schema}.gated g where g.job_id = any ((select b.holders from bounds b)::bigint[])) g
         cross join lateral (select j.started_at, j.lease, j.run_at from {schema}.job j where j.id = g.job_id offset 0) j)
    select x.*, sum(x.cost) filter (where x.at is not null) over later,
           coalesce(x.at < max(x.at) filter (where not x.grouped) over later, false), x.at = max(x.at) over later
      from starts x
    window later as (order by x.at desc)
$fn$;

-- debts_of: the debts of a rate_key. Internal; inlined.
create or replace function {schema}.debts_of(p_key text) returns table (id bigint, cost bigint)
language sql stable as $fn$
    select d.id, d.cost from {schema}.key_bounds({rate_gate}, p_key, null) b
     cross join lateral (
           select o.id, o.cost from {schema}.rate_owed o where b.debts is null and o.key = p_key
            union all
           select o.id, o.cost from {schema}.rate_owed o where o.id = any (b.debts) and o.key || '' = p_key offset 0) d
$fn$;

-- pass_rate: admit as many jobs of each rate_key as its rate limit allows. The caller has locked the keys.
--
-- Rates    The first waiting job's limit and period apply to earlier starts too. All jobs in a group have the same
--          ones.
-- Columns  From in_line: `most` is the rate limit, and `n` is the position of the key in p_keys.
-- Timers   one for each key that still has due jobs. Its time is derived from the key's starts or aligned to a tick, so
--          that several timers for one key coincide in one check.
create or replace function {schema}.pass_rate(p_keys text[]) returns bigint[]
language plpgsql {pinned_joins} set enable_sort = off as $fn$
declare
    c_slack      constant interval := '100 ms';
    c_stalled    constant interval := '60 ms';  -- between the checks of a key whose jobs no worker claims
    c_max_jobs   constant integer := greatest(100, 1000 / greatest(1, cardinality(p_keys)));  -- jobs of a key in one call
    v_now        constant timestamptz := clock_timestamp();
    v_tick       constant timestamptz := date_bin({schema}.rate_tick(), v_now, 'epoch');
    v_steps_end  timestamptz;
    -- by key
    v_recheck_at timestamptz[] := array_fill(v_tick + interval '100 ms', array[cardinality(p_keys)]);  -- if its jobs are locked
    v_room       bigint[] := array_fill(0, array[cardinality(p_keys)]);  -- what its group may cost
    v_max_jobs   integer[] := v_room;
    v_limits     integer[];
    v_periods    interval[];
    -- by admitted job
    v_ids        bigint[] := '{}';
    v_rows       tid[] := '{}';
    v_start_at   timestamptz[] := '{}';
    v_stale_rows tid[] := '{}';
    v_admitted   bigint[] := '{}';
    v_pages      constant bigint := {schema}.key_pages();
    v_starts     bigint := 0;
    r            record;
begin
    for r in
        select l.*, o.*, s.*
          from (select f.*, p_keys[f.n] as key, {schema}.rate_step(f.most, f.period, f.cost) as step, p.spans,
                       v_now - f.period / p.spans - interval '1 microsecond' as span_from
                  from {schema}.in_line({rate_gate}, p_keys, array_fill(1, array[cardinality(p_keys)]), v_now) f
                 cross join lateral (select greatest(1, floor(date_part('epoch', f.period) / 2))::integer) as p (spans) offset 0) l
         cross join lateral (
               select array_agg(d.id) as debts, coalesce(sum(d.cost)::bigint, 0) as owed from {schema}.debts_of(l.key) d) o
         cross join lateral (
               select count(*) as starts, sum(x.cost) filter (where x.open) as open, bool_or(x.open and not x.grouped) as open_alone,
                      max(x.due) filter (where x.open) as open_from,
                      max(x.at) as last_at, bool_and(x.grouped) filter (where x.last) as last_grouped,
                      coalesce(sum(x.cost) filter (where x.at >= l.span_from and not x.spent), 0) as recent,
                      max(x.at + {schema}.rate_step(l.most, l.period, x.since + o.owed)
                          + case when not x.grouped and l.step < {schema}.rate_tick() then c_slack else interval '0' end)
                          filter (where not x.spent) as steps_end,
                      array_agg(x.tid) filter (where x.tid is not null and (
                          x.at is null or x.spent or x.grouped and x.at < l.span_from and not x.last)) as stale_rows
                 from {schema}.starts_of(l.key) x) s
    loop
        v_starts := v_starts + r.starts;
        if r.stale_rows is not null then
            v_stale_rows := v_stale_rows || r.stale_rows;
        end if;
        v_steps_end := greatest(r.steps_end, v_now);
        if r.open_alone then
            -- A claim that is only a little late must not cost the key a pause.
            v_recheck_at[r.n] := v_tick + greatest({schema}.rate_step(r.most, r.period, r.open),
                                              case when r.open_from < v_now - {schema}.rate_tick() then c_stalled end);
        elsif r.step >= {schema}.rate_tick() or r.owed > 0 and {schema}.rate_step(r.most, r.period, r.owed) > c_slack then
            if r.open is not null then
                v_recheck_at[r.n] := v_tick + {schema}.rate_tick();
            elsif v_steps_end > v_now + {schema}.rate_tick() then
                v_recheck_at[r.n] := v_steps_end - {schema}.rate_tick() / 2;
            else
                v_ids := v_ids || r.job_id;
                v_rows := v_rows || r.tid;
                v_start_at := v_start_at || v_steps_end;
                v_recheck_at[r.n] := v_steps_end + greatest(r.step, {schema}.rate_tick()) - {schema}.rate_tick() / 2;
                if r.debts is not null then
                    perform {schema}.pay_debts(r.debts, r.key, r.owed, r.last_at, r.last_grouped);
                end if;
            end if;
        else
            v_room[r.n] := least(floor(date_part('epoch', v_now + c_slack - v_steps_end) * r.most / date_part('epoch', r.period)),
                                 r.most / r.spans - greatest(0, r.recent + r.owed)) - coalesce(r.open, 0);
            v_recheck_at[r.n] := greatest(v_steps_end - c_slack, v_tick + case
                when {schema}.rate_step(r.most, r.period, r.open) > c_stalled then c_stalled else {schema}.rate_tick() end);
            if v_room[r.n] >= r.cost then
                v_max_jobs[r.n] := least(c_max_jobs, v_room[r.n] / r.cost);
                v_limits[r.n] := r.most;
                v_periods[r.n] := r.period;
                if r.debts is not null then
                    perform {schema}.pay_debts(r.debts, r.key, r.owed, r.last_at, r.last_grouped);
                end if;
            end if;
        end if;
    end loop;
    if v_limits is not null then
        for r in select l.* from {schema}.in_line({rate_gate}, p_keys, v_max_jobs, v_now) l loop
            if r.cost <= v_room[r.n] and r.most = v_limits[r.n] and r.period = v_periods[r.n]
               and {schema}.rate_step(r.most, r.period, r.cost) < {schema}.rate_tick() then
                v_room[r.n] := v_room[r.n] - r.cost;
                v_ids := v_ids || r.job_id;
                v_rows := v_rows || r.tid;
                v_start_at := v_start_at || v_now;
            else
                v_room[r.n] := 0;
            end if;
        end loop;
    end if;
    if v_stale_rows <> '{}' then
        delete from {schema}.rate s where s.ctid = any (v_stale_rows);
    end if;
    if v_ids <> '{}' then
        v_admitted := ({schema}.advance({rate_gate}, v_ids, v_rows, v_start_at)).let_in;
    end if;
    {core.add_timer_at(k.at, {rate_gate}, k.key)} from unnest(p_keys, v_recheck_at) as k (key, at)
     where (select w.due_at from {schema}.longest_waiting({rate_gate}, k.key) w) <= v_now;
    perform {schema}.mark_keys({rate_gate}, p_keys, v_pages, v_starts + cardinality(v_ids));
    return v_admitted;
end
$fn$;

-- pay_debts: add the debts of a rate_key to the cost of its last start, when the next job is admitted. Internal.
--
-- Params   p_debts: rows of rate_owed, and p_cost their sum. p_at, p_grouped: of the last start; null: there is none.
create or replace function {schema}.pay_debts(p_debts bigint[], p_key text, p_cost bigint, p_at timestamptz, p_grouped boolean)
returns void
language plpgsql {pinned_scans} as $fn$
begin
    delete from {schema}.rate_owed o where o.id = any (p_debts);
    insert into {schema}.rate (key, started_at, until, cost, grouped)
    select p_key, p_at, clock_timestamp(), greatest(-2000000000, least(p_cost, 2000000000)), p_grouped where p_at is not null;
end
$fn$;

-- note_spent: store the actual cost of runs (job.spent), which counts against their rate limits when they end.
--
-- Params   p_ids, p_claims, p_spent: parallel arrays. Runs that the session no longer holds are skipped.
create or replace function {schema}.note_spent(p_session bigint, p_ids bigint[], p_claims bigint[], p_spent bigint[]) returns void
language plpgsql {pinned_joins} as $fn$
begin
    perform from {schema}.job j where j.id = any (p_ids) order by j.id for update;
    update {schema}.gated g set rate_spent = r.spent
      from unnest(p_ids, p_claims, p_spent) as r (id, claims, spent)
      join {schema}.job j on j.id = r.id and j.lease = p_session and j.claims = r.claims
     where g.job_id = r.id and g.rate_key is not null;
end
$fn$;

-- owe: record the difference between the actual and the estimated cost of runs. Internal.
--
-- Params   p_gates: the rows of gated of the runs that have ended.
create or replace function {schema}.owe(p_gates {schema}.gated[]) returns void
language plpgsql as $fn$
begin
    insert into {schema}.rate_owed (key, cost, until)
    select g.rate_key, greatest(least(g.rate_spent, 10 * g.rate_limit::bigint) - coalesce(g.rate_cost, 1), -g.rate_limit),
           clock_timestamp() + 10 * g.rate_period
      from unnest(p_gates) as g where g.rate_spent <> coalesce(g.rate_cost, 1);
    {core.add_distinct_timers({rate_gate}, g.rate_key)} from unnest(p_gates) as g where g.rate_spent < coalesce(g.rate_cost, 1);
    if found then
        perform {schema}.announce_timer(clock_timestamp());  -- the next job may start sooner
    end if;
end
$fn$;

-- keep_starts: record the start times and debts of rate-limited runs that have ended or are being requeued. Internal.
--
-- Params   p_gates: their rows of gated. p_ids, p_started: jobs, and when each was claimed.
-- Rows     Jobs of one key that were claimed together share a row.
create or replace function {schema}.keep_starts(p_gates {schema}.gated[], p_ids bigint[], p_started timestamptz[]) returns void
language plpgsql as $fn$
begin
    insert into {schema}.rate (key, started_at, until, cost, grouped)
    select x.key, x.at, x.at + max(x.step), least(sum(x.cost), 2000000000), x.step < {schema}.rate_tick()
      from (select g.rate_key as key, p_started[array_position(p_ids, g.job_id)] as at, coalesce(g.rate_cost, 1) as cost,
                   {schema}.rate_step(g.rate_limit, g.rate_period, g.rate_cost) as step
              from unnest(p_gates) as g offset 0) x
     where x.at is not null
     group by x.key, x.at, x.step < {schema}.rate_tick();
    if exists (select from unnest(p_gates) as g where g.rate_spent is not null) then
        perform {schema}.owe(p_gates);
    end if;
end
$fn$;

-- run_started: do what keep_starts does for a job that stays in gated, if it has a rate_key. Internal.
create or replace function {schema}.run_started(p_id bigint, p_at timestamptz) returns void
language plpgsql as $fn$
declare
    v_gated {schema}.gated;
begin
    select g.* into v_gated from {schema}.gated g where g.job_id = p_id and g.rate_key is not null and p_at is not null;
    if not found then
        return;
    end if;
    perform {schema}.keep_starts(array[v_gated], array[p_id], array[p_at]);
    if v_gated.rate_spent is not null then
        update {schema}.gated g set rate_spent = null where g.job_id = p_id;
    end if;
end
$fn$;
