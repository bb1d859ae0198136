-- The SQL for deadlines that is pasted into core functions (core/db/schema/functions/seams.sql).


-- add_many(): set the deadlines of the jobs that the set-based inserts created.
--
-- Uses     the variables of enqueue_many.
if v_has.limits then
    perform {schema}.limit_finish(v_ids);  -- ids without a row are skipped
    perform {schema}.limit_start(array_agg(v_ids[n.ord]), array_agg(n.start_within))
       from {schema}.new_jobs(enqueue_many.jobs, v_each, v_now) n
      where n.start_within is not null and (n.unique_key is null or not v_one_by_one and v_result_ids[n.ord] = v_ids[n.ord])
     having count(*) > 0;
end if;


-- is_overdue(job, event): whether finish_by asked the job to stop, or it expired and finish_by came before start_by.
coalesce($job.cancel_at = $job.finish_by, $event = 'expired' and $job.finish_by <= coalesce($job.start_by, 'infinity'))


-- error(job, event, error, overdue): the error of a job that has missed a deadline, otherwise null.
case when $overdue then left({schema}.overdue_error($job.finish_by, coalesce($error, $job.last_error)), 10000)
     when $event = 'expired'
     then format('expired: it had to start by %s UTC', to_char($job.start_by at time zone 'UTC', 'YYYY-MM-DD HH24:MI:SS')) end


-- requeued(job): a job that was claimed but has not started needs a new timer for its start deadline.
if $job.start_by is not null then
    {core.add_timer_at(greatest(clock_timestamp(), $job.start_by) + interval '1 second', {start_gate}, $job.id)};
end if;


-- move_start(job, at, left): move a start deadline along with the due time. Sets `left` to the time allowed after `at`.
if $job.start_by is not null then
    -- A job from an earlier release has only start_by. If it waits for a dependency, it has no due time either.
    $left := coalesce($job.start_within, $job.start_by - greatest($job.created_at, nullif(
        coalesce((select g.due_at from {schema}.gated g where g.job_id = $job.id), $job.run_at), {schema}.parked_at())));
    {core.add_timer_at($at + $left + interval '1 second', {start_gate}, $job.id)};
end if;


-- timers_due(): end the jobs that have missed a deadline.
--
-- Uses     the variables of pass_notes. Sets its results `expired` and `overdue`.
if {start_gate} = any (v_gates) then
    expired := {schema}.expire_jobs(array(
        select distinct n.key::bigint from unnest(v_gates, v_timer_keys) as n (gate, key) where n.gate = {start_gate} order by 1));
    overdue := {schema}.end_overdue(array(
        select distinct n.key::bigint from unnest(v_gates, v_timer_keys) as n (gate, key) where n.gate = {start_gate}));
end if;
