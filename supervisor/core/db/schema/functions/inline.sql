-- Blocks that any function may use (core/db/schema/inline_blocks.py).
--
-- Most add timers (046_timers.sql), and are the only inserts into gate_note. Each is an `insert ... select`
-- without its end, so a `from` clause may follow to add many timers. type: one of GATES or NON_GATE_TIMERS (constants.py).


-- add_timer(type, key): add a timer that is due now.
insert into {schema}.gate_note (gate, key) select $type, $key


-- add_distinct_timers(type, key): as add_timer, but rows with the same type and key share one timer.
insert into {schema}.gate_note (gate, key) select distinct $type, $key


-- add_timer_at(at, type, key): add a timer for a given time.
insert into {schema}.gate_note (at, gate, key) select $at, $type, $key


-- add_retry_timer(type, key): add a timer to try again shortly, usually because a row or a key was locked.
{core.add_timer_at(clock_timestamp() + interval '100 ms', $type, $key)}


-- due_by_header(at, claims): the header of a job with a max_delay (DUE_BY_HEADER in constants.py), as a JSON object.
jsonb_build_object({due_by_header}, jsonb_build_array(extract(epoch from $at), $claims))


-- was_passed_on(end): whether a worker has released the job unstarted, for another worker. end: a row of move_jobs.
(($end.ends = 'released' and $end.reason in ('paced', 'stuck', 'isolation')) is true)


-- headers_after(job, end): the headers of a job that is queued again. If it was passed on, its max_delay does not restart.
case when {core.was_passed_on($end)} and $job.headers -> {due_by_header} -> 1 = to_jsonb($job.claims - 1)
     then jsonb_set($job.headers, array[{due_by_header}, '1'], to_jsonb($job.claims)) else $job.headers end


-- needs_sweep(queue, priority, lo_at, lo_id, hi_at, hi_id, front): whether a sweep of this range changes the job j.
j.queue = $queue and j.priority = $priority
and (j.run_at, j.id + 0) >= ($lo_at, $lo_id) and (j.run_at, j.id + 0) < ($hi_at, $hi_id)
and ((j.lease is null and $front is not null)
     or (j.lease is not null and not exists (select from {schema}.session s where s.id = j.lease and s.closed_at is null)))


-- id_if_skipped(new, holder): the id of a unique key's holder if the new job is simply skipped for it, otherwise 0.
--
-- Uses     the parameters of add_all_keyed.
case when {schema}.is_skipped(coalesce(p_mode, $new.on_conflict), $new.kind, $holder.kind, $holder.cancel_at) then $holder.id else 0 end


-- add_keyed_jobs(): add the jobs of a bulk enqueue that have a unique key one by one, until one is refused.
--
-- Uses     the variables of enqueue_many.
for r in
    select n.* from {schema}.new_jobs(enqueue_many.jobs, v_each, v_now) n
     where n.unique_key is not null
     order by n.unique_key collate "C", n.ord
loop
    r.on_conflict := coalesce(v_mode, r.on_conflict);
    v_added := {schema}.add_job(v_ids[r.ord], r);
    exit when v_added.created is null;
    v_result_ids[r.ord] := v_added.id;
    if v_added.claimable then
        v_queues := v_queues || r.queue;
        v_priorities := v_priorities || r.priority::smallint;
        v_run_ats := v_run_ats || r.run_at;
    end if;
end loop;


-- return_refusal(position, holder, jobs): end a bulk enqueue that has added nothing. Only the refused job's row has an id.
return query select n::integer, case when n = $position then $holder end, null::boolean from generate_series(1, $jobs) n;
return;


-- tags_to_keep(job): an aggregate of the jobs that have tags, for keep_tags. Null if none has any.
array_agg(row($job.id, null, $job.tags, $job.unique_key)::{schema}.kept_tags) filter (where $job.tags is not null)


-- keep_tags(jobs): record the tags of jobs that have just succeeded. jobs: a variable, from tags_to_keep.
--
-- Uses     p_keep, as in work.
if $jobs is not null then
    perform {schema}.keep_tags($jobs, p_keep = 0);
end if;
