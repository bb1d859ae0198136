-- Notes: the queue's timers. A note is a row of gate_note that asks a supervisor to check something at a given time: a
-- gate (features/keys/sql/gates.sql), a deadline (features/deadlines), a dependency (features/needs/sql/circuit_breaker.sql), a
-- job's fair position (features/keys/sql/fair_scheduling.sql), or a waiting workflow
-- (durable/sql/signals_and_waking.sql).

-- tell_gates: tell idle supervisors that a note is due at p_at. Older releases see a wake-up for an unknown queue.
create or replace function {schema}.tell_gates(p_at timestamptz) returns void
language plpgsql as $fn$
begin
    if exists (select from {schema}.waiting) and current_setting('pg_supervisor.notify', true) is distinct from 'off' then
        perform pg_notify({channel}, json_build_object(
            'queue', '', 'priorities', '[]'::json, 'at', extract(epoch from p_at), 'gate', true)::text);
    end if;
end
$fn$;

-- lock_keys: try to lock keys of a gate until the transaction ends.
--
-- Returns  the keys that were locked. The caller must read what they protect in a later statement.
create or replace function {schema}.lock_keys(p_gate integer, p_keys text[]) returns text[]
language plpgsql as $fn$
declare
    v_key text;
    v_got text[] := '{}';
begin
    foreach v_key in array coalesce(p_keys, '{}') loop
        if pg_try_advisory_xact_lock(hashtextextended('pg-supervisor gate ' || {schema_literal} || ' ' || p_gate || ' ' || v_key, 0)) then
            v_got := v_got || v_key;
        end if;
    end loop;
    return v_got;
end
$fn$;

-- pass_notes: consume the notes that are due, check their gates, and admit the jobs that are no longer blocked.
--
-- Params   p_from: read notes from this time on, to skip dead tuples that an old snapshot may keep. p_most: the most
--          notes to take. It also limits how many jobs signals and dependencies wake; a new note covers the rest.
-- Order    oldest first. When notes are overdue, up to three quarters of the batch are the newest ones instead, so that
--          a burst does not stall other gates. A note that is set aside (044_set_aside.sql) is postponed.
-- Returns  looked: notes taken. let_in: jobs admitted. next_s: seconds until the next note, or null. read_ms: the time
--          spent finding the notes. expired, overdue: [queue, kind] of each job that missed its start_within or its
--          finish_within, or null. The result of pass_unreceived goes in the transaction-local setting
--          pg_supervisor.unreceived, because older supervisors have prepared statements with this result type.
-- Locks    keys are only tried, and locked rows are skipped.
create or replace function {schema}.pass_notes(p_from timestamptz, p_most integer)
returns table (looked integer, let_in integer, next_s float8, read_ms float8, expired jsonb, overdue jsonb)
language plpgsql {pinned_joins} as $fn$
#variable_conflict use_column
declare
    v_now   timestamptz := clock_timestamp();
    v_jobs  constant bigint := case when p_most > 1 then 5::bigint * p_most else 1 end;  -- so a failure affects one job
    v_rows  tid[];
    v_fresh tid[];
    v_first timestamptz;
    v_last  timestamptz;
    v_aside text[] := '{}';
    v_gates smallint[];
    v_gate  integer;
    v_notes text[];
    v_keys  text[];
    v_got   text[];
    v_in    bigint[] := '{}';
    v_key   text;
begin
    if current_setting('transaction_isolation') <> 'read committed' then
        raise exception 'admitting jobs needs READ COMMITTED, not %', current_setting('transaction_isolation') using errcode = 'QS002';
    end if;
    select count(*), array_agg(x.ctid), min(x.at), max(x.at) into looked, v_rows, v_first, v_last
      from (select n.ctid, n.at from {schema}.gate_note n
             where n.at >= p_from and n.at <= v_now
             order by n.at, n.id limit p_most
               for update skip locked) x;
    read_ms := extract(epoch from clock_timestamp() - v_now) * 1000;
    if looked = p_most and v_first < v_now - interval '500 ms' then
        v_fresh := array(
            select n.ctid from {schema}.gate_note n
             where n.at > greatest(v_last, v_now - interval '5 seconds') and n.at <= v_now
               and n.gate <> {turn_gate}  -- the jobs of a fair_key get their places in order
             order by n.at desc, n.id desc limit p_most / 4 * 3
               for update skip locked);
        v_rows := v_rows[1:p_most - cardinality(v_fresh)] || v_fresh;
    end if;
    if looked > 0 then
        v_aside := {schema}.items_aside('gates');
        with gone as (
            delete from {schema}.gate_note n where n.ctid = any (v_rows)
            returning n.gate, n.key, n.gate || ' ' || n.key = any (v_aside) as aside),
        put_off as (
            insert into {schema}.gate_note (at, gate, key)
            select distinct v_now + interval '5 seconds', g.gate, g.key from gone g where g.aside)
        select array_agg(g.gate), array_agg(g.key) into v_gates, v_notes from gone g where not g.aside;
    end if;
    foreach v_gate in array array[{gates}] loop
        v_keys := array(
            select distinct split_part(n.key, ':', 1) from unnest(v_gates, v_notes) as n (gate, key)
             where n.gate = {parents_gate} and v_gate = {parents_gate}
            union
            select n.key from unnest(v_gates, v_notes) as n (gate, key) where n.gate = v_gate and v_gate <> {parents_gate});
        continue when v_keys = '{}';
        v_got := {schema}.lock_keys(v_gate, v_keys);
        if cardinality(v_got) < cardinality(v_keys) then
            insert into {schema}.gate_note (at, gate, key)
            select distinct v_now + interval '100 ms', v_gate::smallint, n.key
              from unnest(v_gates, v_notes) as n (gate, key)
             where n.gate = v_gate and (case when v_gate = {parents_gate} then split_part(n.key, ':', 1) else n.key end) <> all (v_got);
        end if;
        continue when v_got = '{}';
        case v_gate
            when {order_gate} then v_in := v_in || {schema}.pass_order(v_got, v_got);
            when {concurrency_gate} then v_in := v_in || {schema}.pass_concurrency(v_got);
            when {rate_gate} then v_in := v_in || {schema}.pass_rate(v_got);
            when {parents_gate} then
                foreach v_key in array v_got loop
                    v_in := v_in || {schema}.pass_child(v_key::bigint, (
                        select case when bool_and(n.key like '%:%') then array_agg(nullif(split_part(n.key, ':', 2), '')::bigint) end
                          from unnest(v_gates, v_notes) as n (gate, key)
                         where n.gate = {parents_gate} and split_part(n.key, ':', 1) = v_key));
                end loop;
        end case;
    end loop;
    if v_in <> '{}' then
        perform {schema}.unpark(v_in, null);
    end if;
    if {step_gate} = any (v_gates) then
        perform {schema}.cancel_unwanted(array(
            select distinct substr(n.key, 3)::bigint from unnest(v_gates, v_notes) as n (gate, key)
             where n.gate = {step_gate} and n.key like 'c:%'));
        v_in := v_in || {schema}.pass_steps(array(
            select distinct n.key from unnest(v_gates, v_notes) as n (gate, key) where n.gate = {step_gate} and n.key not like 'c:%'),
            v_jobs, case when looked = p_most then v_first end, v_aside);  -- the rest of a burst keeps its age
        perform set_config('pg_supervisor.unreceived', {schema}.pass_unreceived(array(
            select distinct substr(n.key, 3)::bigint from unnest(v_gates, v_notes) as n (gate, key)
             where n.gate = {step_gate} and n.key like 'j:%'))::text, true);
    end if;
    if {need_gate} = any (v_gates) then
        v_keys := array(select distinct n.key from unnest(v_gates, v_notes) as n (gate, key) where n.gate = {need_gate});
        v_got := {schema}.lock_keys({need_gate}, v_keys);
        insert into {schema}.gate_note (at, gate, key)
        select clock_timestamp() + interval '100 ms', {need_gate}, k from unnest(v_keys) as k where k <> all (v_got);
        foreach v_key in array v_got loop
            if v_key = v_got[1] or cardinality(v_in) < v_jobs then
                v_in := v_in || {schema}.pass_need(v_key);
            else
                insert into {schema}.gate_note (gate, key) values ({need_gate}, v_key);
            end if;
        end loop;
    end if;
    if {turn_gate} = any (v_gates) then
        perform {schema}.take_turns(array(
            select distinct n.key::bigint from unnest(v_gates, v_notes) as n (gate, key) where n.gate = {turn_gate}));
    end if;
    if {start_gate} = any (v_gates) then
        expired := {schema}.expire_jobs(array(
            select distinct n.key::bigint from unnest(v_gates, v_notes) as n (gate, key) where n.gate = {start_gate} order by 1));
        overdue := {schema}.end_overdue(array(
            select distinct n.key::bigint from unnest(v_gates, v_notes) as n (gate, key) where n.gate = {start_gate}));
    end if;
    perform {schema}.tell_let_in(v_in);
    let_in := cardinality(v_in);
    -- Notes that this call added are later than v_now. Notes that it left because of p_most may be earlier.
    select extract(epoch from n.at - clock_timestamp()) into next_s from {schema}.gate_note n
     where n.at >= case when looked < p_most then v_now else p_from end
     order by n.at, n.id limit 1;
    return next;
end
$fn$;

-- pass_gates: the supervisors' entry point to pass_notes. Only one caller at a time does the work, because concurrent
-- calls would each postpone the keys that the other has locked.
--
-- Returns  as pass_notes. looked is -1 if another supervisor is doing the work. needs: see known_needs.
create or replace function {schema}.pass_gates(p_from timestamptz, p_most integer)
returns table (looked integer, let_in integer, next_s float8, read_ms float8, expired jsonb, needs jsonb, overdue jsonb)
language plpgsql as $fn$
begin
    if pg_try_advisory_xact_lock(hashtextextended('pg-supervisor gates ' || {schema_literal}, 0)) then
        perform {schema}.recall_needs();
        return query select n.looked, n.let_in, n.next_s, n.read_ms, n.expired, {schema}.known_needs(), n.overdue
                       from {schema}.pass_notes(p_from, p_most) n;
    else
        return query select -1, 0, null::float8, null::float8, null::jsonb, {schema}.known_needs(), null::jsonb;
    end if;
end
$fn$;

-- set_note_aside: make pass_notes skip its first note. For a signal, skip only one job, so that the others still wake.
--
-- Returns  the gate and the key of the note; no row if none is due.
create or replace function {schema}.set_note_aside(p_from timestamptz) returns table (gate smallint, key text)
language plpgsql {pinned_joins} as $fn$
declare
    v_aside constant text[] := {schema}.items_aside('gates');
    v_job   bigint;
begin
    select n.gate, n.key into gate, key from {schema}.gate_note n where n.at >= p_from and n.at <= now() order by n.at, n.id limit 1;
    if not found then
        return;
    end if;
    if gate = {step_gate} and key like 's:%' then
        select w.job_id into v_job from {schema}.woken_by(substr(key, 3), v_aside) w limit 1;
        if found then
            key := 'j:' || v_job;
            insert into {schema}.gate_note (gate, key) values (gate, key);
        end if;
    end if;
    perform {schema}.put_aside('gates', gate || ' ' || key);
    return next;
end
$fn$;
