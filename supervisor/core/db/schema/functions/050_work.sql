-- The workers' hot path: acknowledging successful jobs and claiming the next ones.
--
--   lane     the jobs of one queue and priority, claimed in the order of (run_at, id) through the index job_lane
--   mark     a low-water mark: the position in a lane from which a claim reads, to skip dead index entries
--   token    job.claims, which every claim increments. It is the fencing token of that run
--   foreign  a kind that only other supervisors have a handler for

-- claims_key: the key of the advisory lock that claims share. Internal.
--
-- Taking it exclusively waits for all claims in progress (core/features/queue_limits/sql/permits.sql).
create or replace function {schema}.claims_key() returns bigint
language sql immutable as $fn$
    select hashtextextended('pg-supervisor claims ' || {schema_literal}, 0)
$fn$;

-- next_own: when the next job in a lane that the caller can run is due. Internal.
--
-- Params   p_after: only jobs that are due later than this. p_foreign: the foreign kinds.
-- Returns  null if there is none. If the next hundred jobs are all foreign, it returns the time of the last one and the
--          caller asks again then, so no call reads all scheduled jobs.
-- Index    job_lane, by the planner settings of the caller.
create or replace function {schema}.next_own(p_queue text, p_priority smallint, p_after timestamptz, p_foreign text[])
returns timestamptz
language plpgsql stable as $fn$
declare
    c_max_rows constant integer := 100;
    v_run_at   timestamptz;
begin
    select x.run_at into v_run_at
      from (select j.run_at, j.kind, row_number() over () as row_no
              from (select j.run_at, j.kind from {schema}.job j
                     where j.queue = p_queue and j.priority = p_priority and j.lease is null
                       and j.run_at > p_after and j.run_at < {schema}.parked_at()
                     order by j.run_at, j.id + 0 limit c_max_rows) j) x
     where x.kind <> all (p_foreign) or x.row_no = c_max_rows
     limit 1;
    return v_run_at;
end
$fn$;

-- work: acknowledge finished jobs and claim the next ones, in one round trip and one commit.
--
-- Moves    running -> done for (ids, claims); queued -> running for up to p_limit jobs.
-- Params   p_session: the worker's session (040_session.sql). If it is closed, QS001 is raised and nothing happens.
--          p_ids, p_claims, p_took: parallel arrays of job ids, tokens and run times in seconds. The ids must be unique
--          and ascending, because tokens are found by binary search (a linear one would dominate for hundreds of ids).
--          p_tids: the ctid of each acknowledged row, as its claim returned it; null: unknown.
--          p_keep: what history keeps of a finished job: 0 nothing, 1 its row without the payload, 2 everything,
--          3 everything but the results of its steps.
--          p_queues, p_priorities, p_mark_at, p_mark_id: the lanes to claim from, best first, each with its mark.
--          p_limit: the most jobs to claim, or 0. p_foreign: the foreign kinds, which claims and marks skip; may be
--          '{}'.
--          p_lookback: read at least this far back from now, because a row commits later than its run_at.
--          p_hands: the most jobs to claim from limited queues. They hold a permit once claimed, so must start
--          promptly.
--          p_slots: how many of the claimed jobs can start immediately. They get had_slot. If the machine is lost, the
--          other jobs may never have started (070_sweep.sql). A kind with recorded starts gets it only if p_limit is 1
--          (043_starts.sql).
--          p_running: per lane, how many jobs of its queue the worker holds, for max_per_worker. If it is null, the
--          worker gets no jobs from such queues, and "limited" in the result tells it to start counting.
--          p_backlog, p_since: the position of a lane in which the worker's last claim left jobs (or null), and the
--          time of that claim. That lane is read from where other workers have got to since (053_shared_cursor.sql).
--          p_bytes: once large payloads add up to this, further large ones are returned as null and the caller releases
--          their jobs (a compressed payload's size is unknown until read). Jobs with a permit are exempt. null: no
--          limit.
-- Returns  one row per claimed job, sorted by lane (its position in p_queues, from 1), with the lane's new mark and the
--          row's ctid. timeout_s is 0 if the job has missed a deadline (features/deadlines/sql/start_within.sql). A
--          control row follows, in which lane is null and only payload, a JSON object, is meaningful:
--              acked      how many jobs were acknowledged
--              bytes      the size of the large payloads that were returned
--              lost       the ids whose lease was lost
--              recorded   whether the claim has recorded the start of its job, whatever its kind
--              short      whether every lane was read to its end
--              next       seconds until the next job is due or its queue's rate limit allows it; null: there is none
--              now        the database's clock when the lanes were read, in epoch seconds; later rows were not seen
--              marks      "lanes", "at", "ids": the new mark of each lane that yielded a job (job rows repeat it for
--                         older releases)
--          If queues have settings (core/features/queue_limits/sql/settings.sql), there are four more fields:
--              unread     the lanes that were not read to their end, even if "short" is true
--              limited    the queues in this call that have a concurrency or rate limit
--              blocked    due jobs are waiting for a permit, so claim again soon
--              left       due jobs could have had a permit, but p_hands did not allow more
-- Seams    Features act only at the seams (seams.sql). If a queue has settings, they divide the lanes among several
--          statements, and limit each. Jobs that the acknowledgements unblock can be claimed in the same call.
-- Speed    Claims are frequent, small and latency-sensitive, and each PL/pgSQL expression costs about a microsecond.
--          The expressions for acknowledgements and queue settings are therefore evaluated only when needed.
-- Locks    only the rows that it takes; claims skip locked rows. Acknowledged rows are locked in id order, as in settle
--          and cancel_job. Acknowledging comes first, in a separate statement, because one statement could deadlock.
-- Rows     Acknowledgements go by ctid, because searching job_pkey for scattered jobs would take a fifth of the time
--          per job. A row that has moved (cancelled or rewritten) is found by id. No index fits the join on ctid, so
--          its plan is always the same and visits the rows in the given order.
-- Index    job_pkey for moved rows, job_lane for claims. The settings below pin the plans, so bad statistics cannot
--          turn a claim into a scan or a sort. Acknowledging by id uses no join, because a plan made while the table
--          was empty would read the whole index for each batch.
create or replace function {schema}.work(
    p_session    bigint,
    p_ids        bigint[],
    p_claims     bigint[],
    p_took       float8[],
    p_keep       integer,
    p_queues     text[],
    p_priorities smallint[],
    p_mark_at    timestamptz[],
    p_mark_id    bigint[],
    p_limit      integer,
    p_lookback   interval,
    p_hands      integer,
    p_tids       tid[],
    p_slots      integer,
    p_foreign    text[],
    p_running    integer[],
    p_backlog    integer,
    p_since      timestamptz,
    p_bytes      integer
) returns table (
    lane integer, id bigint, claims bigint, kind text, payload text, headers text, attempts integer, max_attempts integer,
    crashes integer, suspect boolean, timeout_s float8, created_at timestamptz, run_at timestamptz,
    mark_at timestamptz, mark_id bigint, tid tid
) language plpgsql {pinned_joins} set enable_sort = off set enable_material = off as $fn$
#variable_conflict use_column
declare
    v_now            timestamptz;
    v_floor          timestamptz;         -- lanes are read from this time at the latest
    v_claimed        integer := 0;
    v_bytes          bigint;
    v_queues         text[] := p_queues;  -- by lane; null: its queue is paused, so the lane is left out
    v_first          integer := 1;        -- one statement claims from the lanes v_first to v_last,
    v_last           integer := cardinality(p_queues);
    v_room           integer := p_limit;  -- up to this many jobs
    v_records_start  boolean := p_limit = 1 and p_slots > 0;
    v_next_due       timestamptz;
    v_marked_lane    integer := 0;        -- the last lane that yielded a job; then the marks of such lanes:
    v_mark_lanes     integer[];
    v_mark_ats       text[];
    v_mark_ids       bigint[];
    v_start          record;
    v_session        record;
    -- for acknowledgements
    v_acked          bigint[];
    v_moved_ids      bigint[];            -- ids whose rows are not at their known ctid; null: none
    v_lost           bigint[];
    v_gated          bigint[];            -- the acknowledged jobs that had gates
    v_started        timestamptz[];       -- and when they were claimed
    v_tagged         {schema}.kept_tags[];  -- the acknowledged jobs that had tags
    -- set by the seams; all are null unless the acknowledged jobs had keys, or a queue has settings
    v_admitted       bigint[];            -- jobs that the acknowledgements have unblocked
    v_rows           tid[];               -- those of them that the claim takes while they are parked,
    v_row_lanes      integer[];           -- and their lanes
    v_configured     text[];              -- the queues in this call that have settings
    v_queue          text;                -- the queue of the present lanes, if it has a limit
    v_ids            bigint[];            -- claimed jobs: of v_queue, or any if jobs were unblocked
    v_tokens         bigint[];
    v_next_start     timestamptz;         -- when a rate limit allows more starts
    v_limited_queues text[];              -- these four are returned as "limited", "unread", "blocked" and "left"
    v_unread         integer[];
    v_blocked        boolean;
    v_left           boolean;
    {seam.claim_variables()}
begin
    if current_setting('transaction_isolation') <> 'read committed' then
        raise exception 'work needs READ COMMITTED, not %', current_setting('transaction_isolation') using errcode = 'QS002';
    end if;
    if p_ids = '{}' then
        -- With nothing to acknowledge, nothing can block between the session check and the shared lock, so one
        -- statement does both. That lowers latency for a caller that is waiting for the job.
        select s.recorded_kinds, pg_advisory_xact_lock_shared({schema}.claims_key()) into v_session
          from {schema}.session s where s.id = p_session and s.closed_at is null;
    else
        select s.recorded_kinds into v_session from {schema}.session s where s.id = p_session and s.closed_at is null;
    end if;
    if not found then
        raise exception 'session % is closed', p_session using errcode = 'QS001';
    end if;

    if p_ids <> '{}' then
        v_now := clock_timestamp();
        if p_tids is null then
            v_moved_ids := p_ids;
        elsif p_keep = 0 then
            with deleted as (
                delete from {schema}.job j
                 using unnest(p_ids, p_claims, p_took, p_tids) as a (id, claims, took, tid)
                 where j.ctid = a.tid and j.id - a.id = 0 and j.lease = p_session and j.claims = a.claims
                returning j.id, j.gated, j.started_at, j.tags, j.unique_key)
            select coalesce(array_agg(g.id), '{}'), array_agg(g.id) filter (where g.gated),
                   array_agg(g.started_at) filter (where g.gated),
                   {core.tags_to_keep(g)}
              into v_acked, v_gated, v_started, v_tagged from deleted g;
        else
            with deleted as (
                delete from {schema}.job j
                 using unnest(p_ids, p_claims, p_took, p_tids) as a (id, claims, took, tid)
                 where j.ctid = a.tid and j.id - a.id = 0 and j.lease = p_session and j.claims = a.claims
                returning {job_as_history}, j.gated, j.started_at, a.took),
            archived as (
                insert into {schema}.history (finished_at, started_at, {history_columns})
                select v_now, v_now - make_interval(secs => g.took), {g.history_columns}
                  from deleted g)
            select coalesce(array_agg(g.id), '{}'), array_agg(g.id) filter (where g.gated), array_agg(g.started_at) filter (where g.gated),
                   {core.tags_to_keep(g)}
              into v_acked, v_gated, v_started, v_tagged from deleted g;
        end if;
        if cardinality(v_acked) < cardinality(p_ids) then
            v_moved_ids := array(select x from unnest(p_ids) x where x <> all (v_acked));
        end if;
        if v_moved_ids is not null then
            with deleted as (
                delete from {schema}.job j
                 where j.id = any (v_moved_ids) and j.lease = p_session and j.claims = p_claims[width_bucket(j.id, p_ids)]
                returning {job_as_history}, j.gated, j.started_at, p_took[width_bucket(j.id, p_ids)] as took),
            archived as (
                insert into {schema}.history (finished_at, started_at, steps, {history_columns})
                select v_now, v_now - make_interval(secs => g.took), {seam.steps_for_history(deleted, g, p_ids, p_keep)},
                       {g.history_columns}
                  from deleted g where p_keep > 0)
            select v_acked || coalesce(array_agg(g.id), '{}'), v_gated || array_agg(g.id) filter (where g.gated),
                   v_started || array_agg(g.started_at) filter (where g.gated), v_tagged || {core.tags_to_keep(g)}
              into v_acked, v_gated, v_started, v_tagged from deleted g;
        end if;
        if cardinality(v_acked) < cardinality(p_ids) then
            select array_agg(x) into v_lost from unnest(p_ids) x where x <> all (v_acked);
        end if;
        {core.keep_tags(v_tagged)}
        -- Unblock jobs only if this call also claims. Otherwise it may be in a handler's long transaction.
        {seam.done(v_acked, v_gated, v_started, v_now, p_limit > 0 and p_queues <> '{}', v_admitted)}
        if p_limit > 0 then
            -- Lock before reading the settings, so that await_claims waits for claims that missed a new limit.
            perform pg_advisory_xact_lock_shared({schema}.claims_key());
        end if;
    end if;

    -- Read the clock after the acknowledgements, because they may have waited for a lock.
    v_now := clock_timestamp();
    v_floor := v_now - p_lookback;
    {seam.before_claim()}
    if p_backlog is not null then
        v_start := {schema}.catch_up(p_queues[p_backlog], p_priorities[p_backlog], p_mark_at[p_backlog], p_mark_id[p_backlog], p_since);
        p_mark_at[p_backlog] := v_start.at;
        p_mark_id[p_backlog] := v_start.id;
    end if;
    {seam.claim_admitted()}
    while v_room > 0 loop
        {seam.claim_limited()}
        if v_room > 0 then
            for lane, id, claims, kind, payload, headers, attempts, max_attempts, crashes, suspect, timeout_s, created_at, run_at,
                mark_at, mark_id, tid in
                with picked as materialized (
                    select x.*, row_number() over () as row_no from (
                    select l.ord::integer + v_first - 1 as lane, low.run_at as mark_at, low.id as mark_id, due.tid
                      from unnest(v_queues[v_first:v_last], p_priorities[v_first:v_last], p_mark_at[v_first:v_last],
                                  p_mark_id[v_first:v_last]) with ordinality as l (queue, priority, at, id, ord)
                     -- The lane's mark is its first unclaimed row, locked or not, that this worker can run.
                     cross join lateral (
                           select j.run_at, j.id from {schema}.job j
                            where j.queue = l.queue and j.priority = l.priority and j.lease is null and j.run_at <= v_now
                              and (j.run_at, j.id + 0) >= (case when l.at < v_floor then l.at else v_floor end,
                                                           case when l.at < v_floor then l.id else 0 end)
                              and j.kind <> all (p_foreign)
                            order by j.run_at, j.id + 0 limit 1) low
                     cross join lateral (
                           select j.ctid as tid from {schema}.job j
                            where j.queue = l.queue and j.priority = l.priority and j.lease is null and j.run_at <= v_now
                              and (j.run_at, j.id + 0) >= (low.run_at, low.id) and j.kind <> all (p_foreign)
                            order by j.run_at, j.id + 0 limit v_room
                              for no key update skip locked) due
                     union all
                    -- A parked job advances the mark only to the look-back time, as in an empty lane.
                    select a.lane, greatest(p_mark_at[a.lane], nullif(v_floor, v_now), 'epoch'), p_mark_id[a.lane], a.tid
                      from (select unnest(v_row_lanes), unnest(v_rows)) as a (lane, tid)) x
                     limit v_room)
                update {schema}.job j
                   set lease = p_session, claims = j.claims + 1, attempts = j.attempts + 1, started_at = v_now,
                       had_slot = p.row_no <= p_slots - v_claimed and (v_records_start or (j.kind = any (v_session.recorded_kinds)) is not true),
                       run_at = least(j.run_at, v_now)
                  from picked p
                 where j.ctid = p.tid
                returning p.lane, j.id, j.claims, j.kind,
                          case when pg_column_size(j.payload) < 8192 and pg_column_compression(j.payload) is null then j.payload::text end,
                          j.headers::text, j.attempts, j.max_attempts, j.crashes,
                          j.priority > {suspects} / 2,
                          case when least(j.start_by, j.finish_by) < v_now then 0 else extract(epoch from j.timeout)::float8 end, j.created_at, j.run_at, p.mark_at, p.mark_id, j.ctid
            loop
                v_claimed := v_claimed + 1;
                if lane <> v_marked_lane or payload is null or v_queue is not null or v_admitted is not null then  -- one test for most jobs
                    if payload is null and (v_queue is not null or (v_bytes >= p_bytes) is not true) then
                        select j.payload::text into payload from {schema}.job j where j.ctid = tid;
                        v_bytes := coalesce(v_bytes, 0) + octet_length(payload);
                    end if;
                    if lane <> v_marked_lane then
                        v_marked_lane := lane;
                        v_mark_lanes := v_mark_lanes || lane;
                        v_mark_ats := v_mark_ats || to_char(mark_at at time zone 'UTC', 'YYYY-MM-DD HH24:MI:SS.US"+00"');
                        v_mark_ids := v_mark_ids || mark_id;
                    end if;
                    if v_queue is not null or v_admitted is not null then
                        v_ids := v_ids || id;
                        v_tokens := v_tokens || claims;
                    end if;
                end if;
                return next;
            end loop;
            if v_claimed = p_limit and p_foreign <@ {seam.skipped_by_all()} then  -- others must not skip the foreign jobs left for them
                id := {schema}.store_cursor(p_queues[lane], id);  -- an assignment costs less than a statement
            end if;
        end if;
        exit when v_configured is null;  -- without settings, one statement has read all lanes
        {seam.claimed_limited()}
        v_first := v_last + 1;
        exit when v_first > cardinality(v_queues);
        v_room := p_limit - v_claimed;
    end loop;
    if v_claimed < p_limit and p_foreign <> '{}' then
        select min(upcoming.run_at) into v_next_due
          from (select {schema}.next_own(l.queue, l.priority, v_now, p_foreign) as run_at
                  from unnest(v_queues, p_priorities) as l (queue, priority)) upcoming;
    elsif v_claimed < p_limit then
        select min(upcoming.run_at) into v_next_due
          from unnest(v_queues, p_priorities) as l (queue, priority)
         cross join lateral (
               select j.run_at from {schema}.job j
                where j.queue = l.queue and j.priority = l.priority and j.lease is null
                  and j.run_at > v_now and j.run_at < {schema}.parked_at()
                order by j.run_at, j.id + 0 limit 1) upcoming;
    end if;

    {seam.after_claim()}
    lane := null;
    payload := json_build_object(
        'acked', coalesce(cardinality(v_acked), 0),
        'lost', v_lost,
        'bytes', v_bytes,
        'recorded', v_records_start,
        'short', v_claimed < p_limit,
        'next', case when isfinite(least(v_next_due, v_next_start)) then extract(epoch from least(v_next_due, v_next_start) - clock_timestamp()) end,
        'now', extract(epoch from v_now),
        'unread', coalesce(v_unread, '{}'),
        'limited', v_limited_queues,
        'blocked', coalesce(v_blocked, false),
        'left', coalesce(v_left, false),
        'marks', json_build_object('lanes', coalesce(v_mark_lanes, '{}'), 'at', coalesce(v_mark_ats, '{}'), 'ids', coalesce(v_mark_ids, '{}')))::text;
    return next;
end
$fn$;
