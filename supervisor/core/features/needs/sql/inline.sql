-- The SQL for dependencies that is pasted into core functions (core/db/schema/functions/seams.sql).


-- forget_job(id): a job no longer waits for a dependency.
delete from {schema}.need_job w where w.job_id = $id;


-- forget_jobs(ids): as forget_job, for many jobs.
delete from {schema}.need_job w where w.job_id = any ($ids);


-- keep_delay_to_job(job): after wait_for_need. Only the handler's own report of a delay closes the dependency at once.
if $job.delay_s > 0 and not $job.is_reported then
    update {schema}.need_job w set is_own_delay = true where w.job_id = $job.id;
end if;


-- may_run(job, at): whether the delay that the provider has asked of a waiting job is over by that time.
($job.not_before > $at) is not true


-- is_overdue(job, need): whether a job has lacked a need for days, without a success or a planned closure since.
(greatest($job.first_at, $need.held_until) < clock_timestamp() - {lone_failure_limit} and $job.first_at is not null
 and $job.began_at >= coalesce($need.ok_at, '-infinity'))


-- park_held(): park the jobs that a worker did not start because their dependency is unavailable, and return them.
--
-- Uses     the parameters of settle.
if 'held' = any (p_events) then
    declare
        v_held bigint[];
    begin
        v_held := array(select {schema}.park_held_jobs(p_session, p_ids, p_claims, p_events, p_reasons));
        return query select unnest(v_held), 'queued', null::float8;
    end;
end if;


-- stop_waiting(job): a rescheduled job no longer waits for a dependency. Otherwise it could be chosen as a probe.
if $job.run_at = {schema}.parked_at() then
    delete from {schema}.need_job w where w.job_id = $job.id and w.need ^@ {paused_prefix};
    update {schema}.need_job w set waits = false where w.job_id = $job.id and coalesce(w.waits, false);
end if;


-- timers_due(): check the dependencies and paused kinds whose timers are due.
--
-- Uses     the variables of pass_notes.
if {need_gate} = any (v_gates) then
    declare
        v_keys        text[];
        v_locked_keys text[];
        v_key         text;
    begin
        v_keys := array(select distinct n.key from unnest(v_gates, v_timer_keys) as n (gate, key) where n.gate = {need_gate});
        v_locked_keys := {schema}.lock_keys({need_gate}, v_keys);
        {core.add_retry_timer({need_gate}, k)} from unnest(v_keys) as k where k <> all (v_locked_keys);
        foreach v_key in array v_locked_keys loop
            if v_key = v_locked_keys[1] or cardinality(v_admitted) < v_max_jobs then
                v_admitted := v_admitted || case when v_key ^@ {paused_prefix}
                                     then {schema}.pass_paused_kind(substr(v_key, length({paused_prefix}) + 1), least(v_max_jobs, 5000)::integer)
                                     else {schema}.pass_need(v_key) end;
            else
                {core.add_timer({need_gate}, v_key)};
            end if;
        end loop;
    end;
end if;


-- filter_condition(): whether the job x waits for the dependency that the filter $1 names.
(not $1 ? 'need' or exists (
     select from {schema}.need_job n where n.job_id = x.id and coalesce(n.waits, false) and n.need = $1 ->> 'need' offset 0))


-- erase_errors(errors): need.error quotes the error of one job, so clear it if that job is deleted.
update {schema}.need n set error = null
 where n.error in (select left(split_part(e.last_error, e'\n', 1), 500) from unnest($errors) as e (last_error));


-- prune(now, limit): the retention task for call sites, which are kept while their dependency is unavailable.
when 'need_sites' then
    delete from {schema}.need_site s where s.ctid = any (array(
        select x.ctid from {schema}.need_site x
         where x.at < $now - interval '1 hour'
           and not exists (select from {schema}.need n where n.name = x.need and n.state <> 'watched')
         limit $limit for update skip locked));
