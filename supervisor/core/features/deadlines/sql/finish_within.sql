-- Completion deadlines (finish_within). A job that has not succeeded in time becomes dead, with the reason deadline.
--
--   enqueue, retry --limit_finish--> finish_by, and a timer (046_timers.sql) for that time --pass_notes--> end_overdue
--       a queued job is marked dead; a running job is asked to stop, as by a cancel, and is dead when its run ends
--   a claim after the deadline: work() flags it, and the worker reports the event 'expired' without running the job
--
-- What must hold   There is a timer for each finish_by until the job is dead or has been asked to stop.
--                  cancel_at = finish_by means that the deadline, not an operator, asked the job to stop.

-- limit_finish: set finish_by to the due time plus finish_within. Internal; the caller has inserted or locked the jobs.
--
-- Timers   are rounded up to a tenth of a second, so that one check covers many jobs.
create or replace function {schema}.limit_finish(p_ids bigint[]) returns void
language plpgsql {pinned_joins} as $fn$
declare
    v_first_timer timestamptz;
begin
    with updated as (
        update {schema}.job j
           set finish_by = least({parked_at}, j.finish_within + greatest(clock_timestamp(), coalesce(
                   (select g.due_at from {schema}.gated g where g.job_id = j.id and g.gate is not null), nullif(j.run_at, {parked_at}))))
         where j.id = any (p_ids) and j.finish_within is not null
        returning j.id, j.finish_by),
    timers as (
        {core.add_timer_at(to_timestamp(floor(extract(epoch from l.finish_by) * 10 + 1.01) / 10), {start_gate}, l.id)}
          from updated l
        returning at)
    select min(n.at) into v_first_timer from timers n;
    if v_first_timer < clock_timestamp() + interval '1 minute' then  -- idle supervisors poll less often
        perform {schema}.announce_timer(date_trunc('second', clock_timestamp()));
    end if;
end
$fn$;

-- overdue_error: the error of a job whose deadline has passed. Internal.
create or replace function {schema}.overdue_error(p_finish_by timestamptz, p_error text) returns text
language sql stable as $fn$
    select format('deadline: it had to be done by %s UTC (finish_within)', to_char(p_finish_by at time zone 'UTC', 'YYYY-MM-DD HH24:MI:SS'))
           || coalesce(e'\n' || p_error, '')
$fn$;

-- end_overdue: mark the given jobs dead if past their deadline, or ask them to stop. Internal; called by pass_notes.
--
-- Returns  [queue, kind] of each job that is now dead.
-- Locks    the jobs, with SKIP LOCKED. A job that is locked gets a new timer.
-- Sends    for a running job, the same as cancel_job. The worker is killed after the kill_after that its supervisor
--          declares, but not while other jobs of the same batch may continue.
create or replace function {schema}.end_overdue(p_ids bigint[]) returns jsonb
language plpgsql {pinned_scans} as $fn$
declare
    v_id        bigint;
    v_job       {schema}.job;
    v_kill_at   timestamptz;
    v_dead_jobs jsonb := '[]';
begin
    for v_id in select j.id from {schema}.job j where j.id = any (p_ids) and j.finish_by <= clock_timestamp() order by j.id loop
        select j.* into v_job from {schema}.job j where j.id = v_id and j.finish_by <= clock_timestamp()
           for update skip locked;  -- a weaker lock is not enough: see db/README.md
        if not found then
            {core.add_retry_timer({start_gate}, v_id)} where exists (select from {schema}.job j where j.id = v_id);
        elsif v_job.lease is null then
            perform {schema}.move(v_job, 'expired', null, null, null, 0, 0, null, null);
            v_dead_jobs := v_dead_jobs || jsonb_build_array(jsonb_build_array(v_job.queue, v_job.kind));
        else
            select least(v_job.kill_at, clock_timestamp() + make_interval(secs => coalesce(max((v.kinds -> v_job.kind ->> 'kill_after')::float8), 5)))
              into v_kill_at from {schema}.handler_version v where v.expires_at > clock_timestamp();
            update {schema}.job j set cancel_at = coalesce(j.cancel_at, j.finish_by), kill_at = v_kill_at where j.id = v_id;
            perform pg_notify({channel}, json_build_object(
                'cancel', v_id, 'session', v_job.lease, 'claims', v_job.claims, 'overdue', true,
                'kill', extract(epoch from v_kill_at - clock_timestamp()))::text);
        end if;
    end loop;
    return v_dead_jobs;
end
$fn$;
