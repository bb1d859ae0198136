-- Signals, and waking a suspended workflow.
--
--   a signal, a message, or a finished child job --timer (046_timers.sql)--> pass_steps --> the workflow is due now
--
-- What must hold   Whenever a waiting job could resume, there is a timer. Each of the three events adds one, and so
--                  does the job when it begins to wait, so whichever commits last triggers a check that sees both.
--                  A wait reads its signal from the table `signal`, however old it is. Before a signal is deleted, it
--                  is copied to the waits that it reached in time (hand_signal).
-- Rights           those of the caller, unless a function says otherwise.

-- first_wait_end: when a waiting job's earliest sleep or timeout ends; null if it is not waiting. Internal; inlined.
create or replace function {schema}.first_wait_end(p_id bigint) returns table (at timestamptz)
language sql stable as $fn$
    select min(coalesce(s.until, {schema}.parked_at())) from {schema}.step s where s.job_id = p_id and s.state || '' = 'waiting'
$fn$;

-- announce_wait_timer: as announce_timer, for a timer of a wait that is due now. Internal.
--
-- A transaction sends one notification however often it calls this. "wait" lets supervisors batch a stream of these
-- timers (service/parent/maintenance/timers.py).
create or replace function {schema}.announce_wait_timer() returns void
language plpgsql as $fn$
begin
    perform pg_notify({channel}, json_build_object('at', extract(epoch from now()), 'gate', true, 'wait', true)::text)
      where exists (select from {schema}.waiting) and current_setting('pg_supervisor.notify', true) is distinct from 'off';
end
$fn$;

-- wake_delay: for how long after its suspension a job collects arrivals, or null. Internal; inlined.
--
-- A replay costs up to a tenth of this for each step. Any sleep may be a deadline, because it can race with a wait.
-- A few open waits do not count: a loop beside a wait for "stop" would be delayed in each round, and collect nothing.
-- Returns  no row if the job waits for no signal, message or child job.
create or replace function {schema}.wake_delay(p_id bigint) returns table (delay interval)
language sql stable as $fn$
    select case when count(*) >= 100 and count(*) filter (where s.state = 'waiting' and s.kind <> 'sleep') > {few_waits}
                then case when coalesce(least(min(s.until) filter (where s.state = 'waiting'),
                                              (select j.finish_by from {schema}.job j where j.id = p_id)),
                                        'infinity') > statement_timestamp() + interval '1 minute'
                          then least(count(*) * interval '1 ms', {max_wake_delay}) end end
      from {schema}.step s where s.job_id = p_id
    having bool_or(s.state = 'waiting' and s.kind <> 'sleep')
$fn$;

-- collects_until: when a job's wake_delay ends; no row if it has. Internal; inlined.
--
-- A time that is too far ahead means that the clock was set back. The test helpers turn the delay off.
create or replace function {schema}.collects_until(p_id bigint) returns table (at timestamptz)
language sql stable as $fn$
    select j.wake_after from {schema}.job j
     where j.id = p_id and j.wake_after - statement_timestamp() between interval '1 ms' and {max_wake_delay}
       and current_setting('pg_supervisor.wake_delay', true) is distinct from 'off'
$fn$;

-- add_wait_timers: add a timer for each of these jobs that waits for a signal, a message or child jobs, because that
-- may have arrived before the job was suspended, and start its wake_delay. Internal; called by move_jobs.
create or replace function {schema}.add_wait_timers(p_ids bigint[]) returns void
language plpgsql {pinned_joins} as $fn$
begin
    with waiting as (
        select i.id, statement_timestamp() + d.delay as wake_after
          from unnest(p_ids) as i (id) cross join lateral {schema}.wake_delay(i.id) d),
    delayed as (
        update {schema}.job j set wake_after = w.wake_after from waiting w
         where j.id = w.id and j.wake_after is distinct from w.wake_after)
    {core.add_timer({step_gate}, {job_prefix} || w.id)} from waiting w;
    if found then
        perform {schema}.announce_wait_timer();
    end if;
end
$fn$;

-- signalled: whether a wait's signal has been sent, even if after its timeout. Internal.
create or replace function {schema}.signalled(p_step {schema}.step) returns boolean
language plpgsql stable {pinned_scans} as $fn$
begin
    return p_step.value is not null
           or exists (select from {schema}.signal g where g.name = p_step.signal and g.expires_at > p_step.began_at);
end
$fn$;

-- woken_by: the jobs that a signal has yet to wake, except those set aside (044_set_aside.sql). Internal; inlined.
--
-- Index    step_signal.
create or replace function {schema}.woken_by(p_signal text, p_aside text[]) returns table (job_id bigint)
language sql stable as $fn$
    select s.job_id from {schema}.step s
     where s.signal = p_signal and s.state = 'waiting' and {schema}.signalled(s) and '{step_gate} ' || {job_prefix} || s.job_id <> all (p_aside)
       and exists (select from {schema}.job j where j.id = s.job_id and j.lease is null offset 0)
     order by s.job_id
$fn$;

-- waits_over: a job's waits whose signal or message has arrived, or whose child jobs have finished. Internal; inlined.
create or replace function {schema}.waits_over(p_id bigint) returns table (name text, number integer)
language sql stable as $fn$
    select s.name, s.number from {schema}.step s
     where s.job_id = p_id and s.state || '' = 'waiting'
       and (s.signal is not null and {schema}.signalled(s) or s.jobs is not null and not {schema}.any_left(s.jobs)
            or s.kind = 'message' and exists (select from {schema}.message m
                                               where m.job_id = s.job_id and m.topic = s.name and not m.taken offset 0))
$fn$;

-- end_waits: resume the given jobs that have a completed wait. Internal; called by pass_steps.
--
-- Returns  woken: how many were resumed. due: the ids of those that no gate blocks.
-- Running  A job that is still on its worker is skipped. It adds a timer when it suspends.
-- Delayed  A job that an operator has postponed becomes due at that time (step.not_before).
-- Batches  During its wake_delay, a job that has few_waits other open waits gets a timer for the end of the delay instead.
--          Each arrival searches for those waits. It starts with the first use of each name, as most signals have a name
--          of their own, and from the end, as the first ones usually arrive first.
-- Locks    never waits, because a signal's sender may hold a lock on a wait in a long transaction. A job gets a new
--          timer if its row is locked, or all its completed waits are.
create or replace function {schema}.end_waits(p_ids bigint[], out woken integer, out due bigint[])
language plpgsql {pinned_joins} as $fn$
declare
    v_now        constant timestamptz := clock_timestamp();
    v_locked_out bigint[];
    v_ungated    bigint[];
    v_queued     bigint[];
    v_fair       bigint[];
    v_waits      tid[];
    v_due_times  timestamptz[];
begin
    select array_agg(i.id) filter (where j.id is null), array_agg(j.id) filter (where j.id is not null and j.gated is not true),
           array_agg(j.id) filter (where j.id is not null and j.lease is null)
      into v_locked_out, v_ungated, v_queued
      from (select distinct unnest(p_ids)) i (id)
      left join lateral (select x.id, x.gated, x.lease from {schema}.job x where x.id = i.id for no key update skip locked) j on true;
    if v_ungated is not null then  -- these may have a message and no step yet (messages_send.sql)
        with marked as (
            update {schema}.job j set gated = true
             where j.id = any (v_ungated) and exists (select from {schema}.message m where m.job_id = j.id offset 0)
            returning j.id, j.run_at)
        insert into {schema}.gated (job_id, gate, due_at) select m.id, null, m.run_at from marked m on conflict do nothing;
    end if;
    with collecting as materialized (
        select i.id, c.at from unnest(v_queued) as i (id) cross join lateral (select * from {schema}.collects_until(i.id) offset 0) c
         where exists (select from (values (0, 1), (2, 2147483647)) as uses (low, high)
                        cross join lateral (select x.name, x.number from {schema}.step x
                                             where x.job_id = i.id and x.number between uses.low and uses.high and c.at is not null
                                               and x.state || '' = 'waiting' and x.kind <> 'sleep'
                                             order by x.name desc, x.number desc offset 0) s
                        where not exists (select from {schema}.waits_over(i.id) o
                                           where o.name = s.name collate "C" and o.number = s.number offset 0)
                       offset {few_waits} - 1)),
    later as (
        {core.add_timer_at(c.at, {step_gate}, {job_prefix} || c.id)} from collecting c),
    ended_waits as materialized (
        select i.id, f.ctid as wait_row, f.not_before
          from (select unnest(v_queued) except all select c.id from collecting c) as i (id)
         cross join lateral (select * from {schema}.waits_over(i.id) offset 0) o
          left join lateral (select s.ctid, s.not_before from {schema}.step s
                              where s.job_id = i.id and s.name = o.name collate "C" and s.number = o.number
                                for no key update skip locked) f on true)
    select array(select o.wait_row from ended_waits o where o.wait_row is not null), v_locked_out || array_agg(j.id) filter (where j.at is null),
           count(j.at), array_agg(j.id) filter (where j.at is not null), array_agg(j.at) filter (where j.at is not null)
      into v_waits, v_locked_out, woken, due, v_due_times
      from (select o.id, max(greatest(v_now, o.not_before)) filter (where o.wait_row is not null) as at
              from ended_waits o group by o.id order by o.id) j;
    if v_locked_out is not null then
        {core.add_retry_timer({step_gate}, {job_prefix} || j.id)} from {schema}.job j where j.id = any (v_locked_out);
    end if;
    if woken = 0 then
        return;
    end if;
    update {schema}.step s set state = 'woken' where s.ctid = any (v_waits);
    select array_agg(w.id), array_agg(w.at) into due, v_due_times
      from unnest(due, v_due_times) as w (id, at)
     where case when (select num_nonnulls(g.gate, g.concurrency_key, g.rate_key) > 0 from {schema}.gated g where g.job_id = w.id)
                then {schema}.set_due(w.id, w.at) end is null;
    with moved as (
        update {schema}.job j set run_at = w.at
          from unnest(due, v_due_times) as w (id, at)
         cross join lateral (select x.ctid from {schema}.job x where x.id = w.id offset 0) job_row
         where j.ctid = job_row.ctid
        returning j.id, j.fair_key)
    select array_agg(m.id) into v_fair from moved m where m.fair_key is not null;
    if v_fair is not null then
        -- Move these jobs to their places in the fair order.
        perform {schema}.take_turns(v_fair);
    end if;
end
$fn$;

-- pass_steps: resume the jobs whose signal, message or child jobs have arrived. Internal; called by pass_notes.
--
-- Params   p_keys: timer keys, for a signal or a waiting job (STEP_TIMER_PREFIXES, constants.py). p_most: how many jobs
--          the signals may wake, divided equally. p_again: the time of the timer for the rest; null: now. p_aside: the
--          result of items_aside.
-- Returns  the ids of the jobs that are due now. The caller sends the wake-ups.
create or replace function {schema}.pass_steps(p_keys text[], p_most bigint, p_again timestamptz, p_aside text[]) returns bigint[]
language plpgsql {pinned_joins} set enable_sort = off as $fn$
declare
    c_names      constant text[] := array(select substr(k, length({signal_prefix}) + 1) from unnest(p_keys) as k where starts_with(k, {signal_prefix}));
    c_share      constant bigint := greatest(1, p_most / greatest(1, cardinality(c_names)));
    c_max_locked constant integer := 1000;  -- how many locked jobs a signal may skip
    v_due        bigint[] := '{}';
    v_to_wake    bigint[];
    v_waiters    bigint[];
    v_name       text;
    v_room       bigint;
    v_tried      bigint;
    v_ended      record;
begin
    -- Most jobs that have just begun to wait have received nothing yet, and need no lock. The steps of a running job
    -- are not read, because it adds a timer when it suspends.
    v_to_wake := array(
        select k.id from (select substr(k, length({job_prefix}) + 1)::bigint from unnest(p_keys) as k where starts_with(k, {job_prefix}) offset 0) k (id)
         where (select j.gated is not true
                       or j.lease is null and (j.wake_after > statement_timestamp()
                                               or exists (select from {schema}.waits_over(k.id) offset 0))
                  from {schema}.job j where j.id = k.id));
    for v_name, v_waiters in
        select n, array(select w.job_id from {schema}.woken_by(n, p_aside) w limit c_share + 1) from unnest(c_names) as n
    loop
        v_room := c_share;
        v_tried := 0;
        -- Locked jobs do not use up the share. Otherwise a few of them would block all the jobs behind them.
        while cardinality(v_waiters) > v_room and v_room > 0 and v_tried < c_share + c_max_locked loop
            v_ended := {schema}.end_waits(v_waiters[1:v_room]);
            v_due := v_due || v_ended.due;
            v_tried := v_tried + v_room;
            v_waiters := array(select w.job_id from {schema}.woken_by(v_name, p_aside) w
                                where w.job_id > v_waiters[v_room] limit v_room - v_ended.woken + 1);
            v_room := v_room - v_ended.woken;
        end loop;
        if cardinality(v_waiters) <= v_room then
            v_to_wake := v_to_wake || v_waiters;
        else
            {core.add_timer_at(case when v_room = c_share then clock_timestamp() + interval '100 ms' else coalesce(p_again, clock_timestamp()) end,
                               {step_gate}, {signal_prefix} || v_name)};
        end if;
    end loop;
    return v_due || case when v_to_wake <> '{}' then ({schema}.end_waits(v_to_wake)).due end;
end
$fn$;

-- owed_to: the waits that a signal reached in time, and that have no copy of it yet. Internal; inlined.
--
-- Index    step_unsignalled.
create or replace function {schema}.owed_to(p_signal {schema}.signal) returns table (job_id bigint, name text, number integer)
language sql stable as $fn$
    select s.job_id, s.name, s.number from {schema}.step s
     where s.signal = p_signal.name and s.state in ('waiting', 'woken') and s.value is null
       and s.began_at < p_signal.expires_at and p_signal.sent_at <= coalesce(s.until, 'infinity')
$fn$;

-- hand_signal: copy a signal to its waits, so that it can be deleted. Internal; the caller has locked the signal.
--
-- Params   p_most: lock at most this many waits, with SKIP LOCKED. null: lock all of them, waiting if necessary.
-- Returns  how many waits got a copy. Their state is unchanged, because the signal's timer wakes their jobs.
create or replace function {schema}.hand_signal(p_signal {schema}.signal, p_most integer) returns integer
language plpgsql {pinned_scans} as $fn$
declare
    v_count integer := 0;
    r       record;
begin
    for r in select o.* from {schema}.owed_to(p_signal) o order by o.job_id limit p_most loop
        if p_most is not null then
            perform from {schema}.step s where (s.job_id, s.name, s.number) = (r.job_id, r.name, r.number) for no key update skip locked;
            continue when not found;
        end if;
        update {schema}.step s set value = p_signal.value, unset = p_signal.unset, ended_at = greatest(p_signal.sent_at, s.began_at)
         where (s.job_id, s.name, s.number) = (r.job_id, r.name, r.number)
           and s.state in ('waiting', 'woken') and s.value is null and s.began_at < p_signal.expires_at;
        v_count := v_count + found::integer;
    end loop;
    return v_count;
end
$fn$;

-- prune_signals: delete a small batch of expired signals. Internal; called by prune_piece.
--
-- Returns  how many signals were deleted or copied to a wait.
create or replace function {schema}.prune_signals(p_limit integer) returns integer
language plpgsql {pinned_scans} as $fn$
declare
    v_now    timestamptz := clock_timestamp();
    v_count  integer := 0;
    v_signal {schema}.signal;
begin
    for v_signal in
        select g.* from {schema}.signal g where g.expires_at < v_now order by g.expires_at limit p_limit for update skip locked
    loop
        if exists (select from {schema}.owed_to(v_signal)) then
            v_count := v_count + {schema}.hand_signal(v_signal, p_limit - v_count);
        end if;
        delete from {schema}.signal g where g.name = v_signal.name and not exists (select from {schema}.owed_to(v_signal));
        v_count := v_count + found::integer;
        exit when v_count >= p_limit;
    end loop;
    return v_count;
end
$fn$;

-- add_signal: as signal, with the note of the value's unset fields (core/model/unset_fields.py). Internal.
create or replace function {schema}.add_signal(p_name text, p_value json, p_unset text, p_keep interval, p_tags text[])
returns boolean
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
declare
    v_earlier {schema}.signal;
begin
    if p_name is null or octet_length(p_name) not between 1 and 512 then
        raise exception 'the name of a signal must have 1 to 512 bytes' using errcode = '22023';
    elsif p_keep is null or p_keep not between interval '1 second' and interval '366 days' then
        raise exception 'a signal is kept for 1 second to 366 days' using errcode = '22023';
    elsif p_tags <> '{}' and {schema}.tags_problem(p_tags) is not null then
        raise exception '%', {schema}.tags_problem(p_tags) using errcode = '22023';
    end if;
    perform {schema}.check_value(p_value);
    loop
        insert into {schema}.signal (name, value, unset, expires_at, tags)
        values (p_name, coalesce(p_value, 'null'), p_unset::json, clock_timestamp() + p_keep, nullif(p_tags, '{}'))
            on conflict (name) do nothing;
        exit when found;
        select g.* into v_earlier from {schema}.signal g where g.name = p_name for update;
        if v_earlier.expires_at > clock_timestamp() then
            return false;
        elsif found then
            perform {schema}.hand_signal(v_earlier, null);
            delete from {schema}.signal g where g.name = p_name;
        end if;
    end loop;
    {core.add_timer({step_gate}, {signal_prefix} || p_name)};
    perform {schema}.announce_wait_timer();
    return true;
end
$fn$;

-- signal: send a signal to every workflow that waits for this name, now or later.
--
--     select supervisor.signal('approval:17', '{"by": "ann", "ok": true}');
--
-- The signal is delivered when your transaction commits. Workflows that are waiting for it then resume.
--
-- Params   p_value: the value that `job.wait_for` returns. p_keep: how long the signal stays available to later waits.
--          A workflow that is already waiting receives it however late it resumes. p_tags: labels by which
--          `supervisor jobs delete --tag` deletes the signal.
-- Returns  true if this is the first signal with this name. Sending it again while it is kept has no effect.
-- Locks    If another transaction has sent this name and has not committed, this waits for it.
-- Rights   those of its owner, as an enqueue.
create or replace function {schema}.signal(
    p_name text, p_value json default 'null', p_keep interval default '30 days', p_tags text[] default null
) returns boolean
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
begin
    return {schema}.add_signal(p_name, p_value, null, p_keep, p_tags);
end
$fn$;

-- note_sent: record in the event history who has sent a signal or a message by a command. Internal.
--
-- Call it in the transaction that sends, while the jobs still wait.
-- Params   p_field: signal or topic. p_id: the job that the command names, or null. A signal is also recorded for up to
--          1,000 other jobs that wait for it.
-- Order    The entry goes before the last two, from which other functions tell how the job's last runs have ended.
-- Locks    the jobs. Like end_waits, it skips those that are locked, except p_id.
-- Index    step_signal, job_pkey, dead_letter_pkey.
-- Rights   as signal.
create or replace function {schema}.note_sent(p_field text, p_name text, p_id bigint) returns void
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
declare
    v_entry constant jsonb := jsonb_build_object('at', clock_timestamp(), 'event', 'sent', 'by', session_user,
                                                 case p_field when 'signal' then 'signal' else 'topic' end, left(p_name, 512));
    v_id    bigint;
begin
    update {schema}.job j set errors = {schema}.with_sent_event(j.errors, v_entry) where j.id = p_id;
    if not found then
        update {schema}.dead_letter d set errors = {schema}.with_sent_event(d.errors, v_entry) where d.id = p_id;
    end if;
    for v_id in
        select distinct w.job_id
          from (select s.job_id from {schema}.step s
                 where p_field = 'signal' and s.signal = p_name and s.state = 'waiting'
                 order by s.signal, s.job_id limit 1000) w
         where w.job_id is distinct from p_id
    loop
        perform from {schema}.job j where j.id = v_id for no key update skip locked;
        if found then
            update {schema}.job j set errors = {schema}.with_sent_event(j.errors, v_entry) where j.id = v_id;
        end if;
    end loop;
end
$fn$;

-- with_sent_event: an event history with an entry of note_sent. Internal.
--
-- Only the last three such entries stay, so that a script's messages do not push out the job's failures and retries.
create or replace function {schema}.with_sent_event(p_errors jsonb, p_entry jsonb) returns jsonb
language sql stable as $fn$
    select jsonb_insert(e.entries - -1, '{-2}', e.entries -> -1)
      from {schema}.append_event(coalesce(p_errors - (
               select x.nth::integer - 1 from jsonb_path_query(p_errors, '$[*]') with ordinality as x (entry, nth)
                where x.entry ->> 'event' = 'sent'
                order by (x.entry ->> 'at')::timestamptz desc offset 2 limit 1), p_errors), p_entry) as e (entries)
$fn$;

-- remove_signal: delete a signal and its value, so that the name can be sent again.
--
--     select supervisor.remove_signal('approval:17');
--
-- Workflows that are already waiting for the signal still receive it. Each keeps a copy of the value, which is deleted
-- with the workflow.
--
-- Returns  whether the signal existed.
-- Locks    the signal, and the waits that have not read it. Also their queued jobs, because a worker that claimed one
--          would block on the caller and stall the steps of all its jobs.
-- Rights   as signal.
create or replace function {schema}.remove_signal(p_name text) returns boolean
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
declare
    v_signal {schema}.signal;
begin
    delete from {schema}.signal g where g.name = p_name returning g.* into v_signal;
    if not found then
        return false;
    end if;
    perform from {schema}.job j where j.id = any (array(select o.job_id from {schema}.owed_to(v_signal) o)) and j.lease is null
        for no key update skip locked;
    perform {schema}.hand_signal(v_signal, null);
    return true;
end
$fn$;

-- count_tagged_signals: how many signals have all these tags. Internal.
--
-- Index    signal_tags.
-- Rights   those of its owner, as find_jobs.
create or replace function {schema}.count_tagged_signals(p_tags text[]) returns bigint
language sql stable security definer set search_path = pg_catalog, pg_temp set enable_seqscan = off as $fn$
    select count(*) from {schema}.signal g where g.tags @> p_tags and p_tags <> '{}'
$fn$;

-- remove_tagged_signals: as remove_signal, for up to p_most signals that have all these tags. Internal.
--
-- A timer has the name of its signal, so it is deleted too, unless it has yet to wake a workflow.
-- Returns  how many signals were deleted.
-- Index    signal_tags; gate_note_pkey, for the timers that are due.
-- Rights   as retry_job.
create or replace function {schema}.remove_tagged_signals(p_tags text[], p_most integer) returns integer
language plpgsql security definer set search_path = pg_catalog, pg_temp set enable_seqscan = off set jit = off as $fn$
declare
    c_names constant text[] := array(
        select x.name from (select g.name from {schema}.signal g where g.tags @> p_tags and p_tags <> '{}' limit p_most for update) x);
    c_now   constant timestamptz := clock_timestamp();
    v_timer_keys text[];
begin
    if c_names = '{}' then
        return 0;
    end if;
    perform {schema}.remove_signal(n.name) from unnest(c_names) as n (name);
    v_timer_keys := array(select {signal_prefix} || n.name from unnest(c_names) as n (name)
                           where not exists (select from {schema}.step s where s.signal = n.name and s.state = 'waiting' offset 0));
    delete from {schema}.gate_note n where n.ctid = any (array(
        select x.ctid from {schema}.gate_note x
         where x.at <= c_now and x.gate = {step_gate} and x.key = any (v_timer_keys) for update skip locked));
    return cardinality(c_names);
end
$fn$;
