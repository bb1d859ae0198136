-- Start deadlines (start_within). A job that has not started in time is cancelled as expired.
--
--   enqueue --limit_start--> start_by, and a timer (046_timers.sql) --pass_notes--> expire_jobs: cancelled if queued
--   a claim after the deadline: work() flags it, and the worker reports the event 'expired' without running the job
--
-- What must hold   Every queued job with a start_by has a timer. A claimed job that is released before it starts gets a
--                  new timer (move_jobs).

-- limit_start: set the start deadline of jobs. Internal; the caller has inserted or locked them.
--
-- Params   parallel arrays. p_within: counted from the job's due time. p_due: a lower bound for that due time, because
--          a replaced job keeps its created_at and a fair position may be far in the past.
-- Timers   are rounded up to a full second, so that one check covers many jobs.
create or replace function {schema}.limit_start(p_ids bigint[], p_within interval[], p_due timestamptz default null) returns void
language plpgsql {pinned_joins} as $fn$
begin
    with updated as (
        update {schema}.job j
           set start_within = l.within,
               start_by = least({schema}.parked_at(), l.within + coalesce(
                   (select g.due_at from {schema}.gated g where g.job_id = l.id and g.gate is not null), greatest(j.run_at, j.created_at, p_due)))
          from unnest(p_ids, p_within) as l (id, within)
         cross join lateral (select x.ctid from {schema}.job x where x.id = l.id offset 0) target
         where j.ctid = target.ctid
        returning j.id, j.start_by)
    {core.add_timer_at(date_trunc('second', l.start_by) + interval '1 second', {start_gate}, l.id)} from updated l;
end
$fn$;

-- expire_jobs: cancel the given jobs that should have started by now and still wait. Internal; called by pass_notes.
--
-- Returns  [queue, kind] of each job that was cancelled.
-- Locks    the jobs, with SKIP LOCKED. A job that is locked gets a new timer.
create or replace function {schema}.expire_jobs(p_ids bigint[]) returns jsonb
language plpgsql {pinned_scans} as $fn$
declare
    v_ids     bigint[];
    v_expired jsonb;
begin
    select array_agg(x.id), jsonb_agg(jsonb_build_array(x.queue, x.kind)) into v_ids, v_expired
      from (select j.id, j.queue, j.kind from {schema}.job j
             where j.id = any (p_ids) and j.lease is null and j.start_by <= clock_timestamp()
               for update skip locked) x;  -- a weaker lock is not enough: see db/README.md
    if v_ids is not null then
        perform {schema}.move_jobs(v_ids, array_fill('expired'::text, array[cardinality(v_ids)]), null, null, null, null, null, null, null);
    end if;
    {core.add_retry_timer({start_gate}, j.id)} from {schema}.job j
     where j.id = any (p_ids) and j.lease is null and j.start_by <= clock_timestamp();
    return coalesce(v_expired, '[]');
end
$fn$;
