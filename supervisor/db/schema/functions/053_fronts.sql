-- Fronts: workers that empty a backlog together do not read what the others have claimed.
--
-- A worker's mark is where its own last claim ended. If it read on from there, each of N workers would pass each job,
-- and the cost of a job would grow with N. So a claim that leaves jobs notes the last one that it took: the front. The
-- next claim of any worker, on any machine, starts there.
--
-- A front is only a hint. Queues share eight of them, and they are not rolled back. If one does not fit, the claim
-- starts at the worker's mark. If a claim fails after others have passed its jobs, these jobs are below a mark, and are
-- found like all such jobs (worker/lane_marks.py).

-- front_of: the sequence that holds the front of a queue. Internal.
create or replace function {schema}.front_of(p_queue text) returns regclass
language sql stable as $fn$
    select ('{schema}.front_' || (hashtext(p_queue) & 7)::text)::regclass
$fn$;

-- note_front: note the last job that a claim took. Internal.
create or replace function {schema}.note_front(p_queue text, p_id bigint) returns bigint
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
begin
    return setval({schema}.front_of(p_queue), p_id);
end
$fn$;

-- catch_up: where a claim starts to read a lane in which the worker's last claim left jobs. Internal.
--
-- Params   p_at, p_id: the worker's mark. p_since: when that claim read the lane.
-- Returns  the front, if another claim has gone on from the mark since then. Otherwise the mark. So if jobs wait far
--          behind the front, the last worker that claimed some of them never leaves the rest.
-- Index    job_pkey and job_lane, by the planner settings of the caller.
create or replace function {schema}.catch_up(
    p_queue text, p_priority smallint, p_at timestamptz, p_id bigint, p_since timestamptz, out at timestamptz, out id bigint
) language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
#variable_conflict use_column
declare
    c_near  constant integer := 200;  -- to read past so many jobs costs no more than to look for the front
    v_front constant bigint := pg_sequence_last_value({schema}.front_of(p_queue));
begin
    if abs(v_front::numeric - p_id) > c_near then
        select f.run_at, f.id into at, id
          from (select j.* from {schema}.job j where j.id = v_front offset 0) f
         where f.queue = p_queue and f.priority = p_priority and (f.run_at, f.id) > (p_at, p_id)
           -- A job that went back to the queue may have another place now. One without claims is just being claimed.
           and (f.lease is not null or f.claims = 0) and f.run_at <= clock_timestamp()
           -- Jobs that take turns are added at the front, which has often moved on when they commit.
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
