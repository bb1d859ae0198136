-- The seams: the places where the core uses its optional features, and the order in which the features run there.
--
-- A seam is a block of SQL that is pasted into a core function at installation (core/db/schema/inline_blocks.py), so it
-- costs no call. The core writes {seam.name(arguments)}. Longer SQL of a feature is in the inline.sql of its folder.
--
--   handlers          kinds_declared
--   enqueue           validate, before_enqueue, before_insert, inserted, added; replacing a job; bulk enqueues
--   claim             before_claim, claim_admitted, claim_limited, claimed_limited, after_claim
--   a run succeeds    steps_for_history, done
--   any other end     before_settle, run_ended, requeued, moved, buried; the values that move_jobs asks for
--   commands          postponed, retried, rescheduled, edited
--   timers            timer_due
--   finding jobs      filter_conditions, find_waiting
--   deleting jobs     before_delete, deleted
--   retention         pruned_dead, prune
--
-- What must hold   No other core file calls a feature, except as listed in tests/unit/test_sql_calls.py.
--                  A job that uses no feature pays at most for a condition or one index probe per feature.
--                  The order within a seam is also the order in which locks are taken.
--
-- Some functions that are used below:
--
--   take_turns                  moves jobs with a fair_key to their fair positions
--   limit_start, limit_finish   set the deadlines of start_within and finish_within
--   order_links                 serializes the transactions that give existing jobs new prerequisites
--   go_back                     returns a requeued job to its gates
--   tell_awaited                notifies the callers that wait for jobs to finish
--   must_hold                   whether the compensation of a job waits for an operator


-- kinds_declared(when_dead): the handlers' declarations were stored. when_dead: the failure handlers of each kind.
perform {schema}.declare_follow_ups($when_dead);


-- validate(after): an error text if the options of a new job refer to something invalid, otherwise null.
case when $after is not null then {schema}.parents_problem($after) end


-- enqueued_by(ids, caller): a running job has enqueued these jobs. caller: as in CALLER_HEADER (core/model/steps.py).
perform {schema}.record_enqueue($ids, $caller);


-- before_enqueue(job): a valid job is about to be added. No key is locked yet.
if $job.unique_key is not null and $job.on_conflict = any ({replacing}) and cardinality($job.after) > 0 then
    perform {schema}.order_links();
end if;


-- before_insert(): add_job is about to insert its job, and features may change its run_at.
{keys.prepare_job()}


-- inserted(id, job, gated, gate): a job's row was inserted or overwritten. If it is gated, it is parked.
if $gated then
    perform {schema}.add_gated($id, $gate, $job.after, $job.after_failed);
end if;


-- unique_key_taken(id, key): a new job has taken a unique key, which a failed job's cleanup may still reserve.
if exists (select from {schema}.key_hold h where h.key = $key and not h.ordering) then
    perform {schema}.await_key($id, $key);
end if;


-- awaits_key(id, ahead): a job has its unique key only in unique_hold, and must not run before the jobs `ahead` finish.
perform {schema}.await_predecessors($id, $ahead);


-- supersedes(id, kind): a replacement has created or overwritten a successor, after awaits_key.
perform {schema}.mark_superseded($id, $kind);


-- replaced_by(ids, caller): running jobs have enqueued these jobs with `replace`. caller: as in enqueued_by.
perform {schema}.mark_own_successors($ids, $caller);


-- has_started_work(id): whether a job is a workflow that has started a step or a child job.
{durable.has_started_work($id)}


-- added(id, job, place): a job was created or replaced. place: its fair position, if before_insert computed one.
if $job.finish_within is not null then
    perform {schema}.limit_finish(array[$id]);
end if;
if $job.start_within is not null then
    perform {schema}.limit_start(array[$id], array[$job.start_within], case when $place is not null then $job.created_at end);
end if;
if $job.fair_key is not null and $place is null then
    perform {schema}.take_turns(array[$id]);
end if;


-- validate_replacement(id, after): an error text if a queued job cannot get these options, otherwise null.
case when cardinality($after) > 0 then {schema}.circle_problem($id, $after) end


-- waits_alike(job, new, gate): whether a queued job has the same keys as its replacement, and neither has prerequisites.
$job.fair_key is not distinct from $new.fair_key and coalesce($new.after, '{}') = '{}' and (
    select (g.ordering_key, g.ordering_hold, g.concurrency_key, g.concurrency_limit, g.rate_key, g.rate_limit, g.rate_period, g.rate_cost)
           is not distinct from ($gate.ordering_key, $gate.ordering_hold, $gate.concurrency_key, $gate.concurrency_limit,
                                 $gate.rate_key, $gate.rate_limit, $gate.rate_period, $gate.rate_cost)
           and g.gate is distinct from {parents_gate}
      from (select) as single_row left join {schema}.gated g on g.job_id = $job.id)


-- before_replace(id, key, was_gated, ahead): a locked, queued job is about to be overwritten, so its old state is discarded.
--
-- Params   key: the unique key in its row. ahead: a variable. The jobs that it waits for as a successor are added to it.
if $was_gated then
    if $key is null then
        $ahead := $ahead || (select array_agg(l.parent) from {schema}.job_after l where l.child = $id and l.failed = 'run' and l.joined);
    end if;
    perform {schema}.cancel_gathered($id);
    perform {schema}.forget_received($id);
    perform {schema}.take_back_all($id);
    perform {schema}.delete_steps(array[$id]);
    perform {schema}.ungate($id);
end if;
{needs.forget_job($id)}


-- replaced(id, key, was_gated): a job was overwritten. If it waited for a reserved unique key, it must wait again.
if $was_gated then
    perform {schema}.await_key($id, $key);
end if;


-- validate_many(): as validate, for a bulk enqueue.
{after.validate_many()}


-- before_enqueue_many(): as before_enqueue.
{after.lock_links()}


-- before_parts(relinks): as before_enqueue, for a bulk enqueue of several statements.
if $relinks then
    perform {schema}.order_links();
end if;


-- before_insert_many(): as before_insert, for the jobs without a unique key.
{keys.place_many()}


-- inserted_many(): the set-based inserts of a bulk enqueue are done. Jobs for add_job may follow.
{keys.add_gates_many()}
{deadlines.add_many()}


-- added_many(): all jobs of a bulk enqueue are added. The wake-ups follow.
{keys.place_remaining()}


-- claim_variables(): the features' own declarations in work.
{queue_limits.variables()}
v_parked  record;
v_paused  text[];  -- the paused kinds; null: there are none


-- before_claim(): work holds the shared claims lock, and has not read any lane yet.
if p_limit > 0 then
    if exists (select from {schema}.queue) or exists (select from {schema}.paused_kind) then  -- usually both are empty
        {paused_kinds.skip_in_claim()}
        {queue_limits.read_settings()}
    end if;
end if;


-- skipped_by_all(): the kinds in p_foreign of work that every other claim skips too.
coalesce(v_paused, '{}')


-- is_paused(kind): whether no job of this kind may be claimed.
exists (select from {schema}.paused_kind k where k.kind = $kind offset 0)


-- claim_admitted(): make the jobs that `done` has unblocked available to this claim.
{keys.offer_admitted()}


-- claim_limited(): work is about to claim up to v_room jobs from the lanes v_first to v_last. Both may be reduced.
{queue_limits.limit_claim()}


-- claimed_limited(): one statement of work has claimed its jobs. This runs only if a queue has settings.
{queue_limits.record_claim()}


-- after_claim(): work has claimed all that it will.
{keys.announce_admitted()}


-- steps_for_history(gone, job, ids, keep): the value of history.steps for a successful job, or null if `done` sets it.
--
-- Params   gone: the rows that this statement has deleted from job. job: one of them. ids: an array with all their ids.
case when $job.gated then
     (select {schema}.take_steps(array_agg(x.id), $ids, $keep = 2) from $gone x where x.gated)[array_position($ids, $job.id)] end


-- done(ids, gated, started, now, admit, admitted): jobs have succeeded, and their rows are already deleted.
--
-- Params   gated, started: those of the jobs that had job.gated set, and when they were claimed. admit: whether to
--          admit the next jobs of their keys now. admitted: the variable that receives the ids of those jobs.
if exists (select from {schema}.job_after l where l.parent = any ($ids)) then
    perform {schema}.parents_ended($ids);
end if;
if $gated is not null then
    {durable.note_keep_level()}
    $admitted := {schema}.free_keys($gated, $started, $admit);
end if;
if exists (select from {schema}.awaited a where a.until > $now) then
    perform {schema}.tell_awaited($ids);
end if;


-- done_in_transaction(id, gated, started): as done, for one job in its handler's transaction, with one statement fewer.
if $gated then
    {durable.note_keep_level()}
    perform {schema}.free_keys(array[$id], array[$started], false);
end if;
if exists (select from {schema}.job_after l where l.parent = $id) or exists (select from {schema}.awaited a where a.job_id = $id) then
    perform {schema}.parents_ended(array[$id]);
    perform {schema}.tell_awaited(array[$id]);
end if;


-- before_settle(): a feature may settle some jobs itself, faster than move_jobs would.
{needs.park_held()}


-- move_variables(): the features' own declarations in move_jobs.
v_limited  boolean;        -- the present job has a concurrency_key or a rate_key
v_has_open_part   boolean;        -- it has an open part of a stream
v_gated    bigint[];       -- the jobs that have job.gated set,
v_due      timestamptz[];  -- and the run_at that they had
v_waiting  bigint[];       -- the workflows that are suspended


-- is_overdue(job, event): whether the job is dead because of its deadline, whatever the event.
{deadlines.is_overdue($job, $event)}


-- deadline_error(job, event, error, overdue): the error to store if the job has missed a deadline, otherwise null.
{deadlines.error($job, $event, $error, $overdue)}


-- fails_alone(id, started, dependency, reported): whether a run that lacked a dependency uses an attempt.
{schema}.lacks_alone($id, $started, $dependency, $reported)


-- made_progress(id, since): whether a step of the job has succeeded since that time.
{durable.made_progress($id, $since)}


-- wait_is_no_progress(id): whether a workflow that has reached a wait keeps its count of attempts.
{durable.step_in_backoff($id)}


-- wait_ends_at(id): when the first wait of a suspended workflow is over.
(select w.at from {schema}.first_wait_end($id) w)


-- run_ended(job): a run has ended without success. job: its row in the loop of move_jobs.
{failure_handlers.note_start($job)}
if $job.gated then
    v_gated := v_gated || $job.id;
    v_due := v_due || $job.was_due;
    select exists (select from {schema}.gated g where g.job_id = $job.id and num_nonnulls(g.concurrency_key, g.rate_key) > 0),
           exists (select from {schema}.stream_part p where p.job_id = $job.id and p.state = 'open')
      into v_limited, v_has_open_part;
    if v_limited and {keys.counts_as_start($job)} then
        perform {schema}.run_started($job.id, $job.started_at);
    end if;
    if v_has_open_part then
        perform {schema}.close_parts($job.id);
    end if;
end if;


-- requeued(job, now): the job of run_ended is queued again, and has its new run_at.
if $job.fair_key is not null and $job.run_at > $now then
    perform {schema}.take_turns(array[$job.id]);
end if;
if $job.gated and v_limited then
    perform {schema}.go_back($job.id, $job.run_at, $job.ends not in ('released', 'interrupted', 'suspect'));
end if;
if $job.ends = 'waiting' then
    v_waiting := v_waiting || $job.id;
elsif $job.ends in ('unavailable', 'held') then
    perform {schema}.wait_for_need($job.id, $job.started_at, $job.reason, $job.ends = 'unavailable', $job.delay_s);
    {needs.keep_delay_to_job($job)}
end if;
{deadlines.requeued($job)}


-- runs_ended(): move_jobs has requeued its jobs, and has not buried any yet.
{durable.add_gated_rows(v_gated, v_due)}


-- moved(): move_jobs has moved all of its jobs, so it is now safe to cancel others.
if v_waiting is not null then
    perform {schema}.add_wait_timers(v_waiting);
    perform {schema}.drop_given_up(v_waiting);
end if;
if exists (select from {schema}.job_after l where l.parent = any (p_ids) and l.failed = 'run') then
    perform {schema}.note_delayed_cleanups(p_ids);
    perform {schema}.drop_replaced(array(
        select m.id from unnest(p_ids, p_events) as m (id, event)
         where m.event in ('snoozed', 'waiting') or exists (select from {schema}.job_after l where l.parent = m.id and l.supersedes offset 0)));
end if;


-- blocked_due_at(job): the real due time of a job that is parked at a gate, otherwise null.
case when $job.gated then {schema}.due_at_gate($job.id) end


-- parked_since(job): when a job was parked for a dependency, otherwise null.
case when $job.run_at = {parked_at} then {schema}.lacks_since($job.id) end


-- buried(): jobs are now dead or cancelled, and their rows are in dead_letter.
--
-- Uses     the variables of bury_jobs.
-- Order    Child jobs are cancelled before failure handlers are enqueued, because those wait for them to stop. The
--          failure handlers reserve the keys before these are released.
declare
    v_has_when_dead boolean;  -- one of the kinds has a when_dead handler
begin
    if v_parked is not null then
        {needs.forget_jobs(v_parked)}
    end if;
    v_has_when_dead := exists (select from {schema}.follow_up f where f.kind = any (v_buried_kinds) and f.job ? 'job');
    if v_gated is not null then
        perform {schema}.keep_unique_keys(v_gated);
        perform {schema}.cancel_gathered(b.id) from unnest(v_gated, v_gated_statuses) as b (id, status)
          where b.status = 'cancelled'
             or p_reasons[array_position(p_ids, b.id)] = 'deadline' and not (v_has_when_dead and {schema}.must_hold(b.id))
             or v_has_when_dead and exists (select from {schema}.follow_up f where f.kind = v_buried_kinds[array_position(v_buried, b.id)]
                                          and f.job ? 'job')
                           and not {schema}.must_hold(b.id)
                           and not exists (select from {schema}.dead_letter d where d.id = b.id and {failure_handlers.awaits_choice(d)});
        if v_dead is not null then
            perform {schema}.note_diverged_children(v_dead);
            perform {schema}.blame_children(v_dead);
        end if;
    end if;
    if v_has_when_dead then
        perform {schema}.follow_up_jobs(v_buried);
    end if;
    if v_dead is not null and exists (select from {schema}.follow_up f where f.kind = any (v_dead_kinds) and f.job ? 'on_failure') then
        perform {schema}.add_alerts(v_dead);
    end if;
    if v_gated is not null or v_has_when_dead then
        perform {schema}.reserve_keys(v_buried);
        perform {schema}.reserve_for_cleanups(v_buried);
    end if;
    if v_gated is not null then
        perform {schema}.buried(b.id, b.status) from unnest(v_gated, v_gated_statuses) as b (id, status);
        perform {schema}.add_message_timers(v_gated);
    end if;
    if exists (select from {schema}.job_after l where l.parent = any (v_buried)) then
        perform {schema}.parents_ended(v_buried);
    end if;
    if exists (select from {schema}.awaited a where a.until > clock_timestamp()) then
        perform {schema}.tell_awaited(v_buried);
    end if;
end;


-- has_diverged_child(id): whether a child job of this workflow is dead because the deployed code cannot continue it.
exists (select from {schema}.job_after l
         where l.child = $id and l.failed = 'gather' and {schema}.has_diverged(l.parent) offset 0)


-- postponed(id, at): a gated job of an unknown kind is now due later, without having been claimed.
perform {schema}.go_back($id, $at, true);


-- is_replaced(job): whether other jobs do the work of this dead or cancelled one, so that a retry by filter skips it.
case when $job.headers ? {parent_header} then {schema}.was_replaced($job.id) else false end


-- orphans(ids): those of these dead or cancelled jobs whose work nothing would use after a retry of all. A set of ids.
(select o.id from {schema}.orphans($ids, null, false, false, null) o)


-- is_below_failed(id, ids): whether one of those jobs is an ancestor of this job, and is dead or cancelled.
exists (select from {schema}.workflows_above(array[$id]) a where a.workflow = any ($ids) and a.status in ('dead', 'cancelled'))


-- cancel_later(ids): record the cancellation of those dead jobs that are only suspended. A set of their ids.
{schema}.record_cancellations($ids)


-- before_retry(ids, asked): dead or cancelled jobs are about to be requeued.
--
-- Params   both are variables. Jobs that stay dead until an operator has made a choice are moved from ids to asked.
select p.ready, p.asked into $ids, $asked from {schema}.prepare_retries($ids, null, false, false, null) p;
perform {schema}.withdraw_held($ids);
{keys.drop_blocked_unique_keys($ids)}
perform {schema}.await_follow_ups($ids);
perform {schema}.await_cleanups($ids);
perform {schema}.await_compensations($ids);


-- retried(ids, gated): an operator has requeued these jobs. The gated ones are parked.
perform {schema}.take_turns(array_agg(j.id)) from {schema}.job j
 where j.id = any ($ids) and num_nonnulls(j.fair_key) = 1 having count(*) > 0;
if $gated is not null then
    perform {schema}.reopen_steps($gated);
    perform {schema}.enter_gates($gated);
end if;
perform {schema}.limit_finish($ids);
if $gated is not null then
    perform {schema}.await_turns($gated);
    perform {schema}.apply_cancellations($gated);
    perform {schema}.await_again($gated);
end if;
perform {schema}.advise_on_workflows($ids);


-- before_reschedule(job, at, left, was): a locked, queued job is about to get the due time `at`.
--
-- Params   left: the variable that receives the time from `at` to its start deadline. was: the variable that receives
--          the previous due time if the job stays parked, and null if the caller must set its run_at.
{deadlines.move_start($job, $at, $left)}
if $job.gated then
    perform {schema}.move_waits($job.id, $at);
end if;
{needs.stop_waiting($job)}
$was := case when $job.gated then {schema}.set_due($job.id, $at) end;


-- rescheduled(job): the job has its new due time.
if $job.finish_by is not null and $job.claims = 0 then  -- once it has begun, its deadline stays
    perform {schema}.limit_finish(array[$job.id]);
end if;
if $job.fair_key is not null then
    perform {schema}.take_turns(array[$job.id]);
end if;


-- edited(id, changed_lane, fair_key): an operator has edited a queued job that is not parked.
if $changed_lane and $fair_key is not null then
    perform {schema}.take_turns(array[$id]);
end if;


-- before_timers(): one supervisor is about to take the timers that are due.
perform {schema}.recall_needs();
{paused_kinds.add_timers()}


-- timer_due(): timers were taken, and each feature handles its own.
--
-- Uses     the variables of pass_notes. v_gates and v_timer_keys have the type and the key of each timer. Features add
--          the jobs that they unblock to v_admitted.
if v_gates && array[{gates}]::smallint[] then
    {keys.check_gates()}
end if;
{durable.timers_due()}
{needs.timers_due()}
{keys.place_due_jobs()}
{deadlines.timers_due()}
perform {schema}.announce_admitted(v_admitted);


-- dependency_states(): what supervisors pass on to their workers after each check of the timers.
nullif(coalesce({schema}.known_needs(), '{}') || coalesce({paused_kinds.states()}, '{}'), '{}')


-- timer_failed(aside): a timer is about to be set aside. A feature may narrow it down to one job first.
{durable.isolate_signal($aside)}


-- descendants(id): the ids of all jobs that this job has caused, directly or not.
{schema}.ids_by_cause($id)


-- filter_conditions(): the features' conditions in fits_filter, for the job x and the filter $1.
and (not $1 ? 'waits_for' or x.finished_at is null and x.gated and (
         exists (select from {schema}.gated g where g.job_id = x.id and ({gate_names})[g.gate] = $1 ->> 'waits_for'
                    and not (g.gate in ({concurrency_gate}, {rate_gate}) and {in_step}) offset 0)
      or exists (select from {schema}.step s where s.job_id = x.id and s.kind = $1 ->> 'waits_for' and s.state || '' = 'waiting'
                    and (s.until is null or s.until > now()) offset 0)))
and (not $1 ? 'step' or {durable.is_at_step(x, $1 ->> 'step')})
and {needs.filter_condition()}
and (not $1 ?| '{parent, descendants_of}' or x.id = any ($9))
and (not $1 ? 'is_gathered' or exists (
         select from {schema}.job_after l where l.parent = x.id and l.failed = 'gather' offset 0))
and (not $1 ? 'holds_order' or exists (
         select from {schema}.gated g
          where g.job_id = x.id and g.gate = {dead_gate} and coalesce(g.ordering_hold, false) and g.ordering_key is not null offset 0))
and (not $1 ? 'compensation' or x.status = 'dead' and x.headers -> {when_dead_header} ? 'held'
                                and {schema}.held_compensation(x.id) is not null)
and (not $1 ? 'no_rejected' or x.status <> 'cancelled' or not exists (
         select from {schema}.dead_letter d where d.id = x.id and d.reason = 'rejected' offset 0))
and (not $1 ? 'no_committed' or x.status <> 'dead' or not exists (
         select from {schema}.dead_letter d where d.id = x.id and d.reason = 'committed' offset 0))
and (not $1 ? 'no_replaced' or not {seam.is_replaced(x)})
and (not $1 ? 'failure' or $1 ?| '{with_blamed, kind}' or not exists (
         select from {schema}.dead_letter d where d.id = x.id and d.errors -> -1 ? 'cause' offset 0))
and (not $1 ? 'no_compensated' or not exists (
         select from {schema}.dead_letter d where d.id = x.id and {failure_handlers.is_compensated_for_child(d)} offset 0))
and (not $1 ? 'with_held' or x.status <> 'dead' or not x.headers ? {cancel_header} and {schema}.waits_for_code(x.id))
and (not $1 ? 'no_follow_ups' or not x.headers ?| array[{when_dead_of_header}, {parent_header}] or not {schema}.follows_up(x.headers))


-- find_waiting(filter, most, ids): if the filter says what jobs wait for, set `ids` to up to most + 1 such jobs.
--
-- Index    need_job_waits, gated_*_waiting, step_waiting.
declare
    c_waits_for constant text := $filter ->> 'waits_for';
begin
    if $filter ? 'need' then
        $ids := array(select n.job_id from {schema}.need_job n where n.waits and n.need = $filter ->> 'need' order by n.tries limit $most + 1);
    elsif c_waits_for = 'order' then
        $ids := array(select g.job_id from {schema}.gated g where g.gate = {order_gate} order by g.ordering_key limit $most + 1);
    elsif c_waits_for = 'concurrency' then
        $ids := array(select g.job_id from {schema}.gated g where g.gate = {concurrency_gate} order by g.concurrency_key limit $most + 1);
    elsif c_waits_for = 'rate' then
        $ids := array(select g.job_id from {schema}.gated g where g.gate = {rate_gate} order by g.rate_key limit $most + 1);
    elsif c_waits_for <> 'parents' then
        $ids := array(select s.job_id from {schema}.step s where s.state = 'waiting' and s.kind = c_waits_for order by s.began_at limit $most + 1);
    end if;
end;


-- lock_for_delete(): delete_job has not locked any job yet.
{job_logs.block_writers()}


-- ids_with_data(ids): more branches for a union, with the id and the expiry of each row that may outlive its job.
union all {results.ids_with_data($ids)}
union all {job_logs.ids_with_data($ids)}
union all {durable.ids_with_data($ids)}


-- task_label(key, tags): what names the data of a job with this unique key and these tags, if its id does not.
{celery.label($key, $tags)}


-- tasks_with_state(ids): as ids_with_data, for the data that kept_tags.task_label names.
union all {celery.kept_states($ids)}


-- before_delete(ids, not_done): these jobs are about to be deleted. not_done: those that have not succeeded.
{celery.erase($ids)}
perform {schema}.delete_held($ids);
perform {schema}.bequeath_tags($ids);
perform {schema}.release_waiting($ids, $not_done);


-- deleted(ids, errors): the rows of these jobs are deleted, and each feature erases its data about them.
--
-- Params   errors: their last errors.
{needs.erase_errors($errors)}
perform {schema}.prune_gates($ids, 0);  -- steps, links and keys
{results.erase($ids)}
{durable.erase($ids)}
{job_logs.erase($ids)}
{stacks.erase($ids)}
{cron.erase($ids)}
{causes.erase($ids)}
{needs.forget_jobs($ids)}


-- keeps_dead(id): whether retention must keep a dead or cancelled job.
{durable.keeps_dead($id)}
or {failure_handlers.keeps_dead($id)}
or {schema}.held_compensation($id) is not null
or exists (select from {schema}.gated g  -- on_dead="hold": the next job must not run until someone has decided
            where g.job_id = $id and g.gate = {dead_gate} and coalesce(g.ordering_hold, false) and g.ordering_key is not null offset 0)


-- before_prune_dead(ids, limit, links): retention has locked these jobs. Sets `links` to how many links were removed.
$links := {schema}.cancel_waiting($ids, $limit);


-- pruned_dead(ids): retention has deleted these dead or cancelled jobs.
{durable.pruned_dead($ids)}
{cron.erase($ids)}
perform {schema}.prune_gates($ids, 0);


-- prune(now, keep, limit): the features' retention tasks, as `when` branches of prune_piece.
--
-- A branch returns its count, or ends with the statement whose rows count. Its name must be in PRUNED (constants.py).
{keys.prune($limit)}
{durable.prune($limit)}
{celery.prune($now, $limit)}
{results.prune($now, $limit)}
{job_logs.prune($now, $limit)}
{needs.prune($now, $limit)}
{causes.prune($keep, $limit)}


-- prune_small_tables(now): retention for tables that are too small for a task of their own.
{stacks.prune($now)}
{keys.prune_scans($now)}
