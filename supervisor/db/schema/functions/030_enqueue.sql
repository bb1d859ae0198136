-- problem: describe what is wrong with a new job; null if nothing is. Internal.
--
-- PostgreSQL inlines this function, so that a bulk is checked in one pass. This works only with ::text beside each ||,
-- because for other types || is not immutable. The table has constraints for the same rules. They protect against raw
-- inserts, but their errors quote the whole row, with the payload.
create or replace function {schema}.problem(
    p_kind text, p_payload jsonb, p_queue text, p_priority integer, p_run_at timestamptz, p_both boolean,
    p_max_attempts integer, p_max_crashes integer, p_timeout_s float8, p_unique_key text, p_on_conflict text, p_headers jsonb
) returns text
language sql stable as $fn$
    select case
        when p_both then 'give run_at or delay, not both'
        when p_on_conflict is null or p_on_conflict not in ('skip', 'replace', 'raise')
            then 'on_conflict is ' || coalesce(quote_literal(p_on_conflict), 'null') || ', must be skip, replace or raise'
        when jsonb_typeof(p_payload) is distinct from 'object'
            then 'payload must be a JSON object, not ' || coalesce(jsonb_typeof(p_payload), 'null')
        when jsonb_typeof(p_headers) is distinct from 'object'
            then 'headers must be a JSON object, not ' || coalesce(jsonb_typeof(p_headers), 'null')
        when p_run_at = 'infinity' then 'run_at must be finite'
        when p_run_at > {schema}.parked_at() then 'run_at must be before the year 10000'
        when p_kind is null or octet_length(p_kind) not between 1 and 128
            then 'kind must be 1 to 128 bytes long, not ' || coalesce(octet_length(p_kind)::text, 'null')
        when octet_length(p_queue) not between 1 and 128
            then 'queue must be 1 to 128 bytes long, not ' || octet_length(p_queue)::text
        when octet_length(p_unique_key) not between 1 and 1024
            then 'unique_key must be 1 to 1024 bytes long, not ' || octet_length(p_unique_key)::text
        when p_priority not between -100 and 100 then 'priority is ' || p_priority::text || ', must be -100 to 100'
        when p_max_attempts < 1 then 'max_attempts is ' || p_max_attempts::text || ', must be at least 1'
        when p_max_crashes < 0 then 'max_crashes is ' || p_max_crashes::text || ', must be at least 0'
        when p_timeout_s <= 0 or p_timeout_s = 'NaN' then 'timeout must be above 0'
        when p_timeout_s > 31622400 then 'timeout must be at most 366 days'
        else coalesce({schema}.json_problem('payload', p_payload, {max_payload_bytes}),
                      {schema}.json_problem('headers', p_headers, {max_headers_bytes}))
    end
$fn$;

-- options_problem: check the other options: keys, limits, parents, and how long a key is held. Internal.
--
-- It is separate from `problem`, so that jobs without such options do not pay for it. PostgreSQL inlines it too.
create or replace function {schema}.options_problem(
    p_unique_key text, p_ordering_key text, p_on_dead text, p_concurrency_key text, p_concurrency_limit integer,
    p_rate_key text, p_rate_limit integer, p_rate_period_s float8, p_after bigint[], p_after_failed text,
    p_unique_for_s float8, p_unique_states text[], p_start_within_s float8, p_rate_cost integer,
    p_fair_key text, p_fair_weight integer
) returns text
language sql immutable as $fn$
    select case
        when octet_length(p_ordering_key) not between 1 and 1024
            then 'ordering_key must be 1 to 1024 bytes long, not ' || octet_length(p_ordering_key)::text
        when p_on_dead not in ('next', 'hold') then 'on_dead is ' || quote_literal(p_on_dead) || ', must be next or hold'
        when p_on_dead = 'hold' and p_ordering_key is null then 'on_dead is given, and ordering_key is not'
        when octet_length(p_concurrency_key) not between 1 and 1024
            then 'concurrency_key must be 1 to 1024 bytes long, not ' || octet_length(p_concurrency_key)::text
        when p_concurrency_limit is null and p_concurrency_key is not null
            then 'concurrency_limit is not given, and concurrency_key is'
        when p_concurrency_key is null and p_concurrency_limit is not null
            then 'concurrency_key is not given, and concurrency_limit is'
        when p_concurrency_limit not between 1 and 10000
            then 'concurrency_limit is ' || p_concurrency_limit::text || ', must be 1 to 10000'
        when octet_length(p_rate_key) not between 1 and 1024
            then 'rate_key must be 1 to 1024 bytes long, not ' || octet_length(p_rate_key)::text
        when p_rate_key is null and p_rate_limit is not null then 'rate_key is not given, and rate_limit is'
        when p_rate_key is null and p_rate_period_s is not null then 'rate_key is not given, and rate_period is'
        when p_rate_limit is null and p_rate_key is not null then 'rate_limit is not given, and rate_key is'
        when p_rate_period_s is null and p_rate_key is not null then 'rate_period is not given, and rate_key is'
        when p_rate_key is null and p_rate_cost is not null then 'rate_key is not given, and rate_cost is'
        when p_rate_cost is null and p_rate_limit not between 1 and 1000000
            then 'rate_limit is ' || p_rate_limit::text || ', must be 1 to 1000000'
        when p_rate_limit not between 1 and 1000000000 then 'rate_limit is ' || p_rate_limit::text || ', must be 1 to 1000000000'
        when p_rate_cost not between 1 and p_rate_limit
            then 'rate_cost is ' || p_rate_cost::text || ', must be 1 to ' || p_rate_limit::text || ', the rate_limit'
        when p_rate_period_s not between 1 and 31622400
            then 'rate_period is ' || p_rate_period_s::text || ' s, must be 1 second to 366 days'
        when p_rate_cost is null and p_rate_period_s / p_rate_limit < 0.02
            then 'rate_limit is ' || p_rate_limit::text || ' in ' || p_rate_period_s::text || ' s, must be one per 20 ms or less'
        when octet_length(p_fair_key) not between 1 and 1024
            then 'fair_key must be 1 to 1024 bytes long, not ' || octet_length(p_fair_key)::text
        when p_fair_key is null and p_fair_weight is not null then 'fair_key is not given, and fair_weight is'
        when p_fair_weight not between 1 and 10 then 'fair_weight is ' || p_fair_weight::text || ', must be 1 to 10'
        when array_position(p_after, null) is not null then 'after must not hold null'
        when cardinality(p_after) > 1000 then 'after has ' || cardinality(p_after)::text || ' ids, must be at most 1000: use a batch'
        when p_after_failed not in ('hold', 'cancel', 'run')
            then 'after_failed is ' || quote_literal(p_after_failed) || ', must be hold, cancel or run'
        when p_unique_for_s is not null and p_unique_key is null then 'unique_for is given, and unique_key is not'
        when p_unique_for_s <= 0 or p_unique_for_s > 316224000 then 'unique_for must be above 0 and at most 3660 days'
        when p_unique_states is not null and p_unique_key is null then 'unique_states is given, and unique_key is not'
        when cardinality(p_unique_states) = 0 or not p_unique_states <@ array['queued', 'running', 'done', 'dead', 'cancelled']
            then 'unique_states must be one or more of queued, running, done, dead, cancelled'
        when p_unique_for_s is null and not p_unique_states <@ array['queued', 'running']
            then 'unique_for is not given, and unique_states has one that ends never'
        when p_start_within_s <= 0 or p_start_within_s > 316224000 then 'start_within must be above 0 and at most 3660 days'
    end
$fn$;

-- parents_problem: describe what is wrong with the parents of a new job; null if nothing is. Internal.
--
-- An id that was never given out is refused. A parent that has ended is fine.
create or replace function {schema}.parents_problem(p_after bigint[]) returns text
language sql as $fn$
    select 'after: no job has the id ' || a.id
      from (select distinct unnest(p_after) as id) a
     cross join (select case when s.is_called then s.last_value else 0 end as last from {schema}.job_id_seq s) s
     where a.id < 1 or a.id > s.last and not exists (select from {schema}.job j where j.id = a.id)
     order by a.id limit 1
$fn$;

-- circle_problem: describe whether an existing job would wait for itself; null if it would not. Internal.
--
-- This follows the links from p_after upwards. It stops after 10,000 further jobs, and then refuses, because the answer
-- is not known.
create or replace function {schema}.circle_problem(p_id bigint, p_after bigint[]) returns text
language sql as $fn$
    with recursive up (id) as (
        select unnest(p_after)
         union
        select l.parent from {schema}.job_after l join up on l.child = up.id),
    walked as materialized (
        select up.id from up limit 10001 + cardinality(p_after))
    select case when bool_or(w.id = p_id) then 'after: job ' || p_id || ' would wait for itself'
                when count(*) > 10000 + cardinality(p_after) then 'after: more than 10000 jobs stand before these' end
      from walked w
$fn$;

-- after_problem: check the parents of jobs before the jobs are added. For clients whose transaction must survive a
-- refusal.
--
-- Params   jobs: a JSON array of objects with after, unique_key and on_conflict, as enqueue_many takes them.
-- Returns  a row for each job with a problem: ord (from 1), problem.
create or replace function {schema}.after_problem(jobs jsonb) returns table (ord integer, problem text)
language sql security definer set search_path = pg_catalog, pg_temp as $fn$
    select w.ord, w.problem
      from (select e.ordinality::integer as ord,
                   coalesce({schema}.parents_problem(x.after),
                            (select {schema}.circle_problem(j.id, x.after)
                               from (select j.id from {schema}.job j where j.unique_key = x.unique_key
                                      union
                                     select h.job_id from {schema}.unique_hold h where h.unique_key = x.unique_key) j
                              where x.on_conflict = 'replace'
                                and exists (select from {schema}.job q where q.id = j.id and q.lease is null)
                              limit 1)) as problem
              from jsonb_array_elements(after_problem.jobs) with ordinality as e (value, ordinality)
             cross join lateral jsonb_to_record(e.value) as x (after bigint[], unique_key text, on_conflict text)
             where cardinality(x.after) > 0) w
     where w.problem is not null
     order by w.ord
$fn$;

-- order_links: let only one transaction at a time give new parents to existing jobs. Internal; called before any key is
-- taken.
--
-- Two transactions do not see each other's links, and together they could close a circle.
create or replace function {schema}.order_links() returns void
language sql as $fn$
    select pg_advisory_xact_lock(hashtextextended('pg-supervisor links ' || {schema_literal}, 0))
$fn$;

-- key_holder: the job for which a row of unique_hold holds a key, and its state; no row if the key is free. Internal.
--
-- A queued job that has begun its steps holds its key as a running one does: it will not read again what its steps have
-- read. Its state is still queued, so it can be replaced.
create or replace function {schema}.key_holder(p_key text) returns table (id bigint, state text)
language sql stable as $fn$
    select h.job_id, s.state
      from {schema}.unique_hold h
     cross join lateral (
           select coalesce(
               (select case when j.lease is null then 'queued' else 'running' end from {schema}.job j where j.id = h.job_id),
               (select d.status from {schema}.dead_letter d where d.id = h.job_id),
               'done') as state) s
     where h.unique_key = p_key
       and case when s.state = 'queued' and exists (select from {schema}.step b where b.job_id = h.job_id offset 0) then 'running'
                else s.state end = any (h.states)
       and (s.state in ('queued', 'running') or h.until > clock_timestamp())
$fn$;

-- key_of: the unique key of a queued job, from its row or from unique_hold. Internal. Callers that lock several jobs do
-- it in the order of these keys, as bulks do.
create or replace function {schema}.key_of(p_id bigint, p_key text) returns text
language sql stable as $fn$
    select coalesce(p_key, (select h.unique_key from {schema}.unique_hold h where h.job_id = p_id)) collate "C"
$fn$;

-- add_keyed: add one job with a unique_key, or find the job that holds the key. Internal. If it replaces a job, it
-- sends no wake-up.
--
-- A key can be held in two places. If a job holds its key while it is queued or running, which is usual, the key is in
-- the job's own row, under a unique index. If it holds the key for a time, or in other states, the key is in
-- unique_hold. But every transaction that takes a key first inserts it into the index, if only for a moment, and then
-- reads unique_hold. So if two transactions use one key, the second one waits for the first, and then sees what that
-- one did.
--
-- The function works in rounds. It reads unique_hold, which saves most inserts that would fail. It tries the index,
-- reads unique_hold again, and then the job that holds the key. If that job ends in between, the next round begins.
-- Params   p_id: an id for the new job; null: the next one. p_run_at: when it is due. p_keep, p_states: unique_for,
--          unique_states. p_gated: whether it has gates. Then p_gate has its keys (without id and gate), and p_after
--          and p_failed its parents.
-- Returns  one row: the id of the new job or of the job that holds the key, whether a job was created, whether one was
--          replaced.
create or replace function {schema}.add_keyed(
    p_id bigint, p_kind text, p_payload jsonb, p_queue text, p_priority integer, p_run_at timestamptz, p_now timestamptz,
    p_max_attempts integer, p_max_crashes integer, p_timeout interval, p_unique_key text, p_on_conflict text, p_headers jsonb,
    p_keep interval, p_states text[], p_gated boolean, p_gate {schema}.gated, p_after bigint[], p_failed text
) returns table (id bigint, created boolean, replaced boolean)
language plpgsql as $fn$
#variable_conflict use_column
declare
    v_row_holds boolean := p_states is null or p_states @> array['queued', 'running'];
    v_held      boolean := p_keep is not null or not v_row_holds;
    v_run_at    timestamptz := case when p_gated then {schema}.parked_at() else p_run_at end;
    v_id        bigint := p_id;
    v_other     bigint;
    v_state     text;
    v_key       text;  -- the key in the row of the other job
    v_ungate    boolean;
    v_problem   text;
begin
    created := false;
    replaced := false;
    for attempt in 1 .. 100 loop
        v_other := null;
        if exists (select from {schema}.unique_hold h where h.unique_key = p_unique_key) then
            select h.id, h.state into v_other, v_state from {schema}.key_holder(p_unique_key) h;
        end if;
        if v_other is null then
            v_id := coalesce(v_id, nextval('{schema}.job_id_seq'));
            insert into {schema}.job (id, kind, payload, queue, priority, run_at, created_at, max_attempts, max_crashes, timeout,
                                      unique_key, headers, gated)
            values (v_id, p_kind, p_payload, p_queue, p_priority, v_run_at, p_now, p_max_attempts, p_max_crashes, p_timeout,
                    p_unique_key, p_headers, nullif(p_gated, false))
            on conflict (unique_key) where unique_key is not null do nothing;
            if found then
                if not v_held and current_setting('transaction_isolation') <> 'read committed' then
                    -- An old snapshot may not show an existing row of unique_hold. Then this insert raises a
                    -- serialization error, as it should.
                    insert into {schema}.unique_hold (unique_key, job_id, until, states) values (p_unique_key, v_id, p_now, '{}')
                    on conflict (unique_key) do nothing;
                    delete from {schema}.unique_hold h where h.unique_key = p_unique_key and h.job_id = v_id;
                end if;
                if exists (select from {schema}.unique_hold h where h.unique_key = p_unique_key) then
                    select h.id, h.state into v_other, v_state from {schema}.key_holder(p_unique_key) h;
                end if;
                if v_other is null then
                    if v_held then
                        perform {schema}.hold_key(p_unique_key, v_id, p_now, p_keep, p_states);
                    end if;
                    if not v_row_holds then
                        update {schema}.job j set unique_key = null where j.id = v_id;
                    end if;
                    if p_gated then
                        perform {schema}.add_gated(v_id, p_gate, p_after, p_failed);
                    end if;
                    id := v_id;
                    created := true;
                    return next;
                    return;
                end if;
                delete from {schema}.job j where j.id = v_id;
            end if;
        end if;

        if v_other is null then
            select j.id, case when j.lease is null then 'queued' else 'running' end into v_other, v_state
              from {schema}.job j where j.unique_key = p_unique_key;
            continue when not found;
        end if;
        if p_on_conflict = 'replace' and v_state = 'queued' then
            -- If a claim commits after a statement has read the job, that statement locks the running job, even with
            -- SKIP LOCKED. The end of the run would then wait for this transaction, or deadlock with it. So the lock is
            -- taken in a block, and an error undoes it. The block costs a subtransaction. It is left out for a job that
            -- is not due within a second and waits at no gate, because claims do not take such a job.
            select j.id, j.unique_key, j.gated into id, v_key, v_ungate from {schema}.job j
             where j.id = v_other and j.lease is null
               and j.run_at > clock_timestamp() + interval '1 second' and j.run_at < {schema}.parked_at()
               for update skip locked;  -- a weaker lock is not enough: see 046_gate.sql
            if not found then
                begin
                    select j.id, j.unique_key, j.gated into id, v_key, v_ungate from {schema}.job j
                     where j.id = v_other and j.lease is null
                       for update;
                    if not found then
                        raise exception 'claimed' using errcode = 'QS003';
                    end if;
                exception when sqlstate 'QS003' then
                    continue;
                end;
            end if;
            -- If another producer had locked the job, it may have replaced it too. Then the row has another key now, or
            -- none.
            continue when v_key is distinct from p_unique_key
                      and not exists (select from {schema}.key_holder(p_unique_key) h where h.id = v_other);
            v_problem := case when cardinality(p_after) > 0 then {schema}.circle_problem(v_other, p_after) end;
            if v_problem is not null then
                raise exception '%', v_problem using errcode = '22023';
            end if;
            if v_key is null and v_row_holds then
                declare
                    c_callers constant text := current_setting('lock_timeout');
                begin
                    -- Others take the key in the index first and this row second. To wait for them would deadlock.
                    perform set_config('lock_timeout', '50ms', true);
                    update {schema}.job j set unique_key = p_unique_key where j.id = v_other;
                    perform set_config('lock_timeout', c_callers, true);
                exception when unique_violation or lock_not_available then
                    -- Another job took the key while this one ran, or another transaction is trying to take it. So this
                    -- job keeps its hold in unique_hold.
                    v_row_holds := false;
                    v_held := true;
                end;
            end if;
            if v_ungate then
                perform {schema}.cancel_gathered(v_other);
                delete from {schema}.step s where s.job_id = v_other;
                perform {schema}.ungate(v_other);
            end if;
            delete from {schema}.need_job w where w.job_id = v_other;
            -- The row becomes another job with the same id. So attempts and crashes of the old job do not count. The keys
            -- of steps contain created_at, and a run may have used one even if it has stored no step.
            update {schema}.job j
               set kind = p_kind, payload = p_payload, queue = p_queue, priority = p_priority, run_at = v_run_at,
                   max_attempts = p_max_attempts, max_crashes = p_max_crashes, timeout = p_timeout, headers = p_headers,
                   attempts = 0, crashes = 0, suspect = false, unknown_since = null, start_by = null, start_within = null,
                   fair_key = null, fair_weight = null, gated = nullif(p_gated, false), created_at = case when j.claims > 0 then p_now else j.created_at end,
                   unique_key = case when v_row_holds then p_unique_key end
             where j.id = v_other;
            if v_held then
                perform {schema}.hold_key(p_unique_key, v_other, p_now, p_keep, p_states);
            else
                delete from {schema}.unique_hold h where h.unique_key = p_unique_key and h.job_id = v_other;
            end if;
            if p_gated then
                perform {schema}.add_gated(v_other, p_gate, p_after, p_failed);
            end if;
            id := v_other;
            replaced := true;
            return next;
            return;
        end if;
        if p_on_conflict = 'raise' then
            raise exception 'a job with this unique_key is %', case when v_state in ('queued', 'running') then 'queued or running'
                                                                    else v_state || ', and it is taken for some time' end
                using errcode = '23505', detail = format('job %s holds it', v_other),
                      hint = 'on_conflict => ''skip'' returns that job''s id instead';
        end if;
        id := v_other;
        return next;
        return;
    end loop;
    raise exception 'unique_key changed hands 100 times during one enqueue' using errcode = '40001',
        hint = 'retry the transaction';
end
$fn$;

-- hold_key: store which job holds a key, until when, and in which states. Internal. The caller has the key in the
-- index.
create or replace function {schema}.hold_key(p_key text, p_id bigint, p_now timestamptz, p_keep interval, p_states text[])
returns void
language sql as $fn$
    insert into {schema}.unique_hold as h (unique_key, job_id, until, states)
    values (p_key, p_id, p_now + coalesce(p_keep, '0'), coalesce(p_states, array['queued', 'running', 'done']))
        on conflict (unique_key) do update
       set job_id = excluded.job_id, until = excluded.until, states = excluded.states
$fn$;

-- prune_holds: remove a short batch of keys that are no longer held. Internal, for prune.
--
-- After its time a key is held only while its job is queued or running. So the row stays, with only these two states,
-- and is checked again later. If the job's own row has the key, the row of unique_hold is removed.
create or replace function {schema}.prune_holds(p_limit integer) returns bigint
language plpgsql as $fn$
declare
    v_count bigint;
begin
    with old as materialized (
        select x.unique_key, array(select s from unnest(x.states) s where s in ('queued', 'running')) as living,
               exists (select from {schema}.job j where j.id = x.job_id and j.unique_key is null) as needed
          from {schema}.unique_hold x
         where x.until < clock_timestamp()
         order by x.until limit p_limit
           for update skip locked),
    gone as (
        delete from {schema}.unique_hold h using old
         where h.unique_key = old.unique_key and (old.living = '{}' or not old.needed)),
    kept as (
        update {schema}.unique_hold h set states = old.living, until = clock_timestamp() + interval '10 minutes' from old
         where h.unique_key = old.unique_key and old.living <> '{}' and old.needed)
    select count(*) into v_count from old;
    return v_count;
end
$fn$;

-- enqueue: add one job in the caller's transaction. Programs in every language can call it.
--
-- Params   kind; payload: a JSON object. run_at: a point in time, or delay: the time from now. Without either, or with
--          a time in the past, the job is due now. priority: -100 to 100, a lower number runs sooner.
--          queue, priority, max_attempts, max_crashes, and the keys with their options: if they are not given, the
--          values that the handler declares apply (025_kinds.sql). If it declares none, these are default, 0, 20, 3 and
--          no keys. Each key may name arguments of the job in braces (filled_key).
--          as_given: take nothing from the handler, and fill no key. For producers that have done both.
--          unique_key: at most one queued or running job has it. on_conflict: what happens if another job has it: skip
--          (keep that job), replace (a queued job gets the new kind, payload, place and limits, and forgets its steps;
--          a running or ended job is kept), raise (an error).
--          unique_states: the states in which a job holds its key, of queued, running, done, dead and cancelled. The
--          default is the first two, and with unique_for the first three. unique_for: how long after the enqueue an
--          ended job holds its key. For these states, a job that has begun its steps is running until it ends.
--          ordering_key: jobs with the same key run one at a time, in the order of their ids. on_dead: whether a dead
--          job lets the next one run, or holds it.
--          concurrency_key, concurrency_limit: at most so many jobs with the same key run at a time.
--          rate_key, rate_limit, rate_period: at most so many jobs with the same key start in any such period, evenly
--          spread. rate_cost: how much of the limit this job uses up; the default is 1.
--          fair_key: jobs of different keys take turns in their queue. fair_weight: how many turns the key gets while
--          others get one, 1 to 10.
--          after: ids of jobs that must be done first. after_failed: what happens if one of them is dead or cancelled:
--          hold (wait for its retry), cancel, run.
--          start_within: if the job has not started so long after it was due, it is cancelled as expired.
-- Returns  one row: the id of the new job or of the job that has the unique_key, and whether a job was created.
-- Locks    If another open transaction has just used the unique_key, this waits for its end, which decides whether a
--          job is created here. No other key is locked. A replacement that has parents waits for others like it.
-- Rights   It runs with the rights of its owner, in the caller's transaction. A producer needs only EXECUTE, and no
--          right to any table.
create or replace function {schema}.enqueue(
    kind              text,
    payload           jsonb       default '{}',
    queue             text        default null,
    priority          integer     default null,
    run_at            timestamptz default null,
    delay             interval    default null,
    max_attempts      integer     default null,
    max_crashes       integer     default null,
    timeout           interval    default null,
    unique_key        text        default null,
    on_conflict       text        default 'skip',
    headers           jsonb       default '{}',
    ordering_key      text        default null,
    on_dead           text        default null,
    concurrency_key   text        default null,
    concurrency_limit integer     default null,
    rate_key          text        default null,
    rate_limit        integer     default null,
    rate_period       interval    default null,
    after             bigint[]    default null,
    after_failed      text        default 'hold',
    unique_for        interval    default null,
    unique_states     text[]      default null,
    start_within      interval    default null,
    rate_cost         integer     default null,
    fair_key          text        default null,
    fair_weight       integer     default null,
    as_given          boolean     default false
) returns table (id bigint, created boolean)
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
#variable_conflict use_column
declare
    v_now      timestamptz;
    v_run_at   timestamptz;
    v_place    timestamptz;  -- the job's place in its lane, by its fair_key
    v_declared jsonb;
    v_problem  text;
    v_more     boolean;
    v_gated    boolean := false;
    v_gate     {schema}.gated;
    v_replaced boolean;
    d          record;
begin
    -- What is not given comes from the handler's declared values, and then from the defaults.
    if num_nulls(nullif(enqueue.as_given, false), enqueue.queue, enqueue.priority, enqueue.max_attempts, enqueue.max_crashes) > 0 then
        select coalesce(enqueue.queue, h.options ->> 'queue', 'default'),
               coalesce(enqueue.priority, (h.options ->> 'priority')::integer, 0),
               coalesce(enqueue.max_attempts, (h.options ->> 'max_attempts')::integer, 20),
               coalesce(enqueue.max_crashes, (h.options ->> 'max_crashes')::integer, 3),
               h.options - '{queue,priority,max_attempts,max_crashes}'::text[]
          into enqueue.queue, enqueue.priority, enqueue.max_attempts, enqueue.max_crashes, v_declared
          from (select) as one left join {schema}.handler h on h.kind = enqueue.kind and enqueue.as_given is not true;
        if v_declared <> '{}' or enqueue.as_given is not true and strpos(concat(
               enqueue.unique_key, enqueue.ordering_key, enqueue.concurrency_key, enqueue.rate_key, enqueue.fair_key), '{') > 0 then
            select x.* into d
              from jsonb_to_record({schema}.completed(
                       jsonb_strip_nulls(jsonb_build_object(
                           'unique_key', enqueue.unique_key, 'ordering_key', enqueue.ordering_key,
                           'concurrency_key', enqueue.concurrency_key, 'rate_key', enqueue.rate_key,
                           'fair_key', enqueue.fair_key)) || jsonb_build_object('payload', enqueue.payload), v_declared, '')) as x (
                   unique_key text, unique_for float8, unique_states text[], ordering_key text, on_dead text, concurrency_key text,
                   concurrency_limit integer, rate_key text, rate_limit integer, rate_period float8, rate_cost integer,
                   start_within float8, fair_key text, fair_weight integer);
            enqueue.unique_key := d.unique_key;
            enqueue.unique_for := coalesce(enqueue.unique_for, make_interval(secs => d.unique_for));
            enqueue.unique_states := coalesce(enqueue.unique_states, d.unique_states);
            enqueue.ordering_key := d.ordering_key;
            enqueue.on_dead := coalesce(enqueue.on_dead, d.on_dead);
            enqueue.concurrency_key := d.concurrency_key;
            enqueue.concurrency_limit := coalesce(enqueue.concurrency_limit, d.concurrency_limit);
            enqueue.rate_key := d.rate_key;
            enqueue.rate_limit := coalesce(enqueue.rate_limit, d.rate_limit);
            enqueue.rate_period := coalesce(enqueue.rate_period, make_interval(secs => d.rate_period));
            enqueue.fair_key := d.fair_key;
            enqueue.fair_weight := coalesce(enqueue.fair_weight, d.fair_weight);
            enqueue.rate_cost := coalesce(enqueue.rate_cost, d.rate_cost);
            enqueue.start_within := coalesce(enqueue.start_within, make_interval(secs => d.start_within));
        end if;
    end if;

    -- Most jobs set few options. PostgreSQL prepares every part of an expression again in each transaction. So this
    -- check has few parts, and covers only what a plain row needs. If it fails, or is null, the full checks follow
    -- below.
    if num_nonnulls(enqueue.run_at, enqueue.delay, enqueue.timeout, enqueue.unique_key, enqueue.ordering_key, enqueue.on_dead,
                    enqueue.concurrency_key, enqueue.concurrency_limit, enqueue.rate_key, enqueue.rate_limit, enqueue.rate_period,
                    enqueue.after, enqueue.unique_for, enqueue.unique_states, enqueue.start_within, enqueue.rate_cost,
                    enqueue.fair_key, enqueue.fair_weight) = 0
       and array[enqueue.on_conflict, enqueue.after_failed, jsonb_typeof(enqueue.payload), jsonb_typeof(enqueue.headers)]
           = '{skip,hold,object,object}'
       and 1 <= all (array[octet_length(enqueue.kind), octet_length(enqueue.queue), enqueue.max_attempts, enqueue.max_crashes])
       and 128 >= all (array[octet_length(enqueue.kind), octet_length(enqueue.queue)])
       and {small_json} > greatest(pg_column_size(enqueue.payload), pg_column_size(enqueue.headers))
       and enqueue.priority between -100 and 100 then
        insert into {schema}.job as j (kind, payload, queue, priority, max_attempts, max_crashes, headers)
        values (enqueue.kind, enqueue.payload, enqueue.queue, enqueue.priority, enqueue.max_attempts, enqueue.max_crashes, enqueue.headers)
        returning j.id into id;
        created := true;
        return next;
        return;
    end if;

    v_now := clock_timestamp();
    v_run_at := greatest(v_now, coalesce(enqueue.run_at, v_now + coalesce(enqueue.delay, '0')));
    v_problem := {schema}.problem(
        enqueue.kind, enqueue.payload, enqueue.queue, enqueue.priority, v_run_at,
        enqueue.run_at is not null and enqueue.delay is not null, enqueue.max_attempts, enqueue.max_crashes,
        extract(epoch from enqueue.timeout)::float8, enqueue.unique_key, enqueue.on_conflict, enqueue.headers);
    v_problem := coalesce(v_problem, {schema}.delay_problem(extract(epoch from enqueue.delay)::float8));
    v_more := num_nonnulls(
        enqueue.ordering_key, nullif(enqueue.on_dead, 'next'), enqueue.concurrency_key, enqueue.concurrency_limit, enqueue.rate_key,
        enqueue.rate_limit, enqueue.rate_period, enqueue.after, nullif(enqueue.after_failed, 'hold'), enqueue.unique_for,
        enqueue.unique_states, enqueue.start_within, enqueue.rate_cost, enqueue.fair_key, enqueue.fair_weight) > 0;
    if v_more and v_problem is null then
        v_problem := coalesce(
            {schema}.options_problem(
                enqueue.unique_key, enqueue.ordering_key, enqueue.on_dead, enqueue.concurrency_key, enqueue.concurrency_limit,
                enqueue.rate_key, enqueue.rate_limit, extract(epoch from enqueue.rate_period)::float8, enqueue.after,
                enqueue.after_failed, extract(epoch from enqueue.unique_for)::float8, enqueue.unique_states,
                extract(epoch from enqueue.start_within)::float8, enqueue.rate_cost, enqueue.fair_key, enqueue.fair_weight),
            case when enqueue.after is not null then {schema}.parents_problem(enqueue.after) end);
    end if;
    if v_problem is not null then
        raise exception '%', v_problem using errcode = '22023';
    end if;
    if v_more then
        v_gated := num_nonnulls(enqueue.ordering_key, enqueue.concurrency_key, enqueue.rate_key) > 0
                   or coalesce(cardinality(enqueue.after), 0) > 0;
        v_gate := row(null, null, v_run_at, enqueue.ordering_key, coalesce(enqueue.on_dead = 'hold', false), enqueue.concurrency_key,
                      enqueue.concurrency_limit, enqueue.rate_key, enqueue.rate_limit, enqueue.rate_period, enqueue.rate_cost, null, null, null);
    end if;
    if enqueue.unique_key is null then
        if enqueue.fair_key is not null and not v_gated and v_run_at <= v_now then
            v_place := ({schema}.turn_places(array[enqueue.queue], array[enqueue.priority], array[enqueue.fair_key],
                                             array[enqueue.fair_weight], '{}'))[1];
        end if;
        insert into {schema}.job as j (kind, payload, queue, priority, run_at, created_at, max_attempts, max_crashes, timeout, headers,
                                       gated, fair_key, fair_weight)
        values (enqueue.kind, enqueue.payload, enqueue.queue, enqueue.priority,
                case when v_gated then {schema}.parked_at() else coalesce(v_place, v_run_at) end, v_now, enqueue.max_attempts, enqueue.max_crashes,
                enqueue.timeout, enqueue.headers, nullif(v_gated, false), enqueue.fair_key, enqueue.fair_weight)
        returning j.id into id;
        if v_gated then
            perform {schema}.add_gated(id, v_gate, enqueue.after, enqueue.after_failed);
        end if;
        if enqueue.start_within is not null then
            perform {schema}.limit_start(array[id], array[enqueue.start_within]);
        end if;
        if enqueue.fair_key is not null and v_place is null then
            perform {schema}.take_turns(array[id]);
        end if;
        created := true;
        return next;
        return;
    end if;
    if enqueue.on_conflict = 'replace' and cardinality(enqueue.after) > 0 then
        perform {schema}.order_links();
    end if;
    select x.id, x.created, x.replaced into id, created, v_replaced
      from {schema}.add_keyed(null, enqueue.kind, enqueue.payload, enqueue.queue, enqueue.priority, v_run_at, v_now,
                              enqueue.max_attempts, enqueue.max_crashes, enqueue.timeout, enqueue.unique_key, enqueue.on_conflict, enqueue.headers,
                              enqueue.unique_for, enqueue.unique_states, v_gated, v_gate, enqueue.after, enqueue.after_failed) x;
    if (created or v_replaced) and enqueue.start_within is not null then
        perform {schema}.limit_start(array[id], array[enqueue.start_within]);
    end if;
    if (created or v_replaced) and enqueue.fair_key is not null then
        perform {schema}.give_turn(id, enqueue.fair_key, enqueue.fair_weight);
    end if;
    if v_replaced and not v_gated then
        perform {schema}.wake(enqueue.queue, array[enqueue.priority::smallint], v_run_at);
    end if;
    return next;
end
$fn$;

-- new_job: the first values of a job's columns, from an element of a bulk. Internal.
--
-- PostgreSQL inlines this function, so that each bulk is read in one pass.
create or replace function {schema}.new_job(p_job jsonb, p_now timestamptz) returns table (
    kind text, payload jsonb, queue text, priority integer, run_at timestamptz, created_at timestamptz, max_attempts integer,
    max_crashes integer, timeout interval, headers jsonb
) language sql stable as $fn$
    select x.kind, coalesce(x.payload, '{}'), coalesce(x.queue, 'default'), coalesce(x.priority, 0),
           greatest(p_now, coalesce(x.run_at, p_now + make_interval(secs => coalesce(x.delay, 0)))), p_now,
           coalesce(x.max_attempts, 20), coalesce(x.max_crashes, 3), make_interval(secs => x.timeout), coalesce(x.headers, '{}')
      from jsonb_to_record(p_job) as x (
           kind text, payload jsonb, queue text, priority integer, run_at timestamptz, delay float8, max_attempts integer,
           max_crashes integer, timeout float8, headers jsonb)
$fn$;

-- enqueue_many: add many jobs in one statement. The result is the same as if enqueue was called for each.
--
-- Params   jobs: a JSON array of objects with the names of enqueue's parameters. run_at is ISO text; delay, timeout,
--          rate_period, unique_for and start_within are seconds; after is an array of ids.
-- Returns  one row per element: ord (from 1), id, created.
-- Order    The ids rise with the position in the array. Elements with a unique_key are added after the others, one by
--          one, in the order of their keys. So two bulks with common keys cannot deadlock.
-- Sends    at most one notification per queue, and one for gates.
-- Rights   as enqueue.
create or replace function {schema}.enqueue_many(jobs jsonb) returns table (ord integer, id bigint, created boolean)
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
#variable_conflict use_column
declare
    c_plain      constant text[] := '{kind,payload,queue,priority,run_at,delay,max_attempts,max_crashes,timeout,headers,on_conflict,as_given}';
    -- Elements with one of these options need more checks. The others do not pay for them.
    c_more       constant text[] := array['ordering_key', 'on_dead', 'concurrency_key', 'concurrency_limit', 'rate_key', 'rate_limit',
                                          'rate_period', 'after', 'after_failed', 'unique_for', 'unique_states', 'start_within',
                                          'rate_cost', 'fair_key', 'fair_weight'];
    v_now        timestamptz := clock_timestamp();
    v_problem    text;
    v_plain      boolean;
    v_more       boolean := false;
    v_after      bigint[];
    v_ids        bigint[];
    v_gates      {schema}.gated[];
    v_children   bigint[];
    v_parents    bigint[];
    v_failed     text[];
    v_gated      boolean;
    v_gate       {schema}.gated;
    v_replaced   boolean;
    v_limited    bigint[];        -- jobs that must start in time
    v_within     interval[];
    v_keys       text[];          -- the fair_key of each job without a unique_key; null: no job has one
    v_weights    integer[];
    v_places     timestamptz[];   -- their places, if they are due now
    v_queues     text[] := '{}';  -- the queues to wake at the end, with their priorities and times
    v_priorities smallint[] := '{}';
    v_at         timestamptz[] := '{}';
    r            record;
begin
    if jsonb_typeof(enqueue_many.jobs) is distinct from 'array' then
        raise exception 'jobs must be a JSON array' using errcode = '22023';
    end if;
    select format('job %s must be a JSON object, not %s', e.ordinality, jsonb_typeof(e.value)) into v_problem
      from jsonb_array_elements(enqueue_many.jobs) with ordinality as e (value, ordinality)
     where jsonb_typeof(e.value) <> 'object'
     order by e.ordinality limit 1;
    if v_problem is null then
        enqueue_many.jobs := {schema}.all_declared(enqueue_many.jobs);
        v_plain := not exists (select from jsonb_array_elements(enqueue_many.jobs) as e (value) where e.value - c_plain <> '{}');
        if not v_plain then
            perform {schema}.warn_of_unknown(enqueue_many.jobs);
            v_more := exists (select from jsonb_array_elements(enqueue_many.jobs) as e (value) where e.value ?| c_more);
        end if;
    end if;
    begin
        if v_problem is null then
            select format('job %s: %s', p.ord, p.problem) into v_problem from (
                select e.ordinality as ord,
                       coalesce({schema}.problem(
                           x.kind, coalesce(e.value -> 'payload', '{}'), x.queue, x.priority,
                           coalesce(x.run_at, v_now + make_interval(secs => x.delay)), x.run_at is not null and x.delay is not null,
                           x.max_attempts, x.max_crashes, x.timeout, x.unique_key, coalesce(x.on_conflict, 'skip'),
                           coalesce(e.value -> 'headers', '{}')), {schema}.delay_problem(x.delay)) as problem
                  from jsonb_array_elements(enqueue_many.jobs) with ordinality as e (value, ordinality)
                 cross join lateral jsonb_to_record(e.value) as x (
                       kind text, queue text, priority integer, run_at timestamptz, delay float8, max_attempts integer,
                       max_crashes integer, timeout float8, unique_key text, on_conflict text)) p
             where p.problem is not null
             order by p.ord limit 1;
        end if;
        if v_problem is null and v_more then
            select format('job %s: %s', p.ord, p.problem) into v_problem from (
                select e.ordinality as ord,
                       {schema}.options_problem(
                           x.unique_key, x.ordering_key, x.on_dead, x.concurrency_key, x.concurrency_limit, x.rate_key, x.rate_limit,
                           x.rate_period, x.after, x.after_failed, x.unique_for, x.unique_states, x.start_within, x.rate_cost,
                           x.fair_key, x.fair_weight) as problem
                  from jsonb_array_elements(enqueue_many.jobs) with ordinality as e (value, ordinality)
                 cross join lateral jsonb_to_record(e.value) as x (
                       unique_key text, ordering_key text, on_dead text, concurrency_key text, concurrency_limit integer, rate_key text,
                       rate_limit integer, rate_period float8, after bigint[], after_failed text, unique_for float8, unique_states text[],
                       start_within float8, rate_cost integer, fair_key text, fair_weight integer)
                 where e.value ?| c_more) p
             where p.problem is not null
             order by p.ord limit 1;
        end if;
    exception when data_exception then  -- the block writes nothing, so it takes no transaction id
        select 'job ' || e.ord || ': ' || t.problem into v_problem
          from jsonb_array_elements(enqueue_many.jobs) with ordinality as e (job, ord)
         cross join lateral {schema}.type_problem(e.job) as t (problem)
         where t.problem is not null
         order by e.ord limit 1;
        if v_problem is null then
            raise;
        end if;
    end;
    if v_problem is null and v_plain then
        -- All jobs are plain rows. So one statement adds them, and its trigger sends the wake-ups.
        return query
        with added as (
            insert into {schema}.job as j (run_at, {new_columns})
            select n.run_at, {n.new_columns}
              from jsonb_array_elements(enqueue_many.jobs) with ordinality as e (value, ordinality)
             cross join lateral {schema}.new_job(e.value, v_now) n
             order by e.ordinality
            returning j.id)
        select (row_number() over (order by a.id))::integer, a.id, true from added a;
        return;
    end if;
    if v_problem is null and v_more then
        select array_agg(distinct a.id) into v_after
          from jsonb_array_elements(enqueue_many.jobs) as e (value)
         cross join lateral jsonb_to_record(e.value) as x (after bigint[])
         cross join lateral unnest(x.after) as a (id);
        v_problem := case when v_after is not null then {schema}.parents_problem(v_after) end;
    end if;
    if v_problem is not null then
        raise exception '%', v_problem using errcode = '22023';
    end if;
    if v_after is not null and exists (
        select from jsonb_array_elements(enqueue_many.jobs) as e (value)
         where e.value ->> 'unique_key' is not null and e.value ->> 'on_conflict' = 'replace' and e.value ->> 'after' <> '[]') then
        perform {schema}.order_links();
    end if;

    -- The trigger stays silent until the end, when one wake-up is sent per queue. A failure undoes this setting too.
    perform set_config('pg_supervisor.quiet', 'on', true);
    v_ids := array(select nextval('{schema}.job_id_seq') from generate_series(1, jsonb_array_length(enqueue_many.jobs)));
    if v_more and exists (select from jsonb_array_elements(enqueue_many.jobs) as e (value) where e.value ->> 'fair_key' is not null) then
        select array_agg(x.key order by x.ord), array_agg(x.weight order by x.ord),
               {schema}.turn_places(array_agg(x.queue order by x.ord), array_agg(x.priority order by x.ord),
                                    array_agg(case when x.due then x.key end order by x.ord), array_agg(x.weight order by x.ord), '{}')
          into v_keys, v_weights, v_places
          from (select e.ordinality as ord, n.queue, n.priority, (e.value ->> 'fair_weight')::integer as weight,
                       n.run_at <= v_now and not {schema}.names_gate(e.value) as due,
                       case when e.value ->> 'unique_key' is null then e.value ->> 'fair_key' end as key
                  from jsonb_array_elements(enqueue_many.jobs) with ordinality as e (value, ordinality)
                 cross join lateral {schema}.new_job(e.value, v_now) n) x;
    end if;
    return query
    with plain as materialized (
        select e.ordinality::integer as ord, v_ids[e.ordinality] as id,
               v_more and {schema}.names_gate(e.value) as gated, n.*
          from jsonb_array_elements(enqueue_many.jobs) with ordinality as e (value, ordinality)
         cross join lateral {schema}.new_job(e.value, v_now) n
         where e.value ->> 'unique_key' is null
         order by e.ordinality),
    inserted as (
        insert into {schema}.job (id, run_at, gated, fair_key, fair_weight, {new_columns})
        select p.id, case when p.gated then {schema}.parked_at() else coalesce(v_places[p.ord], p.run_at) end, nullif(p.gated, false),
               v_keys[p.ord], v_weights[p.ord], {p.new_columns}
          from plain p)
    select p.ord, p.id, true from plain p;
    select coalesce(array_agg(w.queue), '{}'), coalesce(array_agg(w.priority), '{}'), coalesce(array_agg(w.at), '{}')
      into v_queues, v_priorities, v_at
      from (select n.queue, n.priority::smallint as priority, min(n.run_at) as at
              from jsonb_array_elements(enqueue_many.jobs) as e (value)
             cross join lateral {schema}.new_job(e.value, v_now) n
             where e.value ->> 'unique_key' is null and not (v_more and {schema}.names_gate(e.value))
             group by 1, 2) w;
    if v_more then
        select array_agg(row(v_ids[e.ordinality], null, n.run_at,
                             x.ordering_key, coalesce(x.on_dead = 'hold', false), x.concurrency_key, x.concurrency_limit,
                             x.rate_key, x.rate_limit, make_interval(secs => x.rate_period), x.rate_cost, null, null, null)::{schema}.gated
                         order by e.ordinality)
          into v_gates
          from jsonb_array_elements(enqueue_many.jobs) with ordinality as e (value, ordinality)
         cross join lateral {schema}.new_job(e.value, v_now) n
         cross join lateral jsonb_to_record(e.value) as x (
               ordering_key text, on_dead text, concurrency_key text, concurrency_limit integer, rate_key text, rate_limit integer,
               rate_period float8, rate_cost integer)
         where e.value ->> 'unique_key' is null and {schema}.names_gate(e.value);
        if v_gates is not null then
            select coalesce(array_agg(l.child), '{}'), coalesce(array_agg(l.parent), '{}'), coalesce(array_agg(l.failed), '{}')
              into v_children, v_parents, v_failed
              from (select distinct v_ids[e.ordinality] as child, a.id as parent, coalesce(x.after_failed, 'hold') as failed
                      from jsonb_array_elements(enqueue_many.jobs) with ordinality as e (value, ordinality)
                     cross join lateral jsonb_to_record(e.value) as x (after bigint[], after_failed text)
                     cross join lateral unnest(x.after) as a (id)
                     where e.value ->> 'unique_key' is null) l;
            perform {schema}.add_gated_many(v_gates, v_children, v_parents, v_failed);
        end if;
        select array_agg(v_ids[e.ordinality]), array_agg(make_interval(secs => x.start_within)) into v_limited, v_within
          from jsonb_array_elements(enqueue_many.jobs) with ordinality as e (value, ordinality)
         cross join lateral jsonb_to_record(e.value) as x (start_within float8)
         where e.value ->> 'unique_key' is null and x.start_within is not null;
        if v_limited is not null then
            perform {schema}.limit_start(v_limited, v_within);
        end if;
        if v_keys is not null then
            perform {schema}.take_turns(array(select v_ids[n] from generate_subscripts(v_keys, 1) n
                                               where v_keys[n] is not null and v_places[n] is null));
        end if;
    end if;

    for r in
        select e.ordinality::integer as ord, v_more and {schema}.names_gate(e.value) as gated, n.*, x.*
          from jsonb_array_elements(enqueue_many.jobs) with ordinality as e (value, ordinality)
         cross join lateral {schema}.new_job(e.value, v_now) n
         cross join lateral jsonb_to_record(e.value) as x (
               unique_key text, on_conflict text, ordering_key text, on_dead text, concurrency_key text, concurrency_limit integer,
               rate_key text, rate_limit integer, rate_period float8, after bigint[], after_failed text, unique_for float8,
               unique_states text[], start_within float8, rate_cost integer, fair_key text, fair_weight integer)
         where x.unique_key is not null
         order by x.unique_key collate "C", e.ordinality
    loop
        ord := r.ord;
        if r.gated then
            v_gate := row(null, null, r.run_at, r.ordering_key, coalesce(r.on_dead = 'hold', false), r.concurrency_key,
                          r.concurrency_limit, r.rate_key, r.rate_limit, make_interval(secs => r.rate_period), r.rate_cost, null, null, null);
        end if;
        select x.id, x.created, x.replaced into id, created, v_replaced
          from {schema}.add_keyed(v_ids[r.ord], r.kind, r.payload, r.queue, r.priority, r.run_at, v_now, r.max_attempts, r.max_crashes,
                                  r.timeout, r.unique_key, coalesce(r.on_conflict, 'skip'), r.headers,
                                  make_interval(secs => r.unique_for), r.unique_states, r.gated, v_gate, r.after, r.after_failed) x;
        if (created or v_replaced) and r.start_within is not null then
            perform {schema}.limit_start(array[id], array[make_interval(secs => r.start_within)]);
        end if;
        if (created or v_replaced) and r.fair_key is not null then
            perform {schema}.give_turn(id, r.fair_key, r.fair_weight);
        end if;
        if (created or v_replaced) and not r.gated then
            v_queues := v_queues || r.queue;
            v_priorities := v_priorities || r.priority::smallint;
            v_at := v_at || r.run_at;
        end if;
        return next;
    end loop;
    perform set_config('pg_supervisor.quiet', 'off', true);
    perform {schema}.wake(b.queue, array_agg(distinct b.priority), min(b.at))
       from unnest(v_queues, v_priorities, v_at) as b (queue, priority, at)
      group by b.queue;
end
$fn$;

-- names_gate: whether the job of an element must wait at a gate. Internal.
create or replace function {schema}.names_gate(p_job jsonb) returns boolean
language sql immutable as $fn$
    select p_job ->> 'ordering_key' is not null or p_job ->> 'concurrency_key' is not null or p_job ->> 'rate_key' is not null
        or coalesce(p_job ->> 'after', '[]') <> '[]'
$fn$;

-- enqueue_batch: add jobs, and one more job that runs when all of them have ended.
--
-- Params   jobs: as for enqueue_many; may be empty. callback: the job that runs last, in the same form. Its
--          after_failed is `run` unless it is set. It also waits for the jobs in its own after. parents: ids of jobs of
--          the batch that were added earlier, any number.
-- Returns  one row per element of jobs, as enqueue_many, and one row with ord 0 for the callback.
-- Rights   as enqueue.
create or replace function {schema}.enqueue_batch(jobs jsonb, callback jsonb, parents bigint[] default '{}')
returns table (ord integer, id bigint, created boolean)
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
#variable_conflict use_column
declare
    v_now      timestamptz := clock_timestamp();
    v_problem  text;
    v_after    bigint[] := coalesce(enqueue_batch.parents, '{}');
    v_run_at   timestamptz;
    v_gated    boolean;
    v_gate     {schema}.gated;
    v_replaced boolean;
    c          record;
begin
    if jsonb_typeof(enqueue_batch.callback) is distinct from 'object' then
        raise exception 'callback must be a JSON object, not %', coalesce(jsonb_typeof(enqueue_batch.callback), 'null') using errcode = '22023';
    end if;
    enqueue_batch.callback := {schema}.completed_one(enqueue_batch.callback, 'callback: ');
    perform {schema}.warn_of_unknown(jsonb_build_array(enqueue_batch.callback));
    v_problem := {schema}.type_problem(enqueue_batch.callback);
    if v_problem is not null then
        raise exception 'callback: %', v_problem using errcode = '22023';
    end if;
    select x.* into c
      from jsonb_to_record(enqueue_batch.callback) as x (
           kind text, queue text, priority integer, run_at timestamptz, delay float8,
           max_attempts integer, max_crashes integer, timeout float8, unique_key text, on_conflict text,
           ordering_key text, on_dead text, concurrency_key text, concurrency_limit integer, rate_key text, rate_limit integer,
           rate_period float8, after bigint[], after_failed text, unique_for float8, unique_states text[], start_within float8,
           rate_cost integer, fair_key text, fair_weight integer);
    v_run_at := greatest(v_now, coalesce(c.run_at, v_now + make_interval(secs => coalesce(c.delay, 0))));
    v_problem := coalesce(
        {schema}.problem(c.kind, coalesce(enqueue_batch.callback -> 'payload', '{}'), c.queue, c.priority, v_run_at,
                         c.run_at is not null and c.delay is not null, c.max_attempts, c.max_crashes, c.timeout, c.unique_key,
                         coalesce(c.on_conflict, 'skip'), coalesce(enqueue_batch.callback -> 'headers', '{}')),
        {schema}.delay_problem(c.delay),
        {schema}.options_problem(c.unique_key, c.ordering_key, c.on_dead, c.concurrency_key, c.concurrency_limit, c.rate_key,
                                 c.rate_limit, c.rate_period, c.after, c.after_failed, c.unique_for, c.unique_states, c.start_within,
                                 c.rate_cost, c.fair_key, c.fair_weight),
        {schema}.parents_problem(c.after));
    if v_problem is not null then
        raise exception 'callback: %', v_problem using errcode = '22023';
    end if;
    v_problem := case when array_position(v_after, null) is not null then 'parents must not hold null'
                      else replace({schema}.parents_problem(v_after), 'after:', 'parents:') end;
    if v_problem is not null then
        raise exception '%', v_problem using errcode = '22023';
    end if;
    if c.unique_key is not null and c.on_conflict = 'replace' then
        perform {schema}.order_links();
    end if;

    v_after := v_after || coalesce(c.after, '{}');
    for ord, id, created in select m.ord, m.id, m.created from {schema}.enqueue_many(enqueue_batch.jobs) m loop
        v_after := v_after || id;
        return next;
    end loop;
    v_gated := num_nonnulls(c.ordering_key, c.concurrency_key, c.rate_key) > 0 or v_after <> '{}';
    v_gate := row(null, null, v_run_at, c.ordering_key, coalesce(c.on_dead = 'hold', false), c.concurrency_key, c.concurrency_limit,
                  c.rate_key, c.rate_limit, make_interval(secs => c.rate_period), c.rate_cost, null, null, null);
    c.after_failed := coalesce(c.after_failed, 'run');
    ord := 0;
    if c.unique_key is null then
        insert into {schema}.job as j (run_at, gated, {new_columns})
        select case when v_gated then {schema}.parked_at() else v_run_at end, nullif(v_gated, false), {n.new_columns}
          from {schema}.new_job(enqueue_batch.callback, v_now) n
        returning j.id into id;
        created := true;
        if v_gated then
            perform {schema}.add_gated(id, v_gate, v_after, c.after_failed);
        end if;
    else
        select x.id, x.created, x.replaced into id, created, v_replaced
          from {schema}.new_job(enqueue_batch.callback, v_now) n
         cross join lateral {schema}.add_keyed(
               null, n.kind, n.payload, n.queue, n.priority, v_run_at, v_now, n.max_attempts, n.max_crashes, n.timeout, c.unique_key,
               coalesce(c.on_conflict, 'skip'), n.headers, make_interval(secs => c.unique_for), c.unique_states, v_gated, v_gate,
               v_after, c.after_failed) x;
        if v_replaced and not v_gated then
            perform {schema}.wake(coalesce(c.queue, 'default'), array[coalesce(c.priority, 0)::smallint], v_run_at);
        end if;
    end if;
    if (created or v_replaced) and c.start_within is not null then
        perform {schema}.limit_start(array[id], array[make_interval(secs => c.start_within)]);
    end if;
    if (created or v_replaced) and c.fair_key is not null then
        perform {schema}.give_turn(id, c.fair_key, c.fair_weight);
    end if;
    return next;
end
$fn$;
