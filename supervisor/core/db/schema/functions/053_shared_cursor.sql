-- A shared cursor (`front` in names) stops workers on one backlog from rescanning the jobs that others have claimed.
--
-- A worker's mark is where its own last claim ended. If N workers each read on from their marks, every job would be
-- visited N times. A claim that leaves jobs behind therefore stores the last id it took in a sequence, and the next
-- claim of any worker starts there.
--
-- A cursor is only a hint: all queues share eight sequences, and they are not rolled back. If one does not fit, the
-- claim starts at the worker's mark. If a claim rolls back after others have skipped its jobs, those jobs are below a
-- mark and are recovered like any others there (service/worker/claiming/claim_order.py).

-- front_of: the sequence that holds the cursor of a queue. Internal.
create or replace function {schema}.front_of(p_queue text) returns regclass
language sql stable as $fn$
    select ('{schema}.front_' || (hashtext(p_queue) & 7)::text)::regclass
$fn$;

-- store_cursor: store the last job that a claim took as the cursor of its queue. Internal.
create or replace function {schema}.store_cursor(p_queue text, p_id bigint) returns bigint
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
begin
    return setval({schema}.front_of(p_queue), p_id);
end
$fn$;

-- catch_up: where a claim should start in a lane in which the worker's last claim left jobs. Internal.
--
-- Params   p_at, p_id: the worker's mark. p_since: when that claim read the lane.
-- Returns  the cursor if another claim has continued from the mark since then, otherwise the mark. If jobs are waiting
--          far behind the cursor, the last worker that claimed some of them therefore never abandons the rest.
-- Index    job_pkey and job_lane, by the planner settings of the caller.
create or replace function {schema}.catch_up(
    p_queue text, p_priority smallint, p_at timestamptz, p_id bigint, p_since timestamptz, out at timestamptz, out id bigint
) language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
#variable_conflict use_column
declare
    c_min_distance constant integer := 200;  -- skipping this many jobs costs no more than looking up the cursor
    v_cursor       constant bigint := pg_sequence_last_value({schema}.front_of(p_queue));
begin
    if abs(v_cursor::numeric - p_id) > c_min_distance then
        select f.run_at, f.id into at, id
          from (select j.* from {schema}.job j where j.id = v_cursor offset 0) f
         where f.queue = p_queue and f.priority = p_priority and (f.run_at, f.id) > (p_at, p_id)
           -- A requeued job may have a different run_at now. A job with no claims is being claimed right now.
           and (f.lease is not null or f.claims = 0) and f.run_at <= clock_timestamp()
           -- Jobs with a fair_key are inserted at the head of the lane, which the cursor often passes before they
           -- commit.
           and f.fair_key is null
           and (select j.lease is not null or j.claims = 0 and j.xmax <> 0  -- claimed, or locked for its first claim
                  from {schema}.job j
                 where j.queue = p_queue and j.priority = p_priority and (j.run_at, j.id + 0) > (p_at, p_id)
                   and (j.lease is null or j.started_at >= p_since)
                 order by j.run_at, j.id + 0 limit 1);
    end if;
    if not found then
        at := p_at;
        id := p_id;
    end if;
end
$fn$;
