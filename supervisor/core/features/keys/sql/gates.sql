-- Gates: the conditions that can block a queued job. A job passes up to four gates, in this order: prerequisite jobs
-- (after), ordering_key, concurrency_key and rate_key. Its row in `gated` has its keys and its current gate.
--
--   parked   a blocked job has run_at = parked_at(), which claims never reach. gated.due_at is its real due time
--   admit    let a job through its last gate (gated.gate becomes null). To unpark it is to give it a real run_at
--   timer    a row in gate_note that makes a supervisor check a gate (046_timers.sql)
--
--   enqueue --parked, with a timer--> first gate --pass_*--> next gate, or admitted (run_at is due_at or now)
--   a run finishes --work()--> the next job of its keys is admitted in the same transaction
--                  --else----> a timer
--
-- This file moves jobs between gates. The rules of each gate are in ordering_and_concurrency.sql, rate_limit.sql and
-- core/features/after/sql/prerequisites.sql. bounds.sql says where the scans of a key begin.
--
-- What must hold   An enqueue locks no key and reads no other blocked job, because a producer's transaction may be
--                  long.
--                  Admitting a job requires the advisory lock on its key (lock_keys), taken in an earlier statement
--                  than the gate check and held until commit. The lock is tried, never waited for. A transaction that
--                  fails to get it adds a timer, so a check that missed a finished or new job is always followed by
--                  another. Only the holder of an ordering_key may hand it on without the lock, because everyone else
--                  sees the key as held both before and after that commit.
--                  A transaction must lock a job's row before it changes the job's row in gated or removes one of its
--                  links in job_after. A transaction that admits jobs skips locked rows and adds a timer.
--                  A job that may be deleted is locked `for update` (core/db/README.md explains why).
-- Timers           Whenever a blocked job could proceed, there is a timer for it, or an uncommitted end of a run.
-- Rights           those of the caller, unless a function says otherwise.

-- next_gate: the first gate after p_after at which a job with these keys must wait; null if there is none. Internal.
create or replace function {schema}.next_gate(p_after integer, p_ordering_key text, p_concurrency_key text, p_rate_key text)
returns smallint
language sql immutable as $fn$
    select (case when p_after in ({before_order_gate}) and p_ordering_key is not null then {order_gate}
                 when p_after in ({before_concurrency_gate}) and p_concurrency_key is not null then {concurrency_gate}
                 when p_after in ({before_rate_gate}) and p_rate_key is not null then {rate_gate} end)::smallint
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

-- try_lock_job: try to lock the row of a job that may pass a gate. Internal.
--
-- Returns  whether it got the lock. If not, it adds a timer, because the lock holder may roll back.
create or replace function {schema}.try_lock_job(p_id bigint, p_gate integer, p_key text) returns boolean
language plpgsql as $fn$
begin
    perform from {schema}.job j where j.id = p_id for no key update skip locked;
    if found then
        return true;
    end if;
    {core.add_retry_timer(p_gate, p_key)}
     where exists (select from {schema}.job j where j.id = p_id);
    return false;
end
$fn$;

-- advance: move jobs that have passed a gate to their next gate, with a timer, or admit them. Internal.
--
-- Params   p_ids: the caller has locked these jobs, and their keys at the gate p_from. p_rows: the ctids of their rows
--          in gated. A row that changed before its job was locked is skipped. p_at: each job's earliest start; null:
--          now.
-- Returns  moved: the jobs that left the gate. let_in: the admitted ones. Admitted jobs that are already due stay
--          parked, so before it commits the caller must claim or unpark them, and send wake-ups (announce_admitted).
create or replace function {schema}.advance(p_from integer, p_ids bigint[], p_rows tid[], p_at timestamptz[],
                                            out moved bigint[], out let_in bigint[])
language plpgsql {pinned_joins} as $fn$
declare
    v_now       timestamptz := clock_timestamp();
    v_later_ids bigint[];
    v_due_times timestamptz[];
begin
    with passed as (
        update {schema}.gated g set gate = {schema}.next_gate(p_from, g.ordering_key, g.concurrency_key, g.rate_key), turn = null
          from (select unnest(p_ids), unnest(p_rows), unnest(p_at)) as a (id, tid, at)
         where g.ctid = a.tid and g.job_id - a.id = 0
        returning g.job_id, g.gate, case when g.gate is null then greatest(g.due_at, a.at) end as due_at)
    select coalesce(array_agg(p.job_id), '{}'), coalesce(array_agg(p.job_id) filter (where p.gate is null), '{}'),
           array_agg(p.job_id) filter (where p.due_at > v_now), array_agg(p.due_at) filter (where p.due_at > v_now)
      into moved, let_in, v_later_ids, v_due_times from passed p;
    if v_later_ids is not null then
        -- A job that is due at the latest possible time must not look parked.
        perform {schema}.unpark(v_later_ids, array(select least(unnest, {schema}.parked_at() - interval '1 microsecond') from unnest(v_due_times)));
    end if;
    if cardinality(let_in) < cardinality(moved) then
        perform {schema}.add_gate_timers(moved);
    end if;
end
$fn$;

-- unpark: give admitted jobs that are still parked a real run_at. Internal; the caller has locked them.
--
-- Params   p_at: when each job is due; null: now.
create or replace function {schema}.unpark(p_ids bigint[], p_at timestamptz[]) returns void
language plpgsql {pinned_joins} as $fn$
declare
    v_now      timestamptz := clock_timestamp();
    v_fair_ids bigint[];
begin
    with placed as (
        update {schema}.job j set run_at = case when p_at is null then v_now else coalesce(p_at[array_position(p_ids, j.id)], v_now) end
         where j.id = any (p_ids) and j.lease is null and (j.run_at = {schema}.parked_at()) is true  -- so that no index fits
        returning j.id, j.fair_key)
    select array_agg(p.id) into v_fair_ids from placed p where p.fair_key is not null;
    if v_fair_ids is not null then
        perform {schema}.take_turns(v_fair_ids);
    end if;
end
$fn$;

-- claimable_parked: the admitted jobs that a claim can take directly, without unparking them first. Internal.
--
-- Unparking and then claiming would write each row twice. The claim takes parked jobs after the due rows of its lanes,
-- and that must not change which jobs it gets. This holds if no lane after the best lane of these jobs has a due job,
-- and if none of these jobs has a fair_key.
-- Params   p_ids: as returned by advance. The others: the lanes and times of the claim, as in work.
-- Returns  the lane and ctid of each job, in claim order; null: unpark the jobs first.
-- Index    job_pkey and job_lane, by the planner settings of the caller.
create or replace function {schema}.claimable_parked(
    p_ids bigint[], p_queues text[], p_priorities smallint[], p_mark_at timestamptz[], p_mark_id bigint[], p_foreign text[],
    p_floor timestamptz, p_now timestamptz, out lanes integer[], out tids tid[]
) language plpgsql as $fn$
declare
    v_has_fair_key boolean;
begin
    select array_agg(a.lane), array_agg(a.ctid), bool_or(a.fair) into lanes, tids, v_has_fair_key
      from (select j.ctid, j.fair_key is not null as fair, j.lane
              from (select j.id, j.ctid, j.kind, j.lease, j.run_at, j.fair_key,
                           array_position(array(select unnest(p_priorities)::text || ' ' || unnest(p_queues)),
                                          j.priority::text || ' ' || j.queue) as lane
                      from {schema}.job j where j.id = any (p_ids) offset 0) j
             where j.lane is not null and j.lease is null and j.run_at = {schema}.parked_at() and j.kind <> all (p_foreign)
             order by j.lane, j.id) a;
    if lanes[1] < cardinality(p_queues) and not v_has_fair_key then
        perform from unnest(p_queues[lanes[1] + 1:], p_priorities[lanes[1] + 1:], p_mark_at[lanes[1] + 1:], p_mark_id[lanes[1] + 1:])
                     as l (queue, priority, at, id)
          cross join lateral (
                select from {schema}.job j
                 where j.queue = l.queue and j.priority = l.priority and j.lease is null and j.run_at <= p_now
                   and (j.run_at, j.id + 0) >= (least(l.at, p_floor), case when l.at < p_floor then l.id else 0 end)
                   and j.kind <> all (p_foreign)
                 order by j.run_at, j.id + 0 limit 1) first_due
          limit 1;
    end if;
    if v_has_fair_key or lanes[1] < cardinality(p_queues) and found then
        lanes := null;
        tids := null;
    end if;
end
$fn$;

-- add_gate_timers: add timers for jobs that have reached a gate: one per key and future due time. Internal.
--
-- Returns  the time of the first timer; null: none of the jobs is at a gate.
create or replace function {schema}.add_gate_timers(p_ids bigint[]) returns timestamptz
language plpgsql {pinned_joins} as $fn$
declare
    v_now         timestamptz := clock_timestamp();
    v_first_timer timestamptz;
begin
    with timers as (
        {core.add_timer_at(x.at, x.gate, x.key)}
          from (select case when g.gate in ({before_concurrency_gate}) then v_now else greatest(v_now, g.due_at) end as at, g.gate,
                       {schema}.gate_key(g.gate, g.job_id, g.ordering_key, g.concurrency_key, g.rate_key) as key, g.job_id
                  from {schema}.gated g where g.job_id = any (p_ids) and g.gate is not null) x
         group by x.at, x.gate, x.key
         order by min(x.job_id)
        returning at)
    select min(n.at) into v_first_timer from timers n;
    return v_first_timer;
end
$fn$;

-- in_line: the due jobs that are next for each concurrency_key or rate_key. Internal; the caller has locked the keys.
--
-- Order    oldest due time first. A position that belongs to a job with a fair_key goes to the job whose fair turn is
--          next (fair_scheduling.sql). Such jobs only swap with each other, so a job without a fair_key is never
--          delayed. Priorities come first (priority.sql).
-- Params   p_most: how many jobs of each key.
-- Returns  the jobs, in order within each key. n: the key's position in p_keys. tid: the ctid in gated. most, period:
--          the job's limit at this gate.
-- Locks    the jobs, with SKIP LOCKED. The caller adds a timer for skipped ones.
-- Index    gated_concurrency_waiting or gated_rate_waiting; gated_turn_next.
create or replace function {schema}.in_line(p_gate integer, p_keys text[], p_most integer[], p_now timestamptz)
returns table (n integer, job_id bigint, tid tid, most integer, period interval, cost integer)
language plpgsql {pinned_joins} set enable_sort = off as $fn$
#variable_conflict use_column
declare
    v_has_fair_key boolean;
    v_cursor_key   integer;  -- the key for which c_turns is open
    c_turns        no scroll cursor (c_key text) for
        select g.job_id, g.tid, g.most, g.period, g.cost from {schema}.turns_at(p_gate, c_key) g
         where g.turn >= (select b.turn from {schema}.key_bounds(p_gate, c_key, null) b)
           and exists (select from {schema}.job j where j.id = g.job_id for no key update skip locked)
         order by g.turn, g.job_id;
begin
    for n in
        select k.n from unnest(p_keys, p_most) with ordinality as k (key, most, n)
         where k.most > 0
           and coalesce((select cardinality(b.levels) > 1 from {schema}.key_bounds(p_gate, k.key, null) b),
                        (select g.priority from {schema}.waiting_at(p_gate, k.key) g order by g.priority limit 1)
                        < (select g.priority from {schema}.waiting_at(p_gate, k.key) g order by g.priority desc limit 1))
    loop
        return query select n, l.* from {schema}.in_line_by_priority(p_gate, p_keys[n], p_most[n], p_now) l;
        p_most[n] := 0;
    end loop;
    for n, job_id, tid, most, period, cost, v_has_fair_key in
        select k.n, w.job_id, w.ctid, w.most, w.rate_period, coalesce(w.rate_cost, 1), w.fair_key is not null
          from unnest(p_keys, p_most) with ordinality as k (key, most, n)
         cross join lateral {schema}.key_bounds(p_gate, k.key, null) b
         cross join lateral (
               select g.* from (
                      (select g.job_id, g.ctid, g.concurrency_limit as most, g.rate_period, g.rate_cost, g.fair_key from {schema}.gated g
                        where p_gate = {concurrency_gate} and g.gate = {concurrency_gate} and g.concurrency_key = k.key and g.due_at <= p_now
                          and (g.due_at, g.job_id) >= (b.due_at, b.job_id)
                        order by g.due_at, g.job_id)
                       union all
                      (select g.job_id, g.ctid, g.rate_limit, g.rate_period, g.rate_cost, g.fair_key from {schema}.gated g
                        where p_gate = {rate_gate} and g.gate = {rate_gate} and g.rate_key = k.key and g.due_at <= p_now
                          and (g.due_at, g.job_id) >= (b.due_at, b.job_id)
                        order by g.due_at, g.job_id)
                      offset 0) g
                where exists (select from {schema}.job j where j.id = g.job_id for no key update skip locked)
                limit k.most) w
         where k.most > 0
    loop
        if v_has_fair_key then
            if n is distinct from v_cursor_key then
                if v_cursor_key is not null then
                    close c_turns;
                end if;
                perform {schema}.deal_turns(p_gate, p_keys[n], p_now);
                open c_turns (p_keys[n]);
                v_cursor_key := n;
            end if;
            fetch c_turns into job_id, tid, most, period, cost;
            continue when not found;
        end if;
        return next;
    end loop;
    if v_cursor_key is not null then
        close c_turns;
    end if;
end
$fn$;

-- announce_admitted: send wake-ups for admitted jobs, unless they have been claimed meanwhile.
create or replace function {schema}.announce_admitted(p_ids bigint[]) returns void
language plpgsql {pinned_scans} as $fn$
begin
    -- The table waiting lists the supervisors that want notifications.
    if p_ids <> '{}' and exists (select from {schema}.waiting) then
        perform {schema}.wake(j.queue, array_agg(distinct j.priority), min(j.run_at),
                              case when min(j.kind) = max(j.kind) then min(j.kind) end)
           -- Without the offset, the planner may read all of job_lane to have the rows sorted by queue.
           from (select x.queue, x.priority, x.run_at, x.kind from {schema}.job x where x.id = any (p_ids) and x.lease is null offset 0) j
          group by j.queue;
    end if;
end
$fn$;

-- add_gated_many: put newly inserted, parked jobs at their first gates. Internal.
--
-- Params   p_jobs: their rows for `gated`, without the gate. p_children, p_parents, p_failed: one link each, with the
--          waiting job, its prerequisite and its after_failed. Duplicate links are ignored.
create or replace function {schema}.add_gated_many(
    p_jobs {schema}.gated[], p_children bigint[], p_parents bigint[], p_failed text[]
) returns void
language plpgsql {pinned_scans} as $fn$
declare
    v_ids         bigint[];
    v_first_timer timestamptz;
begin
    if cardinality(p_children) > 0 then
        insert into {schema}.job_after (parent, child, failed)
        select distinct on (l.parent, l.child) l.parent, l.child, coalesce(l.failed, 'hold')
          from unnest(p_children, p_parents, p_failed) as l (child, parent, failed);
    end if;
    with added as (
        insert into {schema}.gated (job_id, gate, due_at, ordering_key, ordering_hold, concurrency_key, concurrency_limit,
                                    rate_key, rate_limit, rate_period, rate_cost, fair_key, priority)
        select g.job_id, case when g.job_id = any (p_children) then {parents_gate}
                              else {schema}.next_gate({parents_gate}, g.ordering_key, g.concurrency_key, g.rate_key) end,
               g.due_at, g.ordering_key, coalesce(g.ordering_hold, false), g.concurrency_key, g.concurrency_limit,
               g.rate_key, g.rate_limit, g.rate_period, g.rate_cost,
               -- Tasks under a Celery rate_limit are scheduled round-robin by queue (deal_turns).
               coalesce(j.fair_key, case when starts_with(g.rate_key, 'celery:') then j.queue end),
               coalesce({schema}.own_priority(j.priority), 0)
          from unnest(p_jobs) as g
          left join lateral (select x.fair_key, x.queue, x.priority from {schema}.job x where x.id = g.job_id offset 0) j on true
        returning job_id)
    select array_agg(a.job_id) into v_ids from added a;
    v_first_timer := {schema}.add_gate_timers(v_ids);
    if v_first_timer is not null then
        perform {schema}.announce_timer(v_first_timer);
    end if;
end
$fn$;

-- add_gated: do what add_gated_many does, for one job. Internal.
--
-- Params   p_gate: its row for the table gated, without the id.
create or replace function {schema}.add_gated(p_id bigint, p_gate {schema}.gated, p_after bigint[], p_failed text) returns void
language plpgsql as $fn$
declare
    v_size constant integer[] := array[coalesce(cardinality(p_after), 0)];
begin
    p_gate.job_id := p_id;
    perform {schema}.add_gated_many(array[p_gate], array_fill(p_id, v_size), coalesce(p_after, '{}'), array_fill(p_failed, v_size));
end
$fn$;

-- freed: add timers for keys that were just released, so that blocked jobs are checked. Internal.
create or replace function {schema}.freed(p_orders text[], p_concurrencies text[]) returns void
language plpgsql as $fn$
begin
    {core.add_timer(t.gate, t.key)}
      from (select distinct {order_gate}, k.key from unnest(p_orders) as k (key) where k.key is not null
             union all
            select distinct {concurrency_gate}, k.key from unnest(p_concurrencies) as k (key) where k.key is not null) as t (gate, key);
    if found then
        perform {schema}.announce_timer(clock_timestamp());
    end if;
end
$fn$;

-- ungate: remove a job that is being replaced from its gates, and release its keys. Internal; the caller has locked it.
create or replace function {schema}.ungate(p_id bigint) returns void
language plpgsql as $fn$
declare
    v_ordering_keys    text[];
    v_concurrency_keys text[];
begin
    delete from {schema}.job_after l where l.child = p_id;
    with deleted as (delete from {schema}.gated g where g.job_id = p_id returning g.ordering_key, g.concurrency_key)
    select array_agg(deleted.ordering_key), array_agg(deleted.concurrency_key) into v_ordering_keys, v_concurrency_keys from deleted;
    perform {schema}.freed(v_ordering_keys, v_concurrency_keys);
end
$fn$;

-- enter_gates: put jobs that have a row in gated at their first gates again, or admit them if they have none left.
-- Internal. The caller has inserted or locked the jobs, and they are parked.
create or replace function {schema}.enter_gates(p_ids bigint[]) returns void
language plpgsql as $fn$
declare
    v_now      timestamptz := clock_timestamp();
    v_admitted bigint[];
begin
    with entered as (
        update {schema}.gated g
           set due_at = v_now,
               gate = case when exists (select from {schema}.job_after l where l.child = g.job_id and l.failed <> 'gather' offset 0)
                           then {parents_gate}
                           else {schema}.next_gate({parents_gate}, g.ordering_key, g.concurrency_key, g.rate_key) end
         where g.job_id = any (p_ids)
        returning g.job_id, g.gate)
    select array_agg(e.job_id) filter (where e.gate is null) into v_admitted from entered e;
    perform {schema}.add_gate_timers(p_ids);
    if v_admitted is not null then
        update {schema}.job j set run_at = v_now where j.id = any (v_admitted);
        perform {schema}.take_turns(array_agg(j.id)) from {schema}.job j
         where j.id = any (v_admitted) and num_nonnulls(j.fair_key) = 1 having count(*) > 0;
        perform {schema}.announce_admitted(v_admitted);
    end if;
    perform {schema}.announce_timer(v_now);
end
$fn$;

-- go_back: return a requeued job to its gates. If it is due later, it gives up its concurrency permit and must wait for
-- a new one. A rate_key applies to every start. Internal; the caller has locked the job and set its run_at.
--
-- Params   p_at: the new due time, used only if p_later is true. Otherwise the job keeps its position.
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
    if v_due < {schema}.parked_at() then  -- else it waits for a signal or child jobs, with no timeout
        {core.add_timer_at(greatest(clock_timestamp(), v_due),
                           v_gate, {schema}.gate_key(v_gate, p_id, null, v_gated.concurrency_key, v_gated.rate_key))};
        perform {schema}.announce_timer(greatest(clock_timestamp(), v_due));
    end if;
    if v_gate = {concurrency_gate} then
        perform {schema}.freed(null, array[v_gated.concurrency_key]);
    end if;
end
$fn$;

-- set_due: change the due time of a gated job that is not running. Internal; the caller has locked the row.
--
-- Returns  the previous due time. null: the job is admitted and needs no gate, so the caller must update its run_at.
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
    if v_gated.gate in ({concurrency_gate}, {rate_gate})
       or v_gated.gate = {parents_gate} and exists (  -- it may get a lent key when it is due (take_lent_key)
          select from {schema}.job_after l where l.child = p_id and l.failed = 'run' and l.joined) then
        {core.add_timer_at(greatest(clock_timestamp(), p_at),
                           v_gated.gate, {schema}.gate_key(v_gated.gate, p_id, null, v_gated.concurrency_key, v_gated.rate_key))};
        perform {schema}.announce_timer(greatest(clock_timestamp(), p_at));
    end if;
    return v_gated.due_at;
end
$fn$;

-- due_at_gate: the real due time of a job that is parked at a gate. Internal; called by bury_jobs.
--
-- Locks    Planning a statement locks all indexes of its tables. A separate function spares ordinary jobs those locks.
create or replace function {schema}.due_at_gate(p_id bigint) returns timestamptz
language plpgsql stable as $fn$
begin
    return (select g.due_at from {schema}.gated g where g.job_id = p_id and g.gate is not null);
end
$fn$;
