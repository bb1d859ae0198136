-- The SQL for failure handlers that is pasted into core functions (core/db/schema/functions/seams.sql).


-- keeps_dead(id): whether an unfinished job reserves keys on behalf of this dead or cancelled job.
exists (select from {schema}.job_after l
         cross join lateral (select from {schema}.key_hold h where h.job_id = l.parent and h.ended = $id offset 0) h
         where l.child = $id and exists (select from {schema}.job j where j.id = l.parent offset 0))


-- compensates(declared, name, may_have_effect): whether `compensate=` acts on a step. declared: follow_up.job.
--
-- Params   may_have_effect: the step has finished or was interrupted, and has not merely raised an exception.
($declared -> 'compensates' ? $name and ($may_have_effect or ($declared -> 'needs_result' ? $name) is not true))


-- has_pending_when_dead(job): whether the job has not run since its when_dead job was enqueued, which is still pending.
(($job.headers -> {when_dead_header} -> 'claims' = to_jsonb($job.claims) and {schema}.pending_follow_up($job.headers) is not null) is true)


-- awaits_choice(job): whether this dead job only waits for a choice about its dependent work (dependent_work.sql).
--
-- Either a retry has asked and left its options, or a run has, under the condition of workflows/branches/kept_work.py.
(($job.reason = 'step' and $job.headers -> {dependent_header} ? 'step' and not $job.headers -> {dependent_header} ? 'chosen'
  and ($job.headers -> {dependent_header} ? 'new_keys'
       or (select {durable.is_out_of_turn(latest)} from {schema}.step latest
            where latest.job_id = $job.id and latest.origin <> {forgotten_origin} order by latest.place desc limit 1))) is true)


-- was_asked_by_error(job): as awaits_choice, for a job of release 0.6.0, which stored nothing but the question.
($job.reason = 'step' and $job.last_error like '%retry the job once more to keep%')


-- is_reversed_gather(step): whether this row of past_step is a gather whose child jobs `compensate=` has reversed.
case when $step.kind = 'jobs' and $step.undone_at is not null then {schema}.is_saga($step.job_id) else false end


-- parent_of(job): the id of the workflow that has enqueued this job as its child, or null.
substring($job.headers ->> {parent_header} from '^[0-9]{1,18}$')::bigint


-- ended_of(job): the id of the failed job that this job follows up, or null.
substring($job.headers ->> {when_dead_of_header} from '^[0-9]{1,18}$')::bigint


-- has_gathered(id): whether this unfinished, dead or cancelled job has or had child jobs.
exists (select from {schema}.step own where own.job_id = $id and own.jobs is not null
         union all select from {schema}.past_step own where own.job_id = $id and own.jobs is not null offset 0)


-- has_resolved(follow_up, id): whether this compensation job has dealt with the failed child job.
exists (select from {schema}.step own
         where own.job_id = $follow_up and own.name = ({resolve_child_step} || $id) collate "C" and own.state || '' = 'done' offset 0)


-- note_start(job): mark a child job whose run leaves no other trace of having started. job: as in the seam run_ended.
if $job.ends in ('snoozed', 'interrupted') and $job.error is null then
    update {schema}.job j set headers = j.headers || jsonb_build_object({started_header}, 'yes')
     where j.id = $job.id and j.headers ? {parent_header} and not j.headers ? {started_header};
end if;


-- is_cleanup_skipped(job): whether an operator has cancelled the job without its failure handlers (skipping.sql).
(select (mark ->> 'event' = 'compensation_skipped' and coalesce((mark ->> 'until_claims')::bigint >= $job.claims, true)) is true
   from (select jsonb_path_query_array($job.errors, '$[*] ? (@.event == "compensation_skipped" || @.event == "retried")') -> -1) latest (mark))


-- has_saga_step(follow_up, id, name): whether this compensation job has finished that step for the child saga `id`.
exists (select from {schema}.step own
         where own.job_id = $follow_up and own.name = format({child_saga_step}, $id, $name) collate "C" and own.state || '' = 'done' offset 0)


-- is_in_doubt(entry): whether a child saga is reversed only if an operator says so (child_sagas.sql).
($entry ? 'doubt' or not $entry ? 'ended')


-- has_child_workflow(ids): whether one of these jobs has steps, and a workflow has gathered it.
exists (select from {schema}.job_after l
         where l.parent = any ($ids) and l.failed = 'gather' and exists (select from {schema}.step s where s.job_id = l.parent offset 0))


-- is_compensated_for_child(job): whether this row of dead_letter is a workflow that has failed because of a child job,
-- and whether it or a workflow in between then got a failure handler that is not held, or acted on the error (blame_children).
($job.errors -> -1 ? 'cause' and ($job.errors -> -1 -> 'compensated_child' = 'true' or not $job.headers -> {when_dead_header} ? 'held'
 or exists (select from {schema}.step own where own.job_id = $job.id and {failure_handlers.is_fatal_recorded_gather(own, $job)} offset 0))) is true


-- is_fatal_recorded_gather(step, job): whether the dead workflow has raised the error of this gather after it has acted
-- on it. A plain retry replays that error, and does not wait for the child jobs again. job: a row of dead_letter.
($step.kind = 'jobs' and $step.state = 'failed' and $step.again is null and $step.origin <> {forgotten_origin}
 and $job.last_error ^@ any (array['JobsFailed: ', 'ChildJobFailed: '])
 and $step.jobs && array(select named.id[1]::bigint
                           from regexp_matches(split_part($job.last_error, chr(10), 1), '[:;] job ([0-9]{1,18}) [(]', 'g') as named (id)))


-- root_for_handler(job): the header that names the root of this failed job's tree, or no header if it is in no tree.
jsonb_strip_nulls(jsonb_build_object({root_header}, coalesce(
    $job.headers ->> {root_header}, $job.headers ->> {parent_header}, case when {failure_handlers.has_gathered($job.id)} then $job.id::text end)))
