-- Timers. A timer is a row of gate_note that asks a supervisor to check something at a given time. Its column `gate`
-- is its type, and `key` says what to check. Features add timers (inline.sql), and handle them in the seam timer_due.

-- announce_timer: tell idle supervisors that a timer is due at p_at.
create or replace function {schema}.announce_timer(p_at timestamptz) returns void
language plpgsql as $fn$
begin
    if exists (select from {schema}.waiting) and current_setting('pg_supervisor.notify', true) is distinct from 'off' then
        perform pg_notify({channel}, json_build_object('at', extract(epoch from p_at), 'gate', true)::text);
    end if;
end
$fn$;

-- lock_keys: try to lock keys of a gate until the transaction ends.
--
-- Returns  the keys that were locked. The caller must read what they protect in a later statement.
create or replace function {schema}.lock_keys(p_gate integer, p_keys text[]) returns text[]
language plpgsql as $fn$
declare
    v_key    text;
    v_locked text[] := '{}';
begin
    foreach v_key in array coalesce(p_keys, '{}') loop
        if pg_try_advisory_xact_lock(hashtextextended('pg-supervisor gate ' || {schema_literal} || ' ' || p_gate || ' ' || v_key, 0)) then
            v_locked := v_locked || v_key;
        end if;
    end loop;
    return v_locked;
end
$fn$;

-- pass_notes: consume the timers that are due, check their gates, and admit the jobs that are no longer blocked.
--
-- Params   p_from: read timers from this time on, to skip dead tuples that an old snapshot may keep. p_most: the most
--          timers to take. It also limits how many jobs signals and dependencies wake; a new timer covers the rest.
-- Order    oldest first. When timers are overdue, up to three quarters of the batch are the newest ones instead, so
--          that a burst does not stall other gates. A timer that is set aside (044_set_aside.sql) is postponed.
-- Returns  looked: timers taken. let_in: jobs admitted. next_s: seconds until the next timer, or null. read_ms: the
--          time spent finding the timers. expired, overdue: [queue, kind] of each job that missed its start_within or
--          its finish_within, or null. The result of pass_unreceived goes in the transaction-local setting
--          pg_supervisor.unreceived, because older supervisors have prepared statements with this result type.
-- Locks    keys are only tried, and locked rows are skipped.
create or replace function {schema}.pass_notes(p_from timestamptz, p_most integer)
returns table (looked integer, let_in integer, next_s float8, read_ms float8, expired jsonb, overdue jsonb)
language plpgsql {pinned_joins} as $fn$
#variable_conflict use_column
declare
    v_now         timestamptz := clock_timestamp();
    -- The most jobs to wake. With a single timer it is 1, so that a failure affects one job.
    v_max_jobs    constant bigint := case when p_most > 1 then 5::bigint * p_most else 1 end;
    v_rows        tid[];
    v_newest_rows tid[];
    v_oldest_at   timestamptz;       -- when the oldest timer was due
    v_last_at     timestamptz;
    v_aside       text[] := '{}';    -- the timers that are set aside
    v_gates       smallint[];
    v_timer_keys  text[];            -- parallel to v_gates
    v_admitted    bigint[] := '{}';  -- the admitted jobs
begin
    if current_setting('transaction_isolation') <> 'read committed' then
        raise exception 'admitting jobs needs READ COMMITTED, not %', current_setting('transaction_isolation') using errcode = 'QS002';
    end if;
    select count(*), array_agg(x.ctid), min(x.at), max(x.at) into looked, v_rows, v_oldest_at, v_last_at
      from (select n.ctid, n.at from {schema}.gate_note n
             where n.at >= p_from and n.at <= v_now
             order by n.at, n.id limit p_most
               for update skip locked) x;
    read_ms := extract(epoch from clock_timestamp() - v_now) * 1000;
    if looked = p_most and v_oldest_at < v_now - interval '500 ms' then
        v_newest_rows := array(
            select n.ctid from {schema}.gate_note n
             where n.at > greatest(v_last_at, v_now - interval '5 seconds') and n.at <= v_now
               and n.gate <> {turn_gate}  -- the jobs of a fair_key get their places in order
             order by n.at desc, n.id desc limit p_most / 4 * 3
               for update skip locked);
        v_rows := v_rows[1:p_most - cardinality(v_newest_rows)] || v_newest_rows;
    end if;
    if looked > 0 then
        v_aside := {schema}.items_aside('gates');
        with consumed as (
            delete from {schema}.gate_note n where n.ctid = any (v_rows)
            returning n.gate, n.key, n.gate || ' ' || n.key = any (v_aside) as aside),
        postponed as (
            {core.add_timer_at(v_now + interval '5 seconds', a.gate, a.key)}
              from (select distinct g.gate, g.key from consumed g where g.aside) a),
        recovered as (  -- rolled back if the item fails again
            update {schema}.set_aside a set pause = interval '0'
             where a.chore = 'gates' and a.pause > interval '0'
               and a.item in (select g.gate || ' ' || g.key from consumed g where not g.aside))
        select array_agg(g.gate), array_agg(g.key) into v_gates, v_timer_keys from consumed g where not g.aside;
    end if;
    {seam.timer_due()}
    let_in := cardinality(v_admitted);
    -- Timers that this call added are later than v_now. Timers that it left because of p_most may be earlier.
    select extract(epoch from n.at - clock_timestamp()) into next_s from {schema}.gate_note n
     where n.at >= case when looked < p_most then v_now else p_from end
     order by n.at, n.id limit 1;
    return next;
end
$fn$;

-- pass_gates: the supervisors' entry point to pass_notes. Only one caller at a time does the work, because concurrent
-- calls would each postpone the keys that the other has locked.
--
-- Returns  as pass_notes. looked is -1 if another supervisor is doing the work. The seam dependency_states
--          gives the additional column.
create or replace function {schema}.pass_gates(p_from timestamptz, p_most integer)
returns table (looked integer, let_in integer, next_s float8, read_ms float8, expired jsonb, needs jsonb, overdue jsonb)
language plpgsql as $fn$
begin
    if pg_try_advisory_xact_lock(hashtextextended('pg-supervisor gates ' || {schema_literal}, 0)) then
        {seam.before_timers()}
        return query select n.looked, n.let_in, n.next_s, n.read_ms, n.expired, {seam.dependency_states()}, n.overdue
                       from {schema}.pass_notes(p_from, p_most) n;
    else
        return query select -1, 0, null::float8, null::float8, null::jsonb, {seam.dependency_states()}, null::jsonb;
    end if;
end
$fn$;

-- set_note_aside: make pass_notes skip its first timer. For a signal, skip only one job, so that the others still wake.
--
-- Returns  the gate and the key of the timer; no row if none is due, or if it is set aside already. Then pass_notes
--          has only tried to postpone it, so the failure has another cause.
create or replace function {schema}.set_note_aside(p_from timestamptz) returns table (gate smallint, key text)
language plpgsql {pinned_joins} as $fn$
declare
    v_aside constant text[] := {schema}.items_aside('gates');
begin
    select n.gate, n.key into gate, key from {schema}.gate_note n where n.at >= p_from and n.at <= now() order by n.at, n.id limit 1;
    if not found or gate || ' ' || key = any (v_aside) then
        return;
    end if;
    {seam.timer_failed(v_aside)}
    perform {schema}.put_aside('gates', gate || ' ' || key);
    return next;
end
$fn$;
