-- Gates: jobs can wait for other jobs (after), for their turn (ordering_key), for room (concurrency_key) and for their
-- time (rate_key), in this order. A job that waits is parked: its run_at is parked_at(), so claims do not reach it.
--
--   enqueue --parked, with a note--> its first gate --pass_*--> the next gate, or admitted (run_at is due_at or now)
--   a run ends --work()--> the next job of its keys is admitted at once, in the same transaction
--              --else----> a note
--   pass_gates, called by supervisors: takes the notes that are due, checks their gates, admits jobs
--
-- What must hold   An enqueue locks no key and does not read other jobs at the gate, because a producer may keep its
--                  transaction open for long.
--                  To admit a job, a transaction must hold the lock of its key (lock_keys). It takes the lock in an
--                  earlier statement than the one that checks the gate, and keeps it until its commit. It tries the
--                  lock and never waits. If it does not get the lock, it leaves a note in its own transaction. So no
--                  job is forgotten: if a check came too early to see an end or a new job, the note causes another
--                  check later.
--                  A transaction that changes a row of gated, or removes a link of a waiting job, must lock that job's
--                  row. A transaction that admits jobs skips locked rows and leaves a note.
--                  A transaction that changes a job, and may delete it later, must first lock its row `for update`.
--                  With a weaker lock, `for key share` of another transaction would go on to the changed row, and the
--                  server would wait there for the delete, even with SKIP LOCKED. So a check of a gate, or a caller
--                  that waits for a result, would wait for that transaction.
-- Notes            While a job waits that could go on, there is a note, or the end of a run that is not committed yet.
-- Rights           those of the caller, unless a function says otherwise.

-- next_gate: the first gate after p_after at which a job with these keys must wait; null if there is none. Internal.
create or replace function {schema}.next_gate(p_after integer, p_ordering_key text, p_concurrency_key text, p_rate_key text)
returns smallint
language sql immutable as $fn$
    select (case when p_after < {order_gate} and p_ordering_key is not null then {order_gate}
                 when p_after < {concurrency_gate} and p_concurrency_key is not null then {concurrency_gate}
                 when p_after < {rate_gate} and p_rate_key is not null then {rate_gate} end)::smallint
$fn$;

-- gate_key: the key for which a job waits at a gate. For the gate of parents, this is the job's own id. Internal.
create or replace function {schema}.gate_key(
    p_gate smallint, p_id bigint, p_ordering_key text, p_concurrency_key text, p_rate_key text
) returns text
language sql immutable as $fn$
    select case p_gate when {parents_gate} then p_id::text
                       when {order_gate} then p_ordering_key
                       when {concurrency_gate} then p_concurrency_key
                       when {rate_gate} then p_rate_key end
$fn$;

-- rate_step: the time from a start of a rate_key to the next one. Internal.
--
-- Params   p_cost: how much of p_limit the start uses up; null: 1. The cost, with the key's debts, delays the next
--          start by ten periods at most.
create or replace function {schema}.rate_step(p_limit integer, p_period interval, p_cost bigint) returns interval
language sql immutable as $fn$
    select greatest(p_period / (p_limit / least(greatest(coalesce(p_cost, 1), 1), 10 * p_limit::bigint)::float8), interval '20 ms')
$fn$;

-- tell_gates: tell waiting supervisors to check a gate from p_at on. An older release does not know "gate" and takes
-- this for a wake-up of an unknown queue.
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
language sql as $fn$
    with tried as materialized (
        select k.key, pg_try_advisory_xact_lock(
                   hashtextextended('pg-supervisor gate ' || {schema_literal} || ' ' || p_gate || ' ' || k.key, 0)) as got
          from unnest(p_keys) as k (key))
    select coalesce(array_agg(t.key) filter (where t.got), '{}') from tried t
$fn$;

-- hold_row: lock the row of a job that may pass a gate. Internal.
--
-- Returns  whether the row was locked. If another transaction has locked it, this does not wait but leaves a note,
--          because that transaction may be rolled back.
create or replace function {schema}.hold_row(p_id bigint, p_gate integer, p_key text) returns boolean
language plpgsql as $fn$
begin
    perform from {schema}.job j where j.id = p_id for no key update skip locked;
    if found then
        return true;
    end if;
    insert into {schema}.gate_note (at, gate, key)
    select clock_timestamp() + interval '100 ms', p_gate, p_key
     where exists (select from {schema}.job j where j.id = p_id);
    return false;
end
$fn$;

-- advance: move jobs that have passed a gate to their next gate, with a note, or into the queue. Internal.
--
-- Params   p_ids: the caller has locked their rows, and the key of p_from. Jobs that are not at p_from are left alone.
-- Returns  the jobs that were admitted. The caller sends the wake-ups (tell_let_in).
create or replace function {schema}.advance(p_ids bigint[], p_from integer) returns bigint[]
language plpgsql
set plan_cache_mode = force_generic_plan
set enable_seqscan = off
set enable_bitmapscan = off
set enable_hashjoin = off
set enable_mergejoin = off
set jit = off
as $fn$
declare
    v_now timestamptz := clock_timestamp();
    v_in  bigint[];
    v_due timestamptz[];
begin
    with moved as (
        update {schema}.gated g set gate = {schema}.next_gate(p_from, g.ordering_key, g.concurrency_key, g.rate_key), turn = null
         where g.job_id = any (p_ids) and g.gate = p_from
        returning g.job_id, g.gate, g.due_at, g.ordering_key, g.concurrency_key, g.rate_key),
    noted as (
        insert into {schema}.gate_note (at, gate, key)
        select case when m.gate = {order_gate} then v_now else greatest(v_now, m.due_at) end, m.gate,
               {schema}.gate_key(m.gate, m.job_id, m.ordering_key, m.concurrency_key, m.rate_key)
          from moved m where m.gate is not null)
    select array_agg(m.job_id), array_agg(m.due_at) into v_in, v_due from moved m where m.gate is null;
    if v_in is null then
        return '{}';
    end if;
    update {schema}.job j set run_at = greatest(v_now, v_due[array_position(v_in, j.id)])
     where j.id = any (v_in) and j.lease is null;
    perform {schema}.take_turns(array_agg(j.id)) from {schema}.job j
     where j.id = any (v_in) and j.fair_key is not null having count(*) > 0;
    return v_in;
end
$fn$;

-- tell_let_in: send wake-ups for admitted jobs, unless they have been claimed meanwhile.
create or replace function {schema}.tell_let_in(p_ids bigint[]) returns void
language plpgsql
set plan_cache_mode = force_generic_plan
set enable_seqscan = off
set enable_bitmapscan = off
set jit = off
as $fn$
begin
    if p_ids <> '{}' and exists (select from {schema}.waiting) then
        perform {schema}.wake(j.queue, array_agg(distinct j.priority), min(j.run_at),
                              case when min(j.kind) = max(j.kind) then min(j.kind) end)
           from {schema}.job j where j.id = any (p_ids) and j.lease is null
          group by j.queue;
    end if;
end
$fn$;

-- pass_order: admit the next job of an ordering_key, if no job holds the key. The caller has locked the key.
--
-- Order    by id, among the committed jobs. A job holds the key if it is admitted, if it is at a later gate, or if it
--          is dead and keeps the key.
-- Returns  the ids that were admitted, here and in the next functions. If the next job's row is locked, no other job
--          may go before it; a note causes another check.
-- Index    gated_order_held and gated_order_waiting. The other gates have similar indexes.
create or replace function {schema}.pass_order(p_key text) returns bigint[]
language plpgsql
set plan_cache_mode = force_generic_plan
set enable_seqscan = off
set enable_bitmapscan = off
set enable_sort = off
set enable_hashjoin = off
set enable_mergejoin = off
set jit = off
as $fn$
declare
    v_id bigint;
begin
    select g.job_id into v_id from {schema}.gated g
     where g.ordering_key = p_key and g.gate = {order_gate}
       and not exists (
           select from {schema}.gated h
            where h.ordering_key = p_key
              and (h.gate is null or h.gate in ({concurrency_gate}, {rate_gate}) or (h.gate = {dead_gate} and h.ordering_hold)))
     order by g.job_id limit 1;
    if v_id is null or not {schema}.hold_row(v_id, {order_gate}, p_key) then
        return '{}';
    end if;
    return {schema}.advance(array[v_id], {order_gate});
end
$fn$;

-- pass_concurrency: admit as many jobs of a concurrency_key as there is room for, by the limit of each job. Jobs that
-- have been due for the longest time come first, and those with a fair_key take turns (052_turns.sql). The caller has
-- locked the key.
create or replace function {schema}.pass_concurrency(p_key text) returns bigint[]
language plpgsql
set plan_cache_mode = force_generic_plan
set enable_seqscan = off
set enable_bitmapscan = off
set enable_sort = off
set enable_hashjoin = off
set enable_mergejoin = off
set jit = off
as $fn$
declare
    v_now  timestamptz := clock_timestamp();
    v_held bigint;
    v_ids  bigint[] := '{}';
    v_met  bigint[] := '{}';  -- the jobs with a fair_key that were tried
    v_turn {schema}.gated;
    r      {schema}.gated;
begin
    select count(*) into v_held from {schema}.gated g
     where g.concurrency_key = p_key and (g.gate is null or g.gate = {rate_gate});
    for r in
        select g.* from {schema}.gated g
         where g.concurrency_key = p_key and g.gate = {concurrency_gate} and g.due_at <= v_now
         order by g.due_at, g.job_id
    loop
        if r.fair_key is not null then
            if v_met = '{}' then
                perform {schema}.deal_turns({concurrency_gate}, p_key, v_now);
            end if;
            v_turn := {schema}.next_turn({concurrency_gate}, p_key, v_met);
            r := case when v_turn.job_id is null then r else v_turn end;
            continue when r.job_id = any (v_met);
            v_met := v_met || r.job_id;
        end if;
        exit when v_held >= r.concurrency_limit;
        if cardinality(v_ids) >= 100 then
            insert into {schema}.gate_note (at, gate, key) values (clock_timestamp(), {concurrency_gate}, p_key);
            exit;
        end if;
        if {schema}.hold_row(r.job_id, {concurrency_gate}, p_key) then
            v_ids := v_ids || r.job_id;
            v_held := v_held + 1;
        end if;
    end loop;
    return case when v_ids = '{}' then v_ids else {schema}.advance(v_ids, {concurrency_gate}) end;
end
$fn$;

-- pass_rate: admit the next job of a rate_key, if the last start was long enough ago. The caller has locked the key.
--
-- Starts   A job starts with its claim, by the database's clock. An admitted job that is not claimed yet may start at
--          any moment, so no other job is admitted after it. When a run ends, its start is kept in `rate`.
-- Costs    The last start decides when the next one comes, by its cost. The difference between the real and the
--          estimated cost of earlier runs (rate_owed) is added to that, and is settled with the next start.
create or replace function {schema}.pass_rate(p_key text) returns bigint[]
language plpgsql
set plan_cache_mode = force_generic_plan
set enable_seqscan = off
set enable_bitmapscan = off
set enable_sort = off
set enable_hashjoin = off
set enable_mergejoin = off
set jit = off
as $fn$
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

-- cancel_child: cancel a job because of a parent that is dead or cancelled. Internal; the caller has locked its row.
create or replace function {schema}.cancel_child(p_child bigint, p_why text) returns void
language plpgsql as $fn$
begin
    perform from {schema}.job j where j.id = p_child for update;
    update {schema}.job j
       set last_error = p_why,
           errors = {schema}.noted(j.errors, jsonb_build_object(
               'at', clock_timestamp(), 'event', 'cancelled', 'attempt', j.attempts, 'claims', j.claims, 'error', p_why))
     where j.id = p_child;
    perform {schema}.bury(p_child, 'cancelled', 'parent');
end
$fn$;

-- pass_parents: admit a job, or move it to its next gate, if it no longer waits for any parent. The caller has locked
-- its key.
--
-- Params   p_parents: the parents that have ended; null: any of them may have ended.
-- Parents  A parent that is still in the table leaves a note when it ends. If it is ending right now, it may not have
--          seen the link, so the job is checked again. A parent that is neither in the table nor dead is done. For a
--          dead parent, the link says whether the job waits, is cancelled or goes on.
create or replace function {schema}.pass_parents(p_child bigint, p_parents bigint[]) returns bigint[]
language plpgsql
set plan_cache_mode = force_generic_plan
set enable_seqscan = off
set enable_bitmapscan = off
set enable_hashjoin = off
set enable_mergejoin = off
set jit = off
as $fn$
declare
    v_again boolean := false;
    v_left  boolean := false;
    r       record;
begin
    if not {schema}.hold_row(p_child, {parents_gate}, p_child::text)
       or not exists (select from {schema}.gated g where g.job_id = p_child and g.gate = {parents_gate}) then
        return '{}';
    end if;
    -- One statement reads both tables, because a retry moves a parent from one to the other.
    for r in
        select l.parent, l.failed, d.status
          from {schema}.job_after l
          left join lateral (select x.status from {schema}.dead_letter x where x.id = l.parent offset 0) d on true
          left join lateral (select true as there from {schema}.job j where j.id = l.parent offset 0) run on true
         where l.child = p_child and l.failed <> 'gather' and (p_parents is null or l.parent = any (p_parents))
           and run.there is null
    loop
        if r.status is not null and r.failed = 'cancel' then
            perform {schema}.cancel_child(p_child, format('job %s, which this one waited for, is %s', r.parent, r.status));
            return '{}';
        elsif r.status is null or r.failed = 'run' then
            delete from {schema}.job_after l where l.parent = r.parent and l.child = p_child;
        end if;
    end loop;
    for r in select l.parent, l.failed from {schema}.job_after l where l.child = p_child and l.failed <> 'gather' loop
        perform from {schema}.job j where j.id = r.parent for key share skip locked;
        if found then
            return '{}';
        end if;
        if exists (select from {schema}.dead_letter d where d.id = r.parent) and r.failed = 'hold' then
            v_left := true;
        else
            v_again := true;  -- the parent is ending now, or has ended since the first query
        end if;
    end loop;
    if v_again then
        insert into {schema}.gate_note (at, gate, key) values (clock_timestamp() + interval '100 ms', {parents_gate}, p_child::text);
    end if;
    return case when v_again or v_left then '{}' else {schema}.advance(array[p_child], {parents_gate}) end;
end
$fn$;

-- pass_notes: take notes that are due, check their gates, and admit the jobs that no longer have to wait.
--
-- Params   p_from: read notes from this time on. A caller that has read all earlier notes skips their dead
--          rows, which an old snapshot may keep. p_most: the most notes to take.
-- Returns  looked: how many notes were taken. let_in: how many jobs were admitted. next_s: seconds until the next note;
--          null: there is none. read_ms: how long it took to find the notes. expired: [queue, kind] of each job that was
--          cancelled because it had not started in time (048_start_by.sql); null: there is none.
-- Locks    keys are only tried, and locked rows are skipped.
create or replace function {schema}.pass_notes(p_from timestamptz, p_most integer)
returns table (looked integer, let_in integer, next_s float8, read_ms float8, expired jsonb)
language plpgsql
set plan_cache_mode = force_generic_plan
set enable_seqscan = off
set enable_bitmapscan = off
set enable_hashjoin = off
set enable_mergejoin = off
set jit = off
as $fn$
#variable_conflict use_column
declare
    v_now   timestamptz := clock_timestamp();
    v_gates smallint[];
    v_notes text[];
    v_keys  text[];
    v_got   text[];
    v_in    bigint[] := '{}';
    v_key   text;
begin
    if current_setting('transaction_isolation') <> 'read committed' then
        raise exception 'admitting jobs needs READ COMMITTED, not %', current_setting('transaction_isolation') using errcode = 'QS002';
    end if;
    with due as materialized (
        select n.ctid as tid from {schema}.gate_note n
         where n.at >= p_from and n.at <= v_now
         order by n.at, n.id limit p_most
           for update skip locked),
    gone as (
        delete from {schema}.gate_note n using due where n.ctid = due.tid returning n.gate, n.key)
    select count(*), array_agg(gone.gate), array_agg(gone.key) into looked, v_gates, v_notes from gone;
    read_ms := extract(epoch from clock_timestamp() - v_now) * 1000;
    for v_gate in {parents_gate} .. {rate_gate} loop
        v_keys := array(
            select distinct split_part(n.key, ':', 1) from unnest(v_gates, v_notes) as n (gate, key)
             where n.gate = {parents_gate} and v_gate = {parents_gate}
            union
            select n.key from unnest(v_gates, v_notes) as n (gate, key) where n.gate = v_gate and v_gate > {parents_gate});
        continue when v_keys = '{}';
        v_got := {schema}.lock_keys(v_gate, v_keys);
        if cardinality(v_got) < cardinality(v_keys) then
            insert into {schema}.gate_note (at, gate, key)
            select distinct clock_timestamp() + interval '100 ms', v_gate::smallint, n.key
              from unnest(v_gates, v_notes) as n (gate, key)
             where n.gate = v_gate and (case when v_gate = {parents_gate} then split_part(n.key, ':', 1) else n.key end) <> all (v_got);
        end if;
        foreach v_key in array v_got loop
            v_in := v_in || case v_gate
                when {parents_gate} then {schema}.pass_parents(v_key::bigint, (
                    select case when bool_and(n.key like '%:%') then array_agg(nullif(split_part(n.key, ':', 2), '')::bigint) end
                      from unnest(v_gates, v_notes) as n (gate, key)
                     where n.gate = {parents_gate} and split_part(n.key, ':', 1) = v_key))
                when {order_gate} then {schema}.pass_order(v_key)
                when {concurrency_gate} then {schema}.pass_concurrency(v_key)
                else {schema}.pass_rate(v_key) end;
        end loop;
    end loop;
    if {step_gate} = any (v_gates) then
        perform {schema}.cancel_unwanted(array(
            select distinct substr(n.key, 3)::bigint from unnest(v_gates, v_notes) as n (gate, key)
             where n.gate = {step_gate} and n.key like 'c:%'));
        v_in := v_in || {schema}.pass_steps(array(
            select distinct n.key from unnest(v_gates, v_notes) as n (gate, key) where n.gate = {step_gate} and n.key not like 'c:%'));
    end if;
    if {need_gate} = any (v_gates) then
        v_keys := array(select distinct n.key from unnest(v_gates, v_notes) as n (gate, key) where n.gate = {need_gate});
        v_got := {schema}.lock_keys({need_gate}, v_keys);
        insert into {schema}.gate_note (at, gate, key)
        select clock_timestamp() + interval '100 ms', {need_gate}, k from unnest(v_keys) as k where k <> all (v_got);
        foreach v_key in array v_got loop
            v_in := v_in || {schema}.pass_need(v_key);
        end loop;
    end if;
    if {turn_gate} = any (v_gates) then
        perform {schema}.take_turns(array(
            select distinct n.key::bigint from unnest(v_gates, v_notes) as n (gate, key) where n.gate = {turn_gate}));
    end if;
    if {start_gate} = any (v_gates) then
        expired := {schema}.expire_jobs(array(
            select distinct n.key::bigint from unnest(v_gates, v_notes) as n (gate, key) where n.gate = {start_gate} order by 1));
    end if;
    perform {schema}.tell_let_in(v_in);
    let_in := cardinality(v_in);
    -- Notes that this call has added have a later time than v_now. Notes that it has left because of p_most may have an
    -- earlier one.
    select extract(epoch from n.at - clock_timestamp()) into next_s from {schema}.gate_note n
     where n.at >= case when looked < p_most then v_now else p_from end
     order by n.at, n.id limit 1;
    return next;
end
$fn$;

-- pass_gates: pass_notes for supervisors. Any number may call it, but only one at a time does the work. Two at once
-- would hinder each other: each would postpone the keys that the other has locked.
--
-- Returns  as pass_notes. looked is -1 if another supervisor is doing the work. needs: what jobs lack (known_needs).
create or replace function {schema}.pass_gates(p_from timestamptz, p_most integer)
returns table (looked integer, let_in integer, next_s float8, read_ms float8, expired jsonb, needs jsonb)
language plpgsql as $fn$
begin
    if pg_try_advisory_xact_lock(hashtextextended('pg-supervisor gates ' || {schema_literal}, 0)) then
        perform {schema}.recall_needs();
        return query select n.*, {schema}.known_needs() from {schema}.pass_notes(p_from, p_most) n;
    else
        return query select -1, 0, null::float8, null::float8, null::jsonb, {schema}.known_needs();
    end if;
end
$fn$;

-- add_gated_many: put jobs at their first gates. They were just inserted, with gated and parked_at(). Internal.
--
-- Params   p_jobs: their rows for the table gated; this function sets the gate. p_children, p_parents, p_failed: which
--          job waits for which parent. A pair that occurs twice counts once.
create or replace function {schema}.add_gated_many(
    p_jobs {schema}.gated[], p_children bigint[], p_parents bigint[], p_failed text[]
) returns void
language plpgsql set enable_seqscan = off as $fn$
declare
    v_at timestamptz;
begin
    insert into {schema}.job_after (parent, child, failed)
    select distinct on (l.parent, l.child) l.parent, l.child, coalesce(l.failed, 'hold')
      from unnest(p_children, p_parents, p_failed) as l (child, parent, failed);
    with added as (
        insert into {schema}.gated (job_id, gate, due_at, ordering_key, ordering_hold, concurrency_key, concurrency_limit,
                                    rate_key, rate_limit, rate_period, rate_cost, fair_key)
        select g.job_id, case when g.job_id = any (p_children) then {parents_gate}
                              else {schema}.next_gate({parents_gate}, g.ordering_key, g.concurrency_key, g.rate_key) end,
               g.due_at, g.ordering_key, coalesce(g.ordering_hold, false), g.concurrency_key, g.concurrency_limit,
               g.rate_key, g.rate_limit, g.rate_period, g.rate_cost, (select j.fair_key from {schema}.job j where j.id = g.job_id)
          from unnest(p_jobs) as g
        returning job_id, gate, due_at, ordering_key, concurrency_key, rate_key),
    noted as (
        insert into {schema}.gate_note (at, gate, key)
        select case when a.gate < {concurrency_gate} then clock_timestamp() else greatest(clock_timestamp(), a.due_at) end, a.gate,
               {schema}.gate_key(a.gate, a.job_id, a.ordering_key, a.concurrency_key, a.rate_key)
          from added a
        returning at)
    select min(n.at) into v_at from noted n;
    if v_at is not null then
        perform {schema}.tell_gates(v_at);
    end if;
end
$fn$;

-- add_gated: do what add_gated_many does, for one job. Internal.
--
-- Params   p_gate: its row for the table gated, without the id.
create or replace function {schema}.add_gated(p_id bigint, p_gate {schema}.gated, p_after bigint[], p_failed text) returns void
language plpgsql as $fn$
begin
    p_gate.job_id := p_id;
    perform {schema}.add_gated_many(
        array[p_gate], array(select p_id from unnest(p_after)), coalesce(p_after, '{}'), array(select p_failed from unnest(p_after)));
end
$fn$;

-- freed: leave notes for keys that other jobs may have now. Internal.
create or replace function {schema}.freed(p_orders text[], p_concurrencies text[]) returns void
language plpgsql as $fn$
begin
    insert into {schema}.gate_note (gate, key)
    select distinct {order_gate}, k.key from unnest(p_orders) as k (key) where k.key is not null
    union all
    select distinct {concurrency_gate}, k.key from unnest(p_concurrencies) as k (key) where k.key is not null;
    if found then
        perform {schema}.tell_gates(clock_timestamp());
    end if;
end
$fn$;

-- ungate: remove a job from its gates and free its keys, because it is being replaced by another one. Internal; the
-- caller has locked its row.
create or replace function {schema}.ungate(p_id bigint) returns void
language plpgsql as $fn$
declare
    v_orders        text[];
    v_concurrencies text[];
begin
    delete from {schema}.job_after l where l.child = p_id;
    with gone as (delete from {schema}.gated g where g.job_id = p_id returning g.ordering_key, g.concurrency_key)
    select array_agg(gone.ordering_key), array_agg(gone.concurrency_key) into v_orders, v_concurrencies from gone;
    perform {schema}.freed(v_orders, v_concurrencies);
end
$fn$;

-- enter_gates: put jobs that have a row in gated at their first gates again, or admit them if they have none left.
-- Internal. The caller has inserted or locked the jobs, and they are parked.
create or replace function {schema}.enter_gates(p_ids bigint[]) returns void
language plpgsql as $fn$
declare
    v_now  timestamptz := clock_timestamp();
    v_free bigint[];
begin
    with entered as (
        update {schema}.gated g
           set due_at = v_now,
               gate = case when exists (select from {schema}.job_after l where l.child = g.job_id and l.failed <> 'gather')
                           then {parents_gate}
                           else {schema}.next_gate({parents_gate}, g.ordering_key, g.concurrency_key, g.rate_key) end
         where g.job_id = any (p_ids)
        returning g.job_id, g.gate, g.ordering_key, g.concurrency_key, g.rate_key),
    noted as (
        insert into {schema}.gate_note (at, gate, key)
        select v_now, e.gate,
               {schema}.gate_key(e.gate, e.job_id, e.ordering_key, e.concurrency_key, e.rate_key)
          from entered e where e.gate is not null)
    select array_agg(e.job_id) filter (where e.gate is null) into v_free from entered e;
    if v_free is not null then
        update {schema}.job j set run_at = v_now where j.id = any (v_free);
        perform {schema}.take_turns(array_agg(j.id)) from {schema}.job j
         where j.id = any (v_free) and j.fair_key is not null having count(*) > 0;
        perform {schema}.tell_let_in(v_free);
    end if;
    perform {schema}.tell_gates(v_now);
end
$fn$;

-- note_spent: store what runs have really cost (job.spent), for the rates of their keys. It counts when the run ends.
--
-- Params   p_ids, p_claims, p_spent: the runs and their costs, of one length. Runs that the session no longer holds are
--          skipped.
create or replace function {schema}.note_spent(p_session bigint, p_ids bigint[], p_claims bigint[], p_spent bigint[]) returns void
language plpgsql
set plan_cache_mode = force_generic_plan
set enable_seqscan = off
set enable_bitmapscan = off
set enable_hashjoin = off
set enable_mergejoin = off
set jit = off
as $fn$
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

-- run_ended: free the keys of jobs with gates that are done. Internal; the caller has deleted the jobs.
--
-- Params   p_started: when each job was claimed. p_hand_on: whether to admit the next jobs at once. It is false if the
--          transaction may stay open for long, because it would keep the locks of the keys.
-- Returns  the ids that were admitted. The caller sends the wake-ups (tell_let_in).
-- Locks    keys are only tried, at most 64 of each gate per call, because the server's table of locks has a fixed size.
create or replace function {schema}.run_ended(p_ids bigint[], p_started timestamptz[], p_hand_on boolean) returns bigint[]
language plpgsql
set plan_cache_mode = force_generic_plan
set enable_seqscan = off
set enable_bitmapscan = off
set enable_hashjoin = off
set enable_mergejoin = off
set jit = off
as $fn$
declare
    v_orders        text[];
    v_concurrencies text[];
    v_mine          text[];
    v_room          text[];
    v_in            bigint[] := '{}';
    v_spent         {schema}.gated[];
    v_key           text;
begin
    with gone as (
        delete from {schema}.gated g where g.job_id = any (p_ids) returning g.*),
    started as (
        insert into {schema}.rate (key, started_at, until, cost)
        select x.rate_key, x.at, x.at + {schema}.rate_step(x.rate_limit, x.rate_period, x.rate_cost), x.rate_cost
          from (select g.*, p_started[array_position(p_ids, g.job_id)] as at from gone g where g.rate_key is not null) x
         where x.at is not null
            on conflict do nothing)
    select array_agg(distinct g.ordering_key) filter (where g.ordering_key is not null),
           array_agg(distinct g.concurrency_key) filter (where g.concurrency_key is not null),
           array_agg(g::{schema}.gated) filter (where g.rate_spent is not null)
      into v_orders, v_concurrencies, v_spent from gone g;
    if v_spent is not null then
        perform {schema}.owe(v_spent);
    end if;
    perform {schema}.steps_ended(p_ids);
    if p_hand_on then
        v_mine := {schema}.lock_keys({order_gate}, v_orders[1:64]);
        v_room := {schema}.lock_keys({concurrency_gate}, v_concurrencies[1:64]);
        foreach v_key in array v_mine loop
            v_in := v_in || {schema}.pass_order(v_key);
        end loop;
        foreach v_key in array v_room loop
            v_in := v_in || {schema}.pass_concurrency(v_key);
        end loop;
        v_orders := array(select k.key from unnest(v_orders) as k (key) where k.key <> all (v_mine));
        v_concurrencies := array(select k.key from unnest(v_concurrencies) as k (key) where k.key <> all (v_room));
    end if;
    if v_orders <> '{}' or v_concurrencies <> '{}' then
        perform {schema}.freed(v_orders, v_concurrencies);
    end if;
    return v_in;
end
$fn$;

-- parents_ended: these jobs have left the queue, so leave notes for the jobs that wait for them, at the gate of parents
-- or in a step. Internal.
--
-- Call it in a later statement than the one that locked or deleted the rows. Links that this statement cannot see were
-- committed after that, and a check of these links meets the lock.
create or replace function {schema}.parents_ended(p_ids bigint[]) returns void
language plpgsql
set plan_cache_mode = force_generic_plan
set enable_seqscan = off
set enable_bitmapscan = off
set enable_hashjoin = off
set enable_mergejoin = off
set jit = off
as $fn$
begin
    insert into {schema}.gate_note (gate, key)
    select distinct case when l.failed = 'gather' then {step_gate} else {parents_gate} end,
           case when l.failed = 'gather' then 'j:' || l.child else l.child || ':' || l.parent end
      from {schema}.job_after l where l.parent = any (p_ids);
    if found then
        perform {schema}.tell_gates(clock_timestamp());
    end if;
end
$fn$;

-- buried: a job with gates is dead or cancelled, so free its keys. A dead job may keep its ordering_key until an
-- operator decides. Internal; called by bury.
create or replace function {schema}.buried(p_id bigint, p_status text) returns void
language plpgsql as $fn$
declare
    v_gated {schema}.gated;
begin
    update {schema}.gated g set gate = case when p_status = 'dead' then {dead_gate} else {cancelled_gate} end, turn = null
     where g.job_id = p_id
    returning g.* into v_gated;
    -- The job no longer waits in a step. If it is retried, its next run begins to wait again.
    update {schema}.step s set state = 'woken' where s.job_id = p_id and s.state = 'waiting';
    perform {schema}.freed(
        array[case when v_gated.gate = {cancelled_gate} or not v_gated.ordering_hold then v_gated.ordering_key end],
        array[v_gated.concurrency_key]);
end
$fn$;

-- go_back: a job with gates is queued again. If it runs later, it frees its permit of the concurrency_key and has to
-- wait for one again. With a rate_key, it has to wait for each start. Internal; the caller has locked the row, and has
-- set its run_at.
--
-- Params   p_at: when the job is due, if p_later says that this is a new time. Otherwise it keeps its old place.
create or replace function {schema}.go_back(p_id bigint, p_at timestamptz, p_later boolean) returns void
language plpgsql as $fn$
declare
    v_gated {schema}.gated;
    v_gate  smallint;
    v_due   timestamptz;
begin
    select g.* into v_gated from {schema}.gated g where g.job_id = p_id and g.gate is null;
    v_gate := case when p_later and v_gated.concurrency_key is not null then {concurrency_gate}
                   when v_gated.rate_key is not null then {rate_gate} end;
    if v_gate is null then
        return;
    end if;
    v_due := case when p_later then p_at else v_gated.due_at end;
    update {schema}.gated g set gate = v_gate, due_at = v_due where g.job_id = p_id;
    update {schema}.job j set run_at = {schema}.parked_at() where j.id = p_id;
    if v_due < {schema}.parked_at() then  -- else it waits for a signal or for jobs, without a limit
        insert into {schema}.gate_note (at, gate, key)
        values (greatest(clock_timestamp(), v_due), v_gate,
                {schema}.gate_key(v_gate, p_id, null, v_gated.concurrency_key, v_gated.rate_key));
        perform {schema}.tell_gates(greatest(clock_timestamp(), v_due));
    end if;
    if v_gate = {concurrency_gate} then
        perform {schema}.freed(null, array[v_gated.concurrency_key]);
    end if;
end
$fn$;

-- set_due: change the due time of a job that waits at a gate, or that was admitted and has not started. Internal; the
-- caller has locked the row.
--
-- Returns  when it was due before. null: the job is admitted and holds nothing for which others wait; then the caller
--          sets its run_at.
create or replace function {schema}.set_due(p_id bigint, p_at timestamptz) returns timestamptz
language plpgsql as $fn$
declare
    v_gated {schema}.gated;
begin
    select g.* into v_gated from {schema}.gated g where g.job_id = p_id;
    if v_gated.gate is null then
        perform {schema}.go_back(p_id, p_at, true);
        return case when exists (select from {schema}.gated g where g.job_id = p_id and g.gate is not null) then v_gated.due_at end;
    end if;
    update {schema}.gated g set due_at = p_at, turn = null where g.job_id = p_id;
    if v_gated.gate in ({concurrency_gate}, {rate_gate}) then
        insert into {schema}.gate_note (at, gate, key)
        values (greatest(clock_timestamp(), p_at), v_gated.gate,
                {schema}.gate_key(v_gated.gate, p_id, null, v_gated.concurrency_key, v_gated.rate_key));
        perform {schema}.tell_gates(greatest(clock_timestamp(), p_at));
    end if;
    return v_gated.due_at;
end
$fn$;

-- release_order: free the ordering_keys that dead jobs hold, so that the next jobs can run. A command of operators, for
-- jobs that will not be retried.
--
-- Returns  the ids that held a key.
-- Rights   those of its owner, as retry_job.
create or replace function {schema}.release_order(p_ids bigint[]) returns setof bigint
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
declare
    v_ids  bigint[];
    v_keys text[];
begin
    -- Lock the row of dead_letter first, as a retry does.
    perform from {schema}.dead_letter d where d.id = any (p_ids) order by d.id for update;
    with free as (
        update {schema}.gated g set ordering_hold = false
         where g.job_id = any (p_ids) and g.gate = {dead_gate} and g.ordering_hold and g.ordering_key is not null
        returning g.job_id, g.ordering_key)
    select array_agg(f.job_id order by f.job_id), array_agg(f.ordering_key) into v_ids, v_keys from free f;
    perform {schema}.freed(v_keys, null);
    return query select unnest(v_ids);
end
$fn$;

-- prune_gates: remove what gates no longer need. Internal; called by prune.
--
-- Params   p_ids: jobs whose dead letters have just been removed. p_limit: the most starts of rate keys to remove.
create or replace function {schema}.prune_gates(p_ids bigint[], p_limit integer) returns bigint
language plpgsql as $fn$
declare
    v_keys  text[];
    v_count bigint;
begin
    delete from {schema}.job_after l where l.child = any (p_ids);
    delete from {schema}.step s where s.job_id = any (p_ids);
    with gone as (delete from {schema}.gated g where g.job_id = any (p_ids) returning g.ordering_key, g.gate, g.ordering_hold)
    select array_agg(gone.ordering_key) filter (where gone.gate = {dead_gate} and gone.ordering_hold) into v_keys from gone;
    perform {schema}.freed(v_keys, null);
    delete from {schema}.rate s where s.ctid = any (array(
        select x.ctid from {schema}.rate x where x.until < clock_timestamp() - interval '1 minute'
           and not exists (select from {schema}.rate_owed o where o.key = x.key)
         order by x.until limit p_limit for update skip locked));
    get diagnostics v_count = row_count;
    delete from {schema}.rate_owed o where o.id = any (array(
        select x.id from {schema}.rate_owed x where x.until < clock_timestamp() order by x.until limit p_limit for update skip locked));
    return v_count;
end
$fn$;

-- cancel_waiting: cancel the children of dead jobs that are about to be removed, because a removed job cannot be
-- retried. Internal; called by prune_dead before it removes them, with its parameters. If a row is locked, its links
-- stay.
create or replace function {schema}.cancel_waiting(p_status text, p_since timestamptz, p_before timestamptz, p_limit integer)
returns void
language plpgsql as $fn$
declare
    r record;
begin
    if not exists (select from {schema}.job_after) then
        return;
    end if;
    for r in
        select l.parent, l.child, d.status
          from (select x.id, x.status from {schema}.dead_letter x
                 where x.finished_at < p_before and (p_since is null or x.finished_at >= p_since)
                   and (p_status is null or x.status = p_status)
                 order by x.finished_at limit p_limit) d
          join {schema}.job_after l on l.parent = d.id
    loop
        perform from {schema}.job j where j.id = r.child for no key update skip locked;
        if found then
            delete from {schema}.job_after l where l.parent = r.parent and l.child = r.child;
            if found and exists (select from {schema}.gated g where g.job_id = r.child and g.gate = {parents_gate}) then
                perform {schema}.cancel_child(r.child, format('job %s, which this one waited for, was %s for so long '
                                                              'that it has been forgotten', r.parent, r.status));
            end if;
        elsif not exists (select from {schema}.job j where j.id = r.child) then
            delete from {schema}.job_after l where l.parent = r.parent and l.child = r.child;
        end if;
    end loop;
end
$fn$;
