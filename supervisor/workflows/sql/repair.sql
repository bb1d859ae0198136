-- Operator commands for repairing a workflow: retrying from a step, and supplying a step's result ("answering" it).
-- One sequence orders the events of a job: step.place is the number of the call, and step.seen that of its delivery.

-- acted_on: whether the job began another step after its handler saw this step's outcome. Internal.
--
-- Release 0.2.0 does not record when a handler saw an outcome, so timestamps decide for its rows.
create or replace function {schema}.acted_on(p_step {schema}.step) returns boolean
language sql stable as $fn$
    select exists (
        select from {schema}.step s
         where s.job_id = p_step.job_id and s.kind <> 'branch' and s.place > p_step.place
           and case when p_step.origin is null then s.began_at >= coalesce(p_step.ended_at, '-infinity')
                    else p_step.seen > 0 and s.place > p_step.seen end)
$fn$;

-- answerable: whether answer_step may set this step's outcome. Internal.
create or replace function {schema}.answerable(p_step {schema}.step) returns boolean
language sql stable as $fn$
    select p_step.kind in ('step', 'transaction')
           and case when p_step.state <> 'done' or p_step.again = 'answer' then true
                    when p_step.again = 'answered' then not {schema}.acted_on(p_step)
                    else false end
$fn$;

-- named_step: look up the step that an operator refers to. Internal.
--
-- Params   p_step: the step's name, followed by '#' and a number if the name was used several times. p_to_answer: only
--          steps that can be answered.
-- Errors   22023 if there is no such step. The message lists the steps that exist.
create or replace function {schema}.named_step(p_id bigint, p_step text, p_to_answer boolean) returns {schema}.step
language plpgsql stable as $fn$
declare
    v_step      {schema}.step;
    v_labels    text;
    c_max_shown constant integer := 10;
    v_omitted   bigint;
    v_in_doubt  boolean;
    v_undone    text;
begin
    select s.* into v_step from {schema}.step s
     where s.job_id = p_id and s.kind <> 'branch' and (s.name || '#' || s.number = p_step or s.name = p_step and s.number = 1)
     order by p_to_answer and not {schema}.answerable(s), s.name = p_step limit 1;
    if found and (not p_to_answer or {schema}.answerable(v_step)) then
        return v_step;
    elsif v_step.again = 'answered' then
        raise exception 'job % has already used the answer for step % in later steps, so it cannot be changed: '
                        'a retry from the step repeats it and all later ones. Preview that with `supervisor jobs retry % --dry-run --from STEP`',
              p_id, translate(quote_literal(p_step), E'\r\n', '  '), p_id using errcode = '22023';
    end if;
    select string_agg(x.label, ', ' order by x.ord) filter (where x.ord <= c_max_shown), count(*) - c_max_shown, bool_and(x.in_doubt)
      into v_labels, v_omitted, v_in_doubt
      from (select s.name || case when s.number > 1 then '#' || s.number else '' end as label,
                   s.state = 'begun' and s.again is distinct from 'answer' as in_doubt,
                   row_number() over (order by s.place, s.name, s.number) as ord
              from {schema}.step s
             where s.job_id = p_id and s.kind <> 'branch' and (not p_to_answer or {schema}.answerable(s))) x;
    select string_agg(u.name, ', ' order by u.name) into v_undone
      from (select jsonb_object_keys(d.headers -> {undone_header}) as name from {schema}.dead_letter d
             where d.id = p_id and jsonb_typeof(d.headers -> {undone_header}) = 'object' limit c_max_shown) u;
    raise exception 'job % has no step %', p_id,
          case when v_labels is null then case when p_to_answer then 'in doubt: retry it instead'
                                             when v_undone is null then 'yet' else quote_literal(p_step) end
               else quote_literal(p_step)
                    || case when not p_to_answer then '' when v_in_doubt then ' in doubt' else ' that can be answered' end
                    || ', only ' || translate(v_labels, E'\r\n', '  ')
                    || case when v_omitted > 0 then ' and ' || v_omitted || ' more' else '' end end
          || coalesce('. A failure handler has compensated ' || translate(v_undone, E'\r\n', '  ')
                      || ', which discards each such step and its dependent steps. A plain retry runs them again', '')
          using errcode = '22023';
end
$fn$;

-- reopen_steps: prepare the steps of jobs that an operator has retried. Internal; called by retry_job.
--
-- Failures that the handler caught stay recorded, so the replay takes the same path. Only the fatal one is retried.
create or replace function {schema}.reopen_steps(p_ids bigint[]) returns void
language plpgsql as $fn$
begin
    update {schema}.step s
       set again = case when s.again = 'retry' then 'next' else s.again end, failures = 0
     where s.job_id = any (p_ids) and (s.state = 'begun' or s.again in ('retry', 'next'));
    update {schema}.step s set not_before = null where s.job_id = any (p_ids) and s.not_before is not null;
    -- Release 0.2.0 does not flag the wait whose failure killed the job. The cause may be gone by now: a signal may
    -- have arrived late, or a child job may have been retried.
    with fatal_waits as materialized (
        select s.job_id, s.name, s.number, s.jobs is null as restarts from {schema}.step s
         where s.job_id = any (p_ids) and s.state = 'failed' and s.origin is null and not {schema}.acted_on(s)),
    forgotten as (
        delete from {schema}.step s using fatal_waits l where l.restarts and s.job_id = any (p_ids) and (s.job_id, s.name, s.number) = (l.job_id, l.name, l.number))
    update {schema}.step s set state = 'waiting', ended_at = null
      from fatal_waits l where not l.restarts and s.job_id = any (p_ids) and (s.job_id, s.name, s.number) = (l.job_id, l.name, l.number);
end
$fn$;

-- move_waits: adjust a queued job's steps to its new due time p_at. Internal; the caller has locked the job.
--
-- Sooner   Its earliest sleep or step backoff ends by p_at. Timeouts are not shortened, because that would fail a wait.
-- Later    No signal, message or child job makes it due before p_at.
create or replace function {schema}.move_waits(p_id bigint, p_at timestamptz) returns void
language plpgsql as $fn$
begin
    update {schema}.step s set until = p_at
      from ({durable.first_pause(p_id)}) first
     where s.job_id = p_id and s.name = first.name and s.number = first.number and s.until > p_at;
    update {schema}.step s set not_before = p_at where s.job_id = p_id and s.state in ('waiting', 'woken');
end
$fn$;

-- leave_steps: move the steps at these places to past_step, for a job that is not running. Their messages can be
-- received again, and their stream chunks are retracted. Internal.
--
-- Params   p_follow_up: as in past_step. If it is null, the steps' values are dropped and only their keys are kept.
-- Plans    `is true` makes the server hash a list, however long it is, instead of joining it.
create or replace function {schema}.leave_steps(p_id bigint, p_places integer[], p_follow_up bigint) returns void
language plpgsql {pinned_scans} as $fn$
declare
    v_now     constant timestamptz := clock_timestamp();
    v_members bigint[];
    v_names   text[];
    v_numbers integer[];
begin
    update {schema}.step s set value = null where p_follow_up is null and s.job_id = p_id and (s.place in (select unnest(p_places))) is true;
    with deleted as (delete from {schema}.step s where s.job_id = p_id and (s.place in (select unnest(p_places))) is true returning s.*),
    archived as (
        insert into {schema}.past_step ({step_columns}, left_at, follow_up, renewed)
        select {step_columns}, v_now, p_follow_up, false from deleted
         where kind in ('step', 'transaction', 'jobs') or kind <> 'branch' and p_follow_up is not null),
    returned as (
        update {schema}.message m set taken = false, step = null
         where m.job_id = p_id and ((m.topic, m.step) in (select g.name, g.number from deleted g where g.kind = 'message')) is true)
    select array(select unnest(g.jobs) from deleted g), array_agg(d.name order by d.place), array_agg(d.number order by d.place)
      into v_members, v_names, v_numbers from deleted d where d.kind = 'step';
    perform {schema}.take_back_step(p_id, s.name, s.number) from unnest(v_names, v_numbers) as s (name, number);
    update {schema}.message m set next_ids = null where m.job_id = p_id and not m.taken and m.step is not null;  -- returned ones come first
    perform {schema}.mark_replaced(p_id, v_members);
    if exists (select from {schema}.job_after l where l.child = p_id) then  -- it reads all steps, and a saga calls this for each
        perform {schema}.drop_gathered(p_id);
    end if;
end
$fn$;

-- discard_message: delete a message of a job that is not running. Internal.
--
-- If the job has received it and begun no step since, it waits for another message in its place.
-- Returns  outcome: discarded, running or unknown. step: the step that still has the message as its recorded value.
-- Rights   as retry_job.
create or replace function {schema}.discard_message(p_id bigint, p_message bigint, out outcome text, out step text)
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
declare
    v_message   {schema}.message;
    v_step      {schema}.step;
begin
    perform from {schema}.dead_letter d where d.id = p_id for update;
    if (select j.lease from {schema}.job j where j.id = p_id for update) is not null then
        outcome := 'running';
        return;
    end if;
    delete from {schema}.message m where m.job_id = p_id and m.id = p_message returning m.* into v_message;
    outcome := case when found then 'discarded' else 'unknown' end;
    select s.* into v_step from {schema}.step s
     where (s.job_id, s.name, s.number) = (p_id, v_message.topic, v_message.step) and s.state = 'done' and s.seen is distinct from {abandoned};
    if not found then
        return;
    elsif exists (select from {schema}.step s where s.job_id = p_id and s.kind <> 'branch' and s.place > v_step.place) then
        step := {schema}.step_label(v_step.name, v_step.number);
    else
        perform {schema}.leave_steps(p_id, array(select s.place from {schema}.step s where s.job_id = p_id and s.place >= v_step.place), null);
    end if;
end
$fn$;

-- prepare_retries: carry out the plans for these jobs (features/failure_handlers/sql/retry_plan.sql). Internal; a further call
-- for the jobs that are ready changes nothing.
--
-- Returns  ready: the jobs to requeue. asked: those that stay dead until an operator has chosen.
-- Links    A child job that is retried belongs to its gather again, and so is cancelled with it. Failure handlers that
--          waited for it to stop already have a timer, and must not wait for its new run. If its gather is gone, it
--          loses its link, or it would count as still stopping.
-- Locks    the dead_letter rows of the jobs, in id order.
create or replace function {schema}.prepare_retries(
    p_ids bigint[], p_step text, p_from_start boolean, p_new_keys boolean, p_dependent text, out ready bigint[], out asked bigint[]
) language plpgsql {pinned_joins} as $fn$
declare
    v_replaced bigint[];
    r          record;
begin
    ready := array(select d.id from {schema}.dead_letter d where d.id = any (p_ids) and d.reason <> 'committed' order by d.id for update);
    if p_step is not null then
        perform {schema}.named_step(i.id, p_step, false) from unnest(ready) as i (id);
    end if;
    if cardinality(p_ids) > 1 then
        ready := array(select unnest(ready) except select unnest({schema}.refused_with_workflow(p_ids, p_step, p_from_start, p_new_keys, p_dependent)));
    end if;
    for r in select * from {schema}.retry_plans(ready, p_step, p_from_start, p_new_keys, p_dependent) loop
        if r.replaced then
            v_replaced := v_replaced || r.id;
            continue;
        end if;
        update {schema}.dead_letter d set headers = d.headers - {dependent_header} || jsonb_strip_nulls(jsonb_build_object({dependent_header}, r.note))
         where d.id = r.id and d.headers -> {dependent_header} is distinct from r.note;
        if r.asks then
            perform {schema}.ask_operator(r.id);
            asked := asked || r.id;
        elsif r.from_place is not null then
            perform {schema}.leave_steps(r.id, array(select s.place from {schema}.step s where s.job_id = r.id and s.place >= r.from_place), null);
            if r.new_keys then
                update {schema}.past_step s set renewed = true where s.job_id = r.id;
                update {schema}.dead_letter d set headers = jsonb_build_object({undone_header}, '{}'::jsonb) || d.headers where d.id = r.id;
            end if;
        end if;
    end loop;
    ready := array(select unnest(ready) except select unnest(asked || v_replaced));
    delete from {schema}.job_after l
     where l.parent = any (ready) and l.failed = 'run'
       and exists (select from {schema}.job j where j.id = l.child and j.headers ? {when_dead_of_header} offset 0);
    update {schema}.job_after l set withdrawn = null
     where l.parent = any (ready) and l.withdrawn
       and exists (select from {schema}.step s where s.job_id = l.child and {durable.is_open_gather(s)} and l.parent = any (s.jobs) offset 0);
    delete from {schema}.job_after l where l.parent = any (ready) and l.withdrawn;
end
$fn$;

-- retry_workflows: retry_job with the options for workflows. Internal.
--
-- Params   p_step, p_new_keys: as in retry_job_from. p_from_start: whether all steps are repeated. p_dependent: keep,
--          repeat, or null to ask (core/features/failure_handlers/sql/dependent_work.sql).
-- Rights   as retry_job.
create or replace function {schema}.retry_workflows(p_ids bigint[], p_step text, p_from_start boolean, p_new_keys boolean, p_dependent text)
returns setof bigint
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
declare
    v_jobs record;
begin
    select * into v_jobs from {schema}.prepare_retries(p_ids, p_step, p_from_start, p_new_keys, p_dependent);
    return query select unnest(v_jobs.asked) union all select * from {schema}.retry_job(v_jobs.ready);
end
$fn$;

-- retry_job_from: retry a dead or cancelled workflow from a given step. Earlier steps keep their recorded results.
--
-- Params   p_step: as in named_step; null: from the beginning. p_new_keys: whether the repeated steps get new
--          idempotency keys, so that providers perform them again.
-- Returns  the id; no row if the job is not dead or cancelled.
-- Rights   as retry_job.
create or replace function {schema}.retry_job_from(p_id bigint, p_step text, p_new_keys boolean) returns setof bigint
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
begin
    return query select * from {schema}.retry_workflows(array[p_id], p_step, p_step is null, p_new_keys, null);
end
$fn$;

-- retry_job_from, keeping the existing idempotency keys.
create or replace function {schema}.retry_job_from(p_id bigint, p_step text) returns setof bigint
language sql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
    select * from {schema}.retry_job_from(p_id, p_step, false)
$fn$;

-- answer_step: record the outcome of a dead workflow's step by hand, and retry the workflow.
--
-- Steps    a step or transaction that failed, whose outcome is unknown, or whose result cannot be stored or read. You
--          can change your answer until the workflow has used it to begin another step.
-- Params   p_step: the step's name. For a repeated name, add `#` and the number, as in `ship#2`. p_value: the result
--          that the step should return. p_again: pass true instead of a value if the step had no effect and must run
--          again.
-- Returns  the job's id, or no row if the job is not dead or cancelled.
-- Rights   as retry_job.
create or replace function {schema}.answer_step(p_id bigint, p_step text, p_value json default null, p_again boolean default false)
returns setof bigint
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
declare
    v_step {schema}.step;
begin
    if p_again = (p_value is not null) then
        raise exception 'say either what the step returned, or that it must run again' using errcode = '22023';
    end if;
    perform {schema}.check_value(p_value);
    perform from {schema}.dead_letter d where d.id = p_id and d.reason <> 'committed' for update;
    if not found then
        return;
    end if;
    v_step := {schema}.named_step(p_id, p_step, true);
    if p_again then
        perform {schema}.take_back_step(p_id, v_step.name, v_step.number);
    end if;
    if p_again and v_step.origin is null then
        delete from {schema}.step s where s.job_id = p_id and s.name = v_step.name and s.number = v_step.number;
    else
        -- The row keeps its origin, so that the same branch of the handler finds it, with the same idempotency key.
        update {schema}.step s
           set state = case when p_again then 'failed' else 'done' end, again = case when p_again then 'next' else 'answered' end,
               value = p_value, seen = null, until = null, ended_at = clock_timestamp(),
               last_error = coalesce(s.last_error, case when p_again then 'an operator reported that the step had no effect' end)
         where s.job_id = p_id and s.name = v_step.name and s.number = v_step.number;
    end if;
    return query select * from {schema}.retry_job(array[p_id]);
end
$fn$;
