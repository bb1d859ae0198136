-- Fair scheduling: jobs with different fair_keys are interleaved in their lane (the jobs of one queue and priority).
--
--   enqueue --turn_places-->                          run_at, which is the job's place in its lane
--   admission, or a due time --take_turns-->          the same
--   a concurrency or rate gate --deal_turns-->        gated.turn, the order in which jobs pass that gate (in_line)
--
-- Places   Claims take jobs in run_at order and know nothing of fair keys. A key's first job gets the run_at of the job
--          at the head of the lane, and each further job comes one gap later. All keys are thus equally dense, which
--          gives round-robin order. A weight of n divides the gap by n.
-- Gap      10 microseconds, since jobs are never claimed faster. In a large batch the last places may be in the future.
--          That time has usually passed once the rows are written, and await_place waits for the rest.
-- Inherited  A child job that has its workflow's key is placed behind the lane's last job without a key. Nobody has chosen
--          fair scheduling for its queue, so it must not starve the other jobs there.
-- Races    Concurrent producers neither see nor wait for each other, so their jobs may get equal places.
-- Later    A job due later is placed when it becomes due, by a timer (046_timers.sql) of {turn_gate} with its id as
--          key.

-- last_unkeyed: the run_at of a lane's last job that is due by p_now and has no fair_key, or null. Internal.
--
-- No index has these jobs, because every job would pay for it. So the lane is read backwards. In a long lane of jobs
-- with keys, that would take quadratic time, so the answer is kept in lane_scan for 10 seconds, and only the new part is
-- read meanwhile. A job that is backdated or commits over a second late into such a lane is missed for that long.
-- Locks    never waits: of concurrent callers, one stores its answer.
-- Index    job_lane.
-- Rights   those of its owner.
create or replace function {schema}.last_unkeyed(p_queue text, p_priority integer, p_head timestamptz, p_now timestamptz) returns timestamptz
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} set enable_sort = off as $fn$
declare
    c_few   constant integer := 200;
    v_scan  {schema}.lane_scan;
    v_rows  integer := 0;
    v_at    timestamptz;
    r       record;
begin
    select s.* into v_scan from {schema}.lane_scan s where s.queue = p_queue and s.priority = p_priority and s.expires_at > p_now;
    for r in
        select j.run_at, j.fair_key is null as is_unkeyed from {schema}.job j
         where j.queue = p_queue and j.priority = p_priority and j.run_at between p_head and p_now
         order by j.run_at desc, j.id + 0 desc
    loop
        v_rows := v_rows + 1;
        if r.is_unkeyed then
            v_at := r.run_at;
            exit;
        elsif v_rows > c_few and r.run_at < v_scan.read_to - interval '1 second' then
            v_at := v_scan.unkeyed_at;
            exit;
        end if;
    end loop;
    if v_rows > c_few + 1 and current_setting('transaction_isolation') = 'read committed'
       and pg_try_advisory_xact_lock(hashtextextended(concat_ws(' ', 'pg-supervisor lane scan', {schema_literal}, p_priority, p_queue), 0)) then
        insert into {schema}.lane_scan (queue, priority, unkeyed_at, read_to, expires_at)
        values (p_queue, p_priority, v_at, p_now, coalesce(v_scan.expires_at, p_now + interval '10 seconds'))
            on conflict (queue, priority) do update
           set unkeyed_at = excluded.unkeyed_at, read_to = excluded.read_to, expires_at = excluded.expires_at;
    end if;
    return v_at;
end
$fn$;

-- turn_places: compute the run_at of jobs that are due now. Internal.
--
-- Params   p_queues, p_priorities, p_keys, p_weights: parallel arrays. A job without a key gets -infinity, because null
--          elements would make subscripting the result slow. p_not: existing jobs to ignore. p_inherited: also
--          parallel, whether each key is inherited; null: none is.
-- Returns  the places, in the same order. The first one of each key is not in the future.
-- Index    job_fair once per key; job_lane once per lane, from its published mark.
create or replace function {schema}.turn_places(
    p_queues text[], p_priorities integer[], p_keys text[], p_weights integer[], p_not bigint[], p_inherited boolean[]
) returns timestamptz[]
language plpgsql {pinned_scans} set enable_sort = off as $fn$
declare
    v_now       timestamptz := clock_timestamp();
    v_places    timestamptz[] := array_fill('-infinity'::timestamptz, array[cardinality(p_keys)]);
    v_queue     text;
    v_priority  integer;
    v_lane_head timestamptz;  -- the place of the job that is next in the lane
    v_behind    timestamptz;  -- the first place for an inherited key; null: not read yet
    v_first     timestamptz;  -- the first place for the present key
    v_place     timestamptz;
    v_ignored   constant jsonb := jsonb_object(p_not::text[], p_not::text[]);  -- an array would be searched from its start
    v_gap       interval;
    v_turn      integer;
    r           record;
begin
    for r in
        select k.queue, k.priority, k.key, k.is_inherited, array(select unnest(k.turns) order by 1) as turns, k.weights_differ
          from (select n.queue, n.priority, n.key, n.is_inherited, array_agg(n.turn) as turns,
                       min(coalesce(n.weight, 1)) < max(n.weight) as weights_differ
                  from (select unnest(p_queues), unnest(p_priorities), unnest(p_keys), unnest(p_weights), unnest(p_inherited),
                               generate_series(1, cardinality(p_keys))) as n (queue, priority, key, weight, is_inherited, turn)
                 where n.key is not null
                 group by n.queue, n.priority, n.key, n.is_inherited
                offset 0) k  -- so that the keys are sorted, and not the jobs
         order by k.queue, k.priority
    loop
        if (v_queue, v_priority) is distinct from (r.queue, r.priority) then
            v_queue := r.queue;
            v_priority := r.priority;
            select j.run_at into v_lane_head
              from (select coalesce(max(l.mark_at), '1970-01-01 00:00:00+00') as at from {schema}.lane l
                     where l.queue = v_queue and l.priority = v_priority) mark
             cross join lateral (
                   select j.run_at from {schema}.job j
                    where j.queue = v_queue and j.priority = v_priority and j.lease is null and j.run_at between mark.at and v_now
                      and not v_ignored ? j.id::text
                    order by j.run_at, j.id + 0 limit 1) j;
            v_behind := case when v_lane_head is null then v_now end;
        end if;
        if r.is_inherited and v_behind is null then
            v_behind := greatest(v_lane_head, {schema}.last_unkeyed(v_queue, v_priority, v_lane_head, v_now) + interval '1 microsecond');
        end if;
        v_first := case when r.is_inherited then v_behind else coalesce(v_lane_head, v_now) end;
        v_gap := make_interval(secs => 0.00001 / coalesce(p_weights[r.turns[1]], 1));
        select j.run_at + v_gap into v_place from {schema}.job j
         where j.queue = v_queue and j.priority = v_priority and j.fair_key = r.key and not v_ignored ? j.id::text
           and j.run_at between v_first - v_gap and v_now  -- an earlier job would not change the place
         order by j.run_at desc limit 1;
        v_place := least(greatest(v_place, v_first), v_now) - v_gap;
        foreach v_turn in array r.turns loop
            v_place := v_place + case when r.weights_differ then make_interval(secs => 0.00001 / coalesce(p_weights[v_turn], 1))
                                      else v_gap end;
            v_places[v_turn] := v_place;
        end loop;
    end loop;
    return v_places;
end
$fn$;

-- await_place: sleep until none of the places is in the future. Internal.
--
-- Otherwise the key's next job would not find the latest one, and would be placed ahead of it.
create or replace function {schema}.await_place(p_places timestamptz[]) returns void
language plpgsql as $fn$
begin
    -- The limit is for a clock that has been set back.
    perform pg_sleep(least(extract(epoch from max(p.at) - clock_timestamp()), count(*) * 0.00001))
       from (select unnest(p_places)) as p (at)
     having max(p.at) > clock_timestamp();
end
$fn$;

-- take_turns: move due jobs with a fair_key to their fair places, in id order, ignoring where they are now. Jobs that
-- are due later get a timer for that time. Internal.
--
-- Locks    the jobs, with SKIP LOCKED: a job that is being claimed needs no place.
create or replace function {schema}.take_turns(p_ids bigint[]) returns void
language plpgsql {pinned_joins} as $fn$
declare
    v_now        timestamptz := clock_timestamp();
    v_ids        bigint[];
    v_queues     text[];
    v_priorities integer[];
    v_keys       text[];
    v_weights    integer[];
    v_inherited  boolean[];
    v_places     timestamptz[];
    r            record;
begin
    for r in
        select j.id, j.queue, j.priority, j.run_at, j.fair_key, j.fair_weight, j.headers ? {inherited_key_header} as is_inherited
          from {schema}.job j
         where j.id = any (p_ids) and num_nonnulls(j.fair_key) = 1 and j.lease is null
           and (j.run_at < {schema}.parked_at()) is true  -- so that job_lane is not used
         order by j.id
           for update skip locked
    loop
        if r.run_at > v_now then
            {core.add_timer_at(r.run_at, {turn_gate}, r.id)};
            perform {schema}.announce_timer(r.run_at);
        else
            v_ids := array_append(v_ids, r.id);
            v_queues := array_append(v_queues, r.queue);
            v_priorities := array_append(v_priorities, r.priority::integer);
            v_keys := array_append(v_keys, r.fair_key);
            v_weights := array_append(v_weights, r.fair_weight::integer);
            v_inherited := array_append(v_inherited, r.is_inherited);
        end if;
    end loop;
    if v_ids is null then
        return;
    end if;
    v_places := {schema}.turn_places(v_queues, v_priorities, v_keys, v_weights, v_ids, v_inherited);
    update {schema}.job j set run_at = p.at
      from unnest(v_ids, v_places) as p (id, at)
     cross join lateral (select x.ctid from {schema}.job x where x.id = p.id offset 0) target
     where j.ctid = target.ctid;
    if cardinality(v_ids) > 1 then
        perform {schema}.await_place(v_places);
    end if;
end
$fn$;

-- turns_per_priority: the size of the range of gated.turn that each priority has (deal_turns). Internal.
create or replace function {schema}.turns_per_priority() returns bigint
language sql immutable as $fn$ select 1::bigint << 47 $fn$;

-- turns_at: the jobs that have a turn at a concurrency_key or a rate_key, with the columns of in_line. Internal; inlined.
--
-- Index    gated_turn_next or gated_turn_last.
create or replace function {schema}.turns_at(p_gate integer, p_key text)
returns table (job_id bigint, tid tid, most integer, period interval, cost integer, fair_key text, turn bigint)
language sql stable as $fn$
    select g.job_id, g.ctid, case when g.gate = {concurrency_gate} then g.concurrency_limit else g.rate_limit end,
           g.rate_period, coalesce(g.rate_cost, 1), g.fair_key, g.turn
      from {schema}.gated g
     where g.gate = p_gate and case when g.gate = {concurrency_gate} then g.concurrency_key else g.rate_key end = p_key
       and g.turn is not null
$fn$;

-- undealt: the first p_most jobs at such a key that have a fair_key and no turn, and are due by p_now. Internal; inlined.
--
-- Index    gated_turn_wanted.
create or replace function {schema}.undealt(p_gate integer, p_key text, p_now timestamptz, p_most integer)
returns table (job_id bigint, due_at timestamptz)
language sql stable as $fn$
    select w.* from {schema}.key_bounds(p_gate, p_key, null) b
     cross join lateral (
           select g.job_id, g.due_at from {schema}.gated g
            where g.gate = p_gate and case when g.gate = {concurrency_gate} then g.concurrency_key else g.rate_key end = p_key
              and g.fair_key is not null and g.turn is null and g.gate in ({concurrency_gate}, {rate_gate}) and g.due_at <= p_now
              and (g.due_at, g.job_id) >= (b.undealt_at, b.undealt_id)
            order by g.due_at, g.job_id limit p_most) w
$fn$;

-- deal_turns: set gated.turn for due jobs with a fair_key at a concurrency or rate gate. Internal; the key is locked.
--
-- Turns    A job comes one round after the last job of its fair_key at this gate, or after the job at the head. With
--          weight n, a key gets n turns per round. A job loses its turn when it passes the gate or is rescheduled.
-- Levels   Each priority has its own range of turns, so an urgent job overtakes a backlog. An empty level begins at
--          a turn that grows with the job ids, above the dead index entries of its earlier jobs.
-- Locks    the jobs, with SKIP LOCKED. A timer causes another call for those that are left.
-- Index    gated_turn_wanted, gated_turn_next; gated_turn_last once per fair_key.
create or replace function {schema}.deal_turns(p_gate integer, p_key text, p_now timestamptz) returns void
language plpgsql {pinned_joins} set enable_sort = off as $fn$
declare
    c_round       constant integer := 2520;  -- every weight divides it
    c_max_jobs    constant integer := 1000;
    c_range       constant bigint := {schema}.turns_per_priority();
    v_ids         bigint[];
    v_assigned    integer;
begin
    v_ids := array(select g.job_id from {schema}.undealt(p_gate, p_key, p_now, c_max_jobs) g);
    if v_ids = '{}' then
        return;
    end if;
    with locked_jobs as materialized (
        select j.id, coalesce(j.fair_key, (select g.fair_key from {schema}.gated g where g.job_id = j.id)) as fair_key,
               c_round / coalesce(j.fair_weight, 1) as step, {schema}.own_priority(j.priority) * c_range as low
          from {schema}.job j where j.id = any (v_ids) for no key update skip locked),
    head_turns as materialized (
        select r.low, r.high, coalesce((
               select g.turn from {schema}.turns_at(p_gate, p_key) g where g.turn between greatest(r.low, b.turn) and r.high
                order by g.turn limit 1), r.low + v_ids[1] % (1::bigint << 34) * c_round) as turn
          from (select distinct f.low, f.low + c_range - 1 as high from locked_jobs f) r
         cross join lateral {schema}.key_bounds(p_gate, p_key, (r.low / c_range)::smallint) b),
    last_turns as materialized (
        select k.fair_key, k.low, greatest(n.turn, (
               select g.turn from {schema}.turns_at(p_gate, p_key) g
                where hashtextextended(g.fair_key, 0) = hashtextextended(k.fair_key, 0) and g.turn between n.turn and n.high
                order by g.turn desc limit 1)) as turn
          from (select distinct f.fair_key, f.low from locked_jobs f) k join head_turns n on n.low = k.low),
    new_turns as materialized (
        -- A row without an id stands for the last turn of its key.
        select x.id, sum(x.step) over (partition by x.fair_key, x.low order by array_position(v_ids, x.id) nulls first) as turn
          from (select f.id, f.fair_key, f.low, f.step from locked_jobs f
                 union all
                select null, l.fair_key, l.low, l.turn from last_turns l) x)
    update {schema}.gated g set turn = d.turn from new_turns d
     cross join lateral (select x.ctid as tid from {schema}.gated x where x.job_id = d.id offset 0) old_row
     where g.ctid = old_row.tid and g.gate + 0 = p_gate and g.due_at <= p_now;
    get diagnostics v_assigned = row_count;
    if v_assigned < cardinality(v_ids) or v_assigned = c_max_jobs then
        {core.add_timer_at(clock_timestamp() + case when v_assigned = c_max_jobs then interval '0' else '100 ms' end, p_gate, p_key)};
    end if;
end
$fn$;

-- order_turns: exchange the places of the jobs of a bulk enqueue, so that each fair_key has them in id order. Internal.
--
-- The parts of a large bulk enqueue get their places in the order of the unique keys (functions/032_bulk_parts.sql).
-- Params   p_first, p_last, p_at: the range of the reserved ids, and the reserved time.
-- Returns  how many jobs were moved.
create or replace function {schema}.order_turns(p_first bigint, p_last bigint, p_at timestamptz) returns bigint
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
declare
    v_now   constant timestamptz := clock_timestamp();
    v_moved bigint := 0;
    r       record;
begin
    -- The statistics know nothing of these rows, so a join could get a quadratic plan. Two sorted lists need none.
    for r in
        with placed as (
            select j.id, j.queue, j.priority, j.fair_key collate "C" as key, j.run_at from {schema}.job j
             where j.id between p_first and p_last and j.created_at = p_at and p_at >= transaction_timestamp()
               and num_nonnulls(j.fair_key) = 1 and j.claims = 0 and (j.run_at <= v_now) is true)
        select max(b.id) as id, max(b.place) as place
          from (select row_number() over (order by p.queue, p.priority, p.key, p.id), p.id, null from placed p
                union all
                select row_number() over (order by p.queue, p.priority, p.key, p.run_at), null, p.run_at from placed p) b (turn, id, place)
         group by b.turn
    loop
        update {schema}.job j set run_at = r.place where j.id = r.id and j.run_at <> r.place;
        v_moved := v_moved + found::integer;
    end loop;
    return v_moved;
end
$fn$;
