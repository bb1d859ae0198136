-- The SQL for workflows that is pasted into core functions (core/db/schema/functions/seams.sql).
--


-- is_at_step(job, wanted): whether the job waits in a step with the wanted name, or is dead after it has failed.
exists (select from (select s.name, s.kind from {schema}.step s
                      where $job.finished_at is null and $job.gated and s.job_id = $job.id and {step_waits}
                      union all
                     select f.name, f.kind from {schema}.failed_step($job.id, $job.finished_at) f where $job.status = 'dead') p
         where case right($wanted, 1)
               when '*' then starts_with(p.name, left($wanted, -1))
               when '#' then {schema}.cut_name(p.name, p.kind) = $wanted
               else p.name = $wanted end
        offset 0)


-- made_progress(id, since): whether a step of the job has succeeded since that time.
exists (select from {schema}.step s where s.job_id = $id and s.state = 'done' and s.ended_at > $since offset 0)


-- step_in_backoff(id): whether a step of the job has failed and waits for its next attempt.
--
-- Reaching a wait is then no progress, because every attempt would get that far and the job would never run out of
-- attempts.
exists (select from {schema}.step s
         where s.job_id = $id and s.state = 'begun' and s.failures > 0 and s.until is not null
           and s.origin is not null and s.seen is null offset 0)


-- lock_runs(session, ids, claims, progress, held): lock the rows of running jobs, and flag them as having steps.
--
-- Params   as in the function lock_runs. progress: an expression over the array position r.place. held: the variable
--          that receives that function's result.
declare
    v_changed bigint[];  -- jobs that had no steps until now, plus v_reset
    v_reset   bigint[];  -- jobs whose attempts and crashes are reset
begin
    select array_agg(r.place), array_agg(r.id) filter (where j.gated is not true or j.needs_reset), array_agg(r.id) filter (where j.needs_reset)
      into $held, v_changed, v_reset
      from (select $ids[place] as id, place from generate_series(1, cardinality($ids)) as place order by 1) r
     cross join lateral (
           select x.gated, (x.attempts > 1 or x.crashes > 0) and $progress as needs_reset from {schema}.job x
            where x.id = r.id and x.lease = $session and x.claims = $claims[r.place]
              for no key update) j
     where exists (select from {schema}.session s where s.id = $session and s.closed_at is null);
    if v_reset is not null then
        update {schema}.job j
           set gated = true,
               attempts = case when j.id = any (v_reset) then least(j.attempts, 1) else j.attempts end,
               crashes = case when j.id = any (v_reset) then 0 else j.crashes end
         where j.id = any (v_changed);
    elsif v_changed is not null then
        update {schema}.job j set gated = true where j.id = any (v_changed);
    end if;
end;


-- kept_step(values, fits): the columns of the step `s` in history.steps, with its value only if `values` and `fits`.
--
-- A NUL is stored as the six characters of its escape, because PostgreSQL cannot query JSON that has one.
s.name, s.number, s.kind, s.state,
case when not ($values and $fits) then null
     when strpos(s.value::text, E'\\u0000') = 0 then s.value
     else regexp_replace(s.value::text, E'(\\\\\\\\)|(\\\\)(u0000)', E'\\1\\2\\2\\3', 'g')::json end as value,
s.failures, s.last_error, s.began_at, s.ended_at, s.jobs, s.seen, s.follow_up, s.undone_at,
case when s.item is not null and $values then s.identity -> 'item' end as item


-- add_gated_rows(ids, due): a job with steps but no keys gets its row in `gated` only when a run fails or waits.
if $ids is not null then
    insert into {schema}.gated (job_id, gate, due_at)
    select n.id, null, greatest(n.due_at, 'epoch') from unnest($ids, $due) as n (id, due_at)
     where not exists (select from {schema}.gated g where g.job_id = n.id offset 0);
end if;


-- timers_due(): cancel unwanted child jobs, resume waiting workflows, and handle unreceived messages.
--
-- Uses     the variables of pass_notes.
if {step_gate} = any (v_gates) then
    declare
        v_unwanted bigint[];
        v_waits    text[];
        v_ids      bigint[];
    begin
        select array_agg(substr(n.key, length({cancel_prefix}) + 1)::bigint) filter (where starts_with(n.key, {cancel_prefix})),
               array_agg(n.key) filter (where not starts_with(n.key, {cancel_prefix})),
               array_agg(substr(n.key, length({job_prefix}) + 1)::bigint) filter (where starts_with(n.key, {job_prefix}))
          into v_unwanted, v_waits, v_ids
          from (select distinct n.key from unnest(v_gates, v_timer_keys) as n (gate, key) where n.gate = {step_gate}) n;
        if v_unwanted is not null then
            perform {schema}.cancel_unwanted(v_unwanted);
        end if;
        if v_waits is not null then  -- the rest of a burst keeps its age
            v_admitted := v_admitted || {schema}.pass_steps(v_waits, v_max_jobs, case when looked = p_most then v_oldest_at end, v_aside);
        end if;
        if v_ids is not null then
            perform set_config('pg_supervisor.unreceived', {schema}.pass_unreceived(v_ids)::text, true);
        end if;
    end;
end if;


-- isolate_signal(aside): if a signal's timer has failed, blame only its first job, so that the others still wake.
--
-- Uses     the results `gate` and `key` of set_note_aside, and changes `key`.
if gate = {step_gate} and starts_with(key, {signal_prefix}) then
    declare
        v_job bigint;
    begin
        select w.job_id into v_job from {schema}.woken_by(substr(key, length({signal_prefix}) + 1), $aside) w limit 1;
        if found then
            key := {job_prefix} || v_job;
            {core.add_timer(gate, key)};
        end if;
    end;
end if;


-- ids_with_data(ids): those of these jobs that have messages or streams, and when retention checks them.
select m.job_id, m.check_at from {schema}.message m where m.job_id = any ($ids)
union all select p.job_id, p.expires_at from {schema}.stream_part p where p.job_id = any ($ids)


-- erase(ids): delete the messages and streams of these jobs. prune_gates deletes their steps.
delete from {schema}.message m where m.job_id = any ($ids);
delete from {schema}.stream_event e where e.job_id = any ($ids);
delete from {schema}.stream_part p where p.job_id = any ($ids);


-- keeps_dead(id): whether a dead or cancelled job is a child job of a workflow that still exists.
exists (select from {schema}.job_after l where l.parent = $id and l.failed = 'gather')


-- pruned_dead(ids): delete the messages of these jobs, and leave their streams to prune_streams.
delete from {schema}.message m where m.job_id = any ($ids);
update {schema}.stream_part p set expires_at = now() where p.job_id = any ($ids);


-- prune(limit): the retention tasks of workflows.
when 'signals' then return {schema}.prune_signals($limit);
when 'messages' then return {schema}.prune_messages($limit);
when 'streams' then return {schema}.prune_streams($limit);


-- is_open_gather(step): whether this row of step is a gather whose child jobs the next run will wait for or check again.
($step.kind = 'jobs' and $step.state <> 'done' and ($step.again is not null or $step.state <> 'failed' and $step.seen is distinct from {abandoned}))


-- first_pause(id): the sleep or the step's backoff that rescheduling this job ends.
select x.name, x.number, x.place, x.kind, x.until from {schema}.step x
 where x.job_id = $id and x.until is not null and x.seen is distinct from {abandoned}
   and (x.state = 'begun' or x.state = 'waiting' and x.kind = 'sleep' and x.name <> {timer_step})
 order by x.until, x.place limit 1


-- was_interrupted(step): whether an unfinished step was stopped from outside, and so may have taken effect.
--
-- This block and the following ones are the only SQL of retries that knows how the engine writes a step's row.
($step.state = 'begun' or ($step.last_error ^@ 'StepTimeout:') is true)


-- seen_at(step): when the handler saw the step's outcome. If it was cancelled, or release 0.2.0 recorded it, its start.
case when $step.origin is null or $step.seen = {abandoned} then $step.place else $step.seen end


-- is_out_of_turn(step): whether the step was kept when an earlier one was compensated (OUT_OF_TURN in journal/origin.py).
(split_part($step.origin, ' ', 3) like '%+')


-- origin_out_of_turn(step): the step's origin with that mark.
regexp_replace($step.origin, '^([1-9][^ ]* [^ ]* [^ ]*) ', E'\\1+ ')


-- is_first_turn(step): whether the step was the first use of its name in its branch.
($step.origin like '1 %')


-- origin_parts(origin): an array of the turn, the digest of the arguments, and the branch.
regexp_match($origin, '^([1-9][0-9]*) [.]?([^ .]*)[^ ]* [^ ]* (.*)$')


-- origin_branch(origin): the branch, which is empty for the handler itself.
coalesce(substring($origin from '^[^ ]* [^ ]* [^ ]* (.*)$'), '')


-- parent_branch(branch): the branch that has started this one.
regexp_replace($branch, '/?[^/]*$', '')


-- branch_functions(branch): the name without its items and ordinals, which all tasks of one pool share.
regexp_replace($branch, '(~[^/#]*)?#[0-9]+', '', 'g')


-- has_started_work(id): whether a workflow has started a step or a child job, and has not only slept or waited.
exists (select from {schema}.step s where s.job_id = $id and s.kind in ('step', 'transaction', 'jobs') offset 0)


-- note_keep_level(): tell steps_ended if the history keeps the payloads of the finished jobs, but not their step results.
if p_keep = 3 then
    perform set_config('pg_supervisor.drops_step_results', 'on', true);
end if;
