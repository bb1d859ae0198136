-- How a claim obeys the settings of its queues. These blocks are pasted into work (core/db/schema/functions/seams.sql).
--
--   read_settings --> for each run of lanes: limit_claim --> work claims up to v_room jobs --> record_claim
--
-- What must hold   Paused queues are skipped. The lanes of a limited queue are read in a statement of their own, under
--                  the queue's lock. Without settings, a claim pays for one probe of a usually empty table.


-- variables(): the declarations that only the blocks of this file use.
v_rate_queues       text[];       -- the queues in this call that have a rate limit
v_per_worker_queues text[];       -- those with max_per_worker
v_serial_queues     text[];       -- those with max_running or a rate limit, whose claims are serialized
v_limited           text[];       -- by lane: its queue if that has a limit, otherwise null
v_can_start         integer;      -- how many more jobs of limited queues the worker can start
v_worker_room       integer;      -- how many more jobs of v_queue this worker may hold; null: no such limit
v_free_permits      integer;      -- permits of v_queue that this call may give out; null: not read
v_permit_turn       bigint;       -- the latest row of `place`; null: the queue has no max_running
v_permit_ids        bigint[];     -- the jobs that have permits of v_queue,
v_permit_tokens     bigint[];     -- and their tokens
v_free_starts       integer;      -- starts that the rate of v_queue allows; null: it has no rate
v_next_start_at     timestamptz;  -- when the rate of v_queue allows more starts; null: no job waits for it


-- read_settings(): find the queues of this claim that are paused or limited.
--
-- Uses     the variables of work. Leaves v_configured null if there are none. Removes paused queues from v_queues.
select array_agg(q.name), array_agg(q.name) filter (where q.paused_at is null),
       array_agg(q.name) filter (where q.rate_limit is not null),
       array_agg(q.name) filter (where q.max_per_worker is not null),
       array_agg(q.name) filter (where q.max_running is not null or q.rate_limit is not null)
  into v_configured, v_limited_queues, v_rate_queues, v_per_worker_queues, v_serial_queues
  from {schema}.queue q
 where q.name = any (p_queues)
   and (q.paused_at is not null or num_nonnulls(q.max_running, q.rate_limit, q.max_per_worker) > 0);
if v_configured is not null then
    select array_agg(case when l.queue <> all (v_configured) or l.queue = any (v_limited_queues) then l.queue end order by l.ord),
           array_agg(case when l.queue = any (v_limited_queues) then l.queue end order by l.ord)
      into v_queues, v_limited
      from unnest(p_queues) with ordinality as l (queue, ord);
    v_unread := array(select i from generate_subscripts(v_queues, 1) i where v_queues[i] is null);
    -- p_hands is the most jobs to claim from limited queues. v_left: due jobs were left because this worker was full.
    v_can_start := p_hands;
    v_blocked := false;
    v_left := false;
end if;


-- limit_claim(): choose the lanes for the next statement, and how many jobs it may claim.
--
-- The lanes are the next run of consecutive lanes that belong to one limited queue, or to queues without limits.
-- Uses     the variables of work. Sets v_queue and v_last, and lowers v_room.
-- Locks    the queue's row, if it has a due job and max_running or a rate limit (lock_permits).
if v_configured is not null then
    v_queue := v_limited[v_first];
    v_last := v_first;
    while v_last < cardinality(v_queues) and v_limited[v_last + 1] is not distinct from v_queue loop
        v_last := v_last + 1;
    end loop;
end if;
if v_queue is not null then
    v_ids := '{}';
    v_tokens := '{}';
    v_free_permits := null;
    v_worker_room := null;
    if v_queue = any (v_per_worker_queues) then
        select q.max_per_worker - case when p_running is null then q.max_per_worker else coalesce(p_running[v_first], 0) end
          into v_worker_room from {schema}.queue q where q.name = v_queue;
    end if;
    perform from unnest(p_priorities[v_first:v_last], p_mark_at[v_first:v_last], p_mark_id[v_first:v_last])
                 as l (priority, at, id)
      cross join lateral (
            select from {schema}.job j
             where j.queue = v_queue and j.priority = l.priority and j.lease is null and j.run_at <= v_now
               and (j.run_at, j.id + 0) >= (case when l.at < v_floor then l.at else v_floor end,
                                            case when l.at < v_floor then l.id else 0 end)
               and j.kind <> all (p_foreign)
             order by j.run_at, j.id + 0 limit 1) first_due
      limit 1;
    if not found then
        v_room := 0;
    elsif v_can_start <= 0 then
        v_left := v_left or coalesce({schema}.free_places(v_queue), 1) > 0;
        if v_queue = any (v_rate_queues) then
            v_next_start := least(v_next_start, {schema}.starts_again(v_queue, v_now));
        end if;
        v_room := 0;
        v_unread := v_unread || array(select generate_series(v_first, v_last));
    elsif v_worker_room <= 0 then  -- another worker may have room, or this one in a moment
        v_room := 0;
        v_blocked := true;
        v_unread := v_unread || array(select generate_series(v_first, v_last));
    else
        v_free_starts := null;
        if v_queue = any (v_rate_queues) then
            select p.free, p.again into v_free_starts, v_next_start_at from {schema}.pace_of(v_queue, v_now) p;
        end if;
        if v_free_starts = 0 then
            v_free_permits := 0;
        elsif v_serial_queues is null or v_queue <> all (v_serial_queues) then
            v_free_permits := 2147483647;  -- no limit
            v_permit_turn := null;
        else
            select h.free, h.turn, h.ids, h.tokens into v_free_permits, v_permit_turn, v_permit_ids, v_permit_tokens from {schema}.lock_permits(v_queue) h;
            if v_free_starts is not null and v_free_permits > 0 then  -- read it again, now that no other claim can take any
                v_free_permits := least(v_free_permits, (select p.free from {schema}.pace_of(v_queue, v_now) p));
            end if;
        end if;
        v_room := least(v_room, v_can_start, v_free_permits, v_worker_room);
    end if;
end if;


-- record_claim(): store the permits and starts that the claimed jobs use, and why jobs were left.
--
-- Uses     the variables of work. Reads v_ids and v_tokens. Sets v_next_start, v_unread, v_blocked and v_left.
if v_queue is not null and v_free_permits is not null then
    if v_ids <> '{}' then
        if v_permit_turn is not null then
            perform {schema}.store_permits(v_queue, v_permit_turn, v_permit_ids || v_ids, v_permit_tokens || v_tokens);
        end if;
        if v_free_starts is not null then
            perform {schema}.note_starts(v_queue, cardinality(v_ids), v_now);
        end if;
    end if;
    if cardinality(v_ids) >= v_room then
        v_unread := v_unread || array(select generate_series(v_first, v_last));
        if cardinality(v_ids) >= v_free_permits then
            if v_free_starts is distinct from 0 then
                v_next_start_at := case when v_free_starts is not null then {schema}.starts_again(v_queue, v_now) end;
            end if;
            v_next_start := least(v_next_start, v_next_start_at);
            v_blocked := v_blocked or v_next_start_at is null;
        elsif cardinality(v_ids) >= least(v_can_start, v_worker_room) then
            v_left := true;
        end if;
    end if;
    v_can_start := v_can_start - cardinality(v_ids);
    if v_worker_room is not null and v_ids <> '{}' then  -- the queue may have more lanes in this call
        for i in v_last + 1 .. cardinality(v_queues) loop
            if v_queues[i] = v_queue then
                p_running[i] := coalesce(p_running[i], 0) + cardinality(v_ids);
            end if;
        end loop;
    end if;
end if;
