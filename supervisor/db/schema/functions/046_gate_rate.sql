-- The gate of a rate_key, and what runs have cost. What holds for all gates: 046_gate.sql.

-- rate_step: the time from a start of a rate_key to the next one. Internal.
--
-- Params   p_cost: how much of p_limit the start uses up; null: 1. The cost, with the key's debts, delays the next
--          start by ten periods at most.
create or replace function {schema}.rate_step(p_limit integer, p_period interval, p_cost bigint) returns interval
language sql immutable as $fn$
    select greatest(p_period / (p_limit / least(greatest(coalesce(p_cost, 1), 1), 10 * p_limit::bigint)::float8), interval '20 ms')
$fn$;

-- pass_rate: admit the next job of a rate_key, if the last start was long enough ago. The caller has locked the key.
--
-- Starts   A job starts with its claim, by the database's clock. An admitted job that is not claimed yet may start at
--          any moment, so no other job is admitted after it. When a run ends, its start is kept in `rate`.
-- Costs    The last start decides when the next one comes, by its cost. The difference between the real and the
--          estimated cost of earlier runs (rate_owed) is added to that, and is settled with the next start.
create or replace function {schema}.pass_rate(p_key text) returns bigint[]
language plpgsql {pinned_joins} set enable_sort = off as $fn$
declare
    v_now   timestamptz;
    v_last  timestamptz;
    v_cost  bigint;
    v_owed  bigint[];
    v_open  bigint;  -- the cost of the admitted job that is not claimed yet; null: there is none
    v_step  interval;
    v_again timestamptz;
    v_ids   bigint[] := '{}';
    v_met   bigint[] := '{}';  -- the jobs with a fair_key that were tried
    v_turn  {schema}.gated;
    r       {schema}.gated;
begin
    -- One statement reads both tables, because the end of a run moves its start from one to the other. Starts in the
    -- future are ignored: if the clock was set back, they must not block the key.
    select max(x.started_at) filter (where x.started_at <= clock_timestamp()), max(x.cost) filter (where x.open),
           (max(array[extract(epoch from x.started_at), x.cost]) filter (where x.started_at <= clock_timestamp()))[2]
      into v_last, v_open, v_cost
      from (select s.started_at, false as open, coalesce(s.cost, 1) as cost from {schema}.rate s where s.key = p_key
            union all
            select run.started_at, run.lease is null, coalesce(g.rate_cost, 1) from {schema}.gated g
             cross join lateral (select j.started_at, j.lease from {schema}.job j where j.id = g.job_id offset 0) run
             where g.rate_key = p_key and g.gate is null) x;
    v_now := clock_timestamp();
    delete from {schema}.rate s where s.key = p_key and (s.started_at < v_last or s.started_at > v_now);
    select array_agg(o.id), v_cost + coalesce(sum(o.cost), 0) into v_owed, v_cost from {schema}.rate_owed o where o.key = p_key;
    for r in
        select g.* from {schema}.gated g
         where g.rate_key = p_key and g.gate = {rate_gate} and g.due_at <= v_now
         order by g.due_at, g.job_id
    loop
        if r.fair_key is not null then
            if v_met = '{}' then
                perform {schema}.deal_turns({rate_gate}, p_key, v_now);
            end if;
            v_turn := {schema}.next_turn({rate_gate}, p_key, v_met);
            r := case when v_turn.job_id is null then r else v_turn end;
            continue when r.job_id = any (v_met);
            v_met := v_met || r.job_id;
        end if;
        v_step := {schema}.rate_step(r.rate_limit, r.rate_period, coalesce(v_open, v_cost));
        if v_ids <> '{}' then
            v_again := v_now + v_step;
            exit;
        elsif v_open is not null then
            v_again := v_now + greatest(v_step, interval '50 ms');
            exit;
        elsif v_last + v_step > v_now then
            v_again := v_last + v_step;
            exit;
        end if;
        if {schema}.hold_row(r.job_id, {rate_gate}, p_key) then
            v_ids := array[r.job_id];
            v_cost := coalesce(r.rate_cost, 1);
        end if;
    end loop;
    if v_ids <> '{}' and v_owed is not null then
        delete from {schema}.rate_owed o where o.id = any (v_owed);
    end if;
    if v_again is not null then
        insert into {schema}.gate_note (at, gate, key) values (v_again, {rate_gate}, p_key);
    end if;
    return case when v_ids = '{}' then v_ids else {schema}.advance(v_ids, {rate_gate}) end;
end
$fn$;

-- note_spent: store what runs have really cost (job.spent), for the rates of their keys. It counts when the run ends.
--
-- Params   p_ids, p_claims, p_spent: the runs and their costs, of one length. Runs that the session no longer holds are
--          skipped.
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

-- owe: note that runs of a rate_key have cost more or less than estimated. Internal.
--
-- Params   p_gates: the rows of gated of the runs that have ended.
create or replace function {schema}.owe(p_gates {schema}.gated[]) returns void
language plpgsql as $fn$
begin
    insert into {schema}.rate_owed (key, cost, until)
    select g.rate_key, greatest(least(g.rate_spent, 10 * g.rate_limit::bigint) - coalesce(g.rate_cost, 1), -g.rate_limit),
           clock_timestamp() + 10 * g.rate_period
      from unnest(p_gates) as g where g.rate_spent <> coalesce(g.rate_cost, 1);
    insert into {schema}.gate_note (gate, key)
    select distinct {rate_gate}, g.rate_key from unnest(p_gates) as g where g.rate_spent < coalesce(g.rate_cost, 1);
    if found then
        perform {schema}.tell_gates(clock_timestamp());  -- the next job may start sooner
    end if;
end
$fn$;

-- run_started: when a run of a rate_key has ended or goes back, store when it started. Internal.
create or replace function {schema}.run_started(p_id bigint, p_at timestamptz) returns void
language plpgsql as $fn$
declare
    v_gated {schema}.gated;
begin
    select g.* into v_gated from {schema}.gated g where g.job_id = p_id and g.rate_key is not null and p_at is not null;
    if not found then
        return;
    end if;
    insert into {schema}.rate (key, started_at, until, cost)
    values (v_gated.rate_key, p_at, p_at + {schema}.rate_step(v_gated.rate_limit, v_gated.rate_period, v_gated.rate_cost), v_gated.rate_cost)
        on conflict do nothing;
    if v_gated.rate_spent is not null then
        update {schema}.gated g set rate_spent = null where g.job_id = p_id;
        perform {schema}.owe(array[v_gated]);
    end if;
end
$fn$;
