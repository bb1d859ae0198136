-- Lane maintenance: finding lanes, computing their low-water marks (both explained in 050_work.sql), and the sweep,
-- which recovers the jobs of closed sessions and jobs that ended up behind a mark.

-- unknown_lanes: list the lanes that have jobs, other than the given ones.
--
-- It searches only the gaps between those lanes, so it never reads dead entries inside one. A gap has up to three parts,
-- because before PostgreSQL 18, a scan that ends at a row comparison goes on to the end of that queue.
-- Index    job_lane, at most three times per lane.
create or replace function {schema}.unknown_lanes(p_queues text[], p_priorities smallint[])
returns table (queue text, priority smallint)
language plpgsql stable {pinned_scans} set enable_sort = off as $fn$
begin
    return query
    with recursive gap (queue, priority, end_queue, end_priority, is_new) as (
        select k.queue, k.priority, lead(k.queue) over by_lane, lead(k.priority) over by_lane, false
          from (select l.queue collate "C", l.priority from unnest(p_queues, p_priorities) as l (queue, priority)
                union all
                select '', 0::smallint) k
        window by_lane as (order by k.queue, k.priority)
        union all
        select n.queue, n.priority, g.end_queue, g.end_priority, true
          from gap g
         cross join lateral (
               (select j.queue, j.priority from {schema}.job j
                 where j.queue = g.queue and j.priority > g.priority
                   and j.priority < case when g.queue = g.end_queue then g.end_priority else 32767 end
                 order by j.priority, j.run_at, j.id + 0 limit 1)
               union all
               (select j.queue, j.priority from {schema}.job j
                 where j.queue > g.queue and j.queue < g.end_queue
                 order by j.queue, j.priority, j.run_at, j.id + 0 limit 1)
               union all
               (select j.queue, j.priority from {schema}.job j
                 where g.queue < g.end_queue and j.queue = g.end_queue and j.priority < g.end_priority
                 order by j.priority, j.run_at, j.id + 0 limit 1)
               union all
               (select j.queue, j.priority from {schema}.job j
                 where g.end_queue is null and j.queue > g.queue
                 order by j.queue, j.priority, j.run_at, j.id + 0 limit 1)
               limit 1) n)
    select g.queue, g.priority from gap g where g.is_new;
end
$fn$;

-- discover: register lanes that have jobs but no row in `lane`, as after a raw insert or an enqueue without a wake-up.
--
-- Once a day it also removes empty lanes, so that polling does not cover every queue that was ever used.
-- Returns  the number of lanes that were added.
-- Rights   those of its owner, because read-only roles call it to list queues while no supervisor is running.
create or replace function {schema}.discover() returns integer
language plpgsql security definer
set search_path = pg_catalog, pg_temp {pinned_scans} set enable_sort = off as $fn$
declare
    v_added integer;
    v_lane  record;
begin
    for v_lane in
        select l.queue, l.priority, l.mark_at, l.mark_id from {schema}.lane l where l.seen_at < clock_timestamp() - interval '1 day'
    loop
        if exists (select from {schema}.job j
                    where j.queue = v_lane.queue and j.priority = v_lane.priority
                      and (j.run_at, j.id + 0) >= (v_lane.mark_at, v_lane.mark_id)) then
            update {schema}.lane l set seen_at = clock_timestamp() where l.queue = v_lane.queue and l.priority = v_lane.priority;
        else
            delete from {schema}.lane l where l.queue = v_lane.queue and l.priority = v_lane.priority;
        end if;
    end loop;
    insert into {schema}.lane (queue, priority)
    select n.queue, n.priority
      from (select array_agg(l.queue), array_agg(l.priority) from {schema}.lane l) as known (queues, priorities)
     cross join lateral {schema}.unknown_lanes(known.queues, known.priorities) n
     order by 1, 2
        on conflict do nothing;
    get diagnostics v_added = row_count;
    return v_added;
end
$fn$;

-- low_water: find where each lane's unclaimed rows begin, and when its next job is due.
--
-- Params   lanes, with the mark from which to read. p_lookback: a mark never rises above now minus this. p_foreign:
--          kinds to skip because other supervisors run them. '{}' gives marks that are valid for all supervisors.
-- Returns  per lane (ord from 1): the mark; whether a due job can be claimed (its queue is neither paused nor full);
--          seconds until the next future job (null if there is none or the queue is paused); and the search time in
--          milliseconds, which publishing the mark would save others.
create or replace function {schema}.low_water(p_queues text[], p_priorities smallint[], p_at timestamptz[], p_id bigint[],
                                              p_lookback interval, p_foreign text[])
returns table (ord integer, mark_at timestamptz, mark_id bigint, due boolean, next_s float8, cost_ms float8)
language plpgsql {pinned_joins} set enable_sort = off as $fn$
#variable_conflict use_column
declare
    v_now        timestamptz := clock_timestamp();
    v_floor      timestamptz := v_now - p_lookback;
    v_configured text[];  -- the queues in this call that have settings
    v_paused     text[];
begin
    select array_agg(q.name), array_agg(q.name) filter (where q.paused_at is not null) into v_configured, v_paused
      from {schema}.queue q where q.name = any (p_queues);
    -- One statement, because there may be thousands of lanes. Each `offset 0` fixes when the clock is read.
    return query
    select s.ord::integer, least(s.run_at, v_floor), case when s.run_at <= v_floor then s.id else 0 end,
           -- free_places is how many jobs the limits of the queue allow to start, or null without limits.
           case when s.id is null then false
                when s.queue = any (v_configured) then {schema}.free_places(s.queue) is distinct from 0
                else true end,
           date_part('epoch', case when s.queue = any (v_paused) then null
                                   when p_foreign <> '{}' then {schema}.next_own(s.queue, s.priority, v_now, p_foreign)
                                   else (select j.run_at from {schema}.job j
                                          where j.queue = s.queue and j.priority = s.priority and j.lease is null
                                            and j.run_at > v_now and j.run_at < {parked_at}
                                          order by j.run_at, j.id + 0 limit 1) end - clock_timestamp()),
           date_part('epoch', s.took) * 1000
      from (select l.ord, l.queue, l.priority, low.run_at, low.id, clock_timestamp() - l.began_at as took
              from (select x.*, clock_timestamp() as began_at
                      from unnest(p_queues, p_priorities, p_at, p_id) with ordinality as x (queue, priority, at, id, ord)
                    offset 0) l
              left join lateral (
                   select j.run_at, j.id from {schema}.job j
                    where j.queue = l.queue and j.priority = l.priority and j.lease is null and j.run_at <= v_now
                      and (j.run_at, j.id + 0) >= (least(l.at, v_floor), case when l.at <= v_floor then l.id else 0 end)
                      and j.kind <> all (p_foreign)
                    order by j.run_at, j.id + 0 limit 1) low on true
            offset 0) s;
end
$fn$;

-- sweep: move unclaimed jobs that claims would miss, and recover the jobs of closed sessions.
--
-- It reads a lane from lo up to, but excluding, hi. An unclaimed row there committed late or had its claim rolled back,
-- and moves to p_front, where every worker reads. A job whose session was closed normally is released without penalty.
-- So is a job whose start had yet to be recorded (043_starts.sql). For the other jobs of a session that was reaped or is
-- unknown, there is no way to know which had started, so:
--     the job had a free slot when it was claimed     a crash is counted
--     the same, but this would be its last crash      suspect: no crash is counted, and it runs alone next
--     it had to wait for a slot or an extra worker    suspect, because it may have started since
--     it ran alone, or has max_crashes = 0            a crash is counted, even if it is the last one
-- Lost machines alone therefore never kill a job, except in the last case, but a job that kills machines is found.
-- Params   hi must be a mark that was computed before this call. p_front: null leaves unclaimed rows where they are,
--          for a range that claims still read. p_base_s, p_cap_s: the backoff after a crash.
-- Returns  one row per changed job: id, what (moved, released, crashed, suspect), new status.
-- Locks    rows in the order of the lane, with SKIP LOCKED, at most p_limit per call.
-- Index    job_lane; session_pkey once per leased row.
create or replace function {schema}.sweep(
    p_queue text, p_priority smallint, p_lo_at timestamptz, p_lo_id bigint, p_hi_at timestamptz, p_hi_id bigint,
    p_front timestamptz, p_base_s float8, p_cap_s float8, p_limit integer
) returns table (id bigint, what text, status text)
language plpgsql {pinned_joins} set enable_sort = off as $fn$
#variable_conflict use_column
declare
    v_ids        bigint[];
    v_id         bigint;
    v_job        {schema}.job;
    v_unstarted  boolean;
    v_is_open    boolean;
    v_priorities smallint[] := array[p_priority];  -- the lanes to wake: a suspect has a lane of its own
begin
    select array_agg(x.id) into v_ids from (
        select j.id from {schema}.job j
         where {core.needs_sweep(p_queue, p_priority, p_lo_at, p_lo_id, p_hi_at, p_hi_id, p_front)}
         order by j.run_at, j.id + 0 limit p_limit
           for update of j skip locked) x;  -- a weaker lock is not enough: see db/README.md
    -- The rows are locked now. Read them again with new snapshots: while the statement above ran, a job may have been
    -- claimed by a session that it could not see.
    foreach v_id in array coalesce(v_ids, '{}') loop
        select j.* into v_job from {schema}.job j where j.id = v_id;
        continue when not found;
        id := v_id;
        if v_job.lease is null then
            continue when p_front is null;
            update {schema}.job j set run_at = p_front where j.id = v_job.id;
            what := 'moved';
            status := 'queued';
        else
            select s.closed_at is null, s.closed_as = 'ended' or {schema}.is_unstarted(v_job) into v_is_open, v_unstarted
              from {schema}.session s where s.id = v_job.lease;
            continue when v_is_open;
            what := case when v_unstarted then 'released'
                         when v_job.priority > {suspects} / 2 and v_job.had_slot or v_job.max_crashes = 0 then 'crashed'
                         when not v_job.had_slot or v_job.crashes + 1 >= v_job.max_crashes then 'suspect'
                         else 'crashed' end;
            status := {schema}.move(v_job, what,
                case when v_unstarted then null
                     else format('lease passed: session %s was not renewed in time (its supervisor or its machine was lost)', v_job.lease) end,
                null, null, p_base_s, p_cap_s, null, p_front);
            if what = 'suspect' and status = 'queued' then
                v_priorities := array[p_priority, p_priority + {suspects}];
            end if;
        end if;
        return next;
    end loop;
    if v_ids is not null then
        perform {schema}.wake(p_queue, v_priorities, coalesce(p_front, p_lo_at));
    end if;
end
$fn$;

-- lane_pieces: read up to p_rows rows of each range, to find out which part of it needs a sweep.
--
-- Params   arrays of one length, with one range per position, as for sweep.
-- Returns  the array position (from 1); the lane position just after the last claimed row, or null; and the one just
--          after the last row that was read, or null if the range has ended. No row if both are null.
-- Locks    none, so it also sees the rows that a sweep would skip.
-- Index    job_lane.
create or replace function {schema}.lane_pieces(
    p_queues text[], p_priorities smallint[], p_lo_at timestamptz[], p_lo_id bigint[], p_hi_at timestamptz[], p_hi_id bigint[],
    p_rows integer
) returns table (ord integer, claimed_at timestamptz, claimed_id bigint, resume_at timestamptz, resume_id bigint)
language plpgsql stable {pinned_scans} set enable_sort = off as $fn$
declare
    v_job record;
begin
    for i in 1 .. coalesce(cardinality(p_queues), 0) loop
        ord := i;
        claimed_at := null;
        claimed_id := null;
        resume_at := null;
        resume_id := null;
        for v_job in
            select x.* from (
                select j.run_at, j.id, j.lease, row_number() over () = p_rows as is_last
                  from (select j.run_at, j.id, j.lease from {schema}.job j
                         where j.queue = p_queues[i] and j.priority = p_priorities[i]
                           and (j.run_at, j.id + 0) >= (p_lo_at[i], p_lo_id[i]) and (j.run_at, j.id + 0) < (p_hi_at[i], p_hi_id[i])
                         order by j.run_at, j.id + 0 limit p_rows) j) x
             where x.lease is not null or x.is_last
        loop
            if v_job.lease is not null then
                claimed_at := v_job.run_at;
                claimed_id := v_job.id + 1;
            end if;
            if v_job.is_last then
                resume_at := v_job.run_at;
                resume_id := v_job.id + 1;
            end if;
        end loop;
        if claimed_at is not null or resume_at is not null then
            return next;
        end if;
    end loop;
end
$fn$;

-- sweep_lanes: sweep many lanes in one call.
--
-- Params   arrays of one length, with one lane per position, as for sweep. p_fronts: if null, unclaimed rows of that
--          lane stay.
-- Returns  for each changed job: lane (position from 1), id, what, status.
create or replace function {schema}.sweep_lanes(
    p_queues text[], p_priorities smallint[], p_lo_at timestamptz[], p_lo_id bigint[], p_hi_at timestamptz[], p_hi_id bigint[],
    p_fronts timestamptz[], p_base_s float8, p_cap_s float8, p_limit integer
) returns table (lane integer, id bigint, what text, status text)
language plpgsql {pinned_joins} set enable_sort = off as $fn$
begin
    -- A call of sweep costs ten times as much as finding that a range needs none.
    return query
    select r.ord::integer, s.id, s.what, s.status
      from (select x.*
              from unnest(p_queues, p_priorities, p_lo_at, p_lo_id, p_hi_at, p_hi_id, p_fronts)
                   with ordinality as x (queue, priority, lo_at, lo_id, hi_at, hi_id, front, ord)
             cross join lateral (
                   select from {schema}.job j
                    where {core.needs_sweep(x.queue, x.priority, x.lo_at, x.lo_id, x.hi_at, x.hi_id, x.front)}
                    order by j.run_at, j.id + 0 limit 1) needed
            offset 0) r
     cross join lateral {schema}.sweep(r.queue, r.priority, r.lo_at, r.lo_id, r.hi_at, r.hi_id, r.front,
                                       p_base_s, p_cap_s, p_limit) s;
end
$fn$;

-- sweep_ended: when a supervisor stops, release the jobs that its closed sessions still hold.
--
-- A claim whose response was lost has leased jobs that no worker knows about. Claims take the first unclaimed rows, so
-- these jobs are near the head of their lane. Each lane is read from an earlier mark until p_reach consecutive rows are
-- unclaimed or no more are due. The cost is independent of the backlog, except for due jobs of foreign kinds.
-- Params   lanes, with the mark from which to read. p_reach: at least the number of jobs that may have been released to
--          the head of a lane since. p_since: asked_at from the first call, or null. p_foreign: as in work.
-- Returns  one row. held: how many jobs the sessions hold. released: how many were released; the rest were locked.
--          under_way: claims begun before p_since that are still running, since a killed worker's claim may yet commit.
--          The work is complete when held and under_way are both 0.
-- Locks    rows in the order of the lane, with SKIP LOCKED. It needs no lock against sweep, which may read the same
--          rows.
-- Index    job_lane.
create or replace function {schema}.sweep_ended(
    p_parent bigint, p_queues text[], p_priorities smallint[], p_mark_at timestamptz[], p_mark_id bigint[], p_reach integer,
    p_since timestamptz, p_foreign text[]
) returns table (held integer, released integer, under_way integer, asked_at timestamptz)
language plpgsql {pinned_joins} set enable_sort = off as $fn$
declare
    c_page_size        constant integer := 1000;
    v_sessions         bigint[] := array(select s.id from {schema}.session s where s.parent = p_parent and s.closed_as = 'ended');
    v_after_at         timestamptz;
    v_after_id         bigint;
    v_run_ats          timestamptz[];
    v_ids              bigint[];
    v_held_ids         bigint[];
    v_runnable         integer;
    v_any_leased       boolean;
    v_unclaimed_streak integer;  -- how many unclaimed rows have followed each other
    v_wake_at          timestamptz;
    v_job_id           bigint;
    v_job              {schema}.job;
begin
    asked_at := clock_timestamp();
    -- Count these before reading the jobs. Then the jobs of every claim that has ended by now are seen below.
    select count(*) into under_way from pg_stat_activity a
     where a.datname = current_database() and a.application_name like 'pg-supervisor worker%' and a.state <> 'idle'
       and a.xact_start < coalesce(p_since, asked_at);
    held := 0;
    released := 0;
    for i in 1 .. case when v_sessions = '{}' then 0 else coalesce(cardinality(p_queues), 0) end loop
        v_after_at := p_mark_at[i];
        v_after_id := p_mark_id[i] - 1;
        v_unclaimed_streak := 0;
        v_wake_at := null;
        loop
            select array_agg(x.run_at), array_agg(x.id), count(*) filter (where x.kind <> all (p_foreign)),
                   bool_or(x.lease is not null), array_agg(x.id) filter (where x.lease = any (v_sessions))
              into v_run_ats, v_ids, v_runnable, v_any_leased, v_held_ids
              from (select j.run_at, j.id, j.lease, j.kind from {schema}.job j
                     where j.queue = p_queues[i] and j.priority = p_priorities[i]
                       and (j.run_at, j.id + 0) > (v_after_at, v_after_id) and j.run_at <= asked_at
                     order by j.run_at, j.id + 0 limit c_page_size) x;
            exit when v_ids is null;
            foreach v_job_id in array coalesce(v_held_ids, '{}') loop
                held := held + 1;
                select j.* into v_job from {schema}.job j
                 where j.id = v_job_id and j.lease = any (v_sessions) for update skip locked;  -- see db/README.md
                continue when v_job.id is null;
                perform {schema}.move(v_job, 'released', null, null, null, 0, 0, null, null);
                v_wake_at := least(v_wake_at, (select j.run_at from {schema}.job j where j.id = v_job_id));
                released := released + 1;
            end loop;
            v_unclaimed_streak := case when v_any_leased then 0 else v_unclaimed_streak + v_runnable end;
            exit when cardinality(v_ids) < c_page_size or v_unclaimed_streak >= p_reach;
            v_after_at := v_run_ats[c_page_size];
            v_after_id := v_ids[c_page_size];
        end loop;
        if v_wake_at is not null then
            perform {schema}.wake(p_queues[i], array[p_priorities[i]], v_wake_at);
        end if;
    end loop;
    return next;
end
$fn$;
