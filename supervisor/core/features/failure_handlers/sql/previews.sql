-- What an operator's command would do to the steps of workflows. Each function returns a row per job, step and effect,
-- and core/control/consequences.py has the words for each effect.
--
-- The place of a step is its position in the order in which the job began its steps. A step of kind `jobs` is a gather.
-- In job_after, `child` waits for `parent`, so a workflow is the `child` of the jobs that it gathers.
--
-- What must hold   A command reverses, repeats or brings forward a recorded step only if a row names it or its child
--                  jobs. tests/workflows/ledger checks that on random programs.
--                  Nothing here changes anything. The decisions come from the functions and blocks that the commands use.

-- reversed_steps: what the failure handlers of these jobs would compensate. Internal.
--
-- Params   p_sure: whether the jobs end now. Otherwise they may fail later, after they have repeated their past steps.
create or replace function {schema}.reversed_steps(p_ids bigint[], p_sure boolean)
returns table (id bigint, step text, place integer, effect text)
language plpgsql stable as $fn$
#variable_conflict use_column
begin
    return query
    select i.id, case when f.job ? 'compensates' then s.name::text end, -s.place,
           case when not f.job ? 'compensates' then case when p_sure then 'handler' else 'parent_handler' end
                when not p_sure then 'parent_compensated'
                when case when s.kind = 'jobs' then {schema}.ended_gather(s.job_id, s.jobs, case when s.state = 'done' then s.value end) -> 'succeeded' = 'true' else s.state = 'done' end
                then 'compensated' else 'maybe_compensated' end
      from (select x.id, case when exists (select from {schema}.step g where g.job_id = x.id and g.kind = 'jobs' offset 0)
                              then {schema}.names_of_steps(x.id) else '{}' end
              from unnest(p_ids) as x (id) offset 0) i (id, steps_only)
     cross join lateral (select {step_columns} from {schema}.step x where x.job_id = i.id
                          union all
                         select {step_columns} from {schema}.past_step x
                          where x.job_id = i.id and not p_sure offset 0) s
     cross join lateral (select x.job from {schema}.follow_up x where x.kind = {schema}.kind_of_ended(i.id) and x.job ? 'job' offset 0) f
     cross join lateral (select s.state = 'done' or s.kind = 'jobs' or {durable.was_interrupted(s)}) e (may_have_effect)
     where (s.kind = 'step' or s.kind = 'jobs' and f.job ? 'compensates' or s.kind = 'transaction' and (s.state = 'done' or not p_sure))
       and s.origin is distinct from {forgotten_origin}
       and (s.kind <> 'jobs' or s.name <> all (i.steps_only))
       and (not f.job ? 'compensates'
            or {failure_handlers.compensates(f.job, s.name, not p_sure or e.may_have_effect)});
    return query
    select e.id, e.step, e.place, case when p_sure or e.step is null then e.effect else 'parent_compensated' end
      from (select x.id from unnest(p_ids) as x (id) where case when {failure_handlers.has_gathered(x.id)} then {schema}.is_saga(x.id) end offset 0) i
     cross join lateral jsonb_array_elements({schema}.child_sagas(
           {schema}.ended_steps(i.id, {max_ended_bytes}) || jsonb_build_object('id', i.id, 'kind', {schema}.kind_of_ended(i.id)))) as s (entry)
     cross join lateral {schema}.saga_effects(s.entry, null) e;
end
$fn$;

-- cancelled_with: the descendants that are cancelled when these workflows stop waiting for their child jobs. Internal.
--
-- Params   p_spared: child jobs that are not affected.
create or replace function {schema}.cancelled_with(p_ids bigint[], p_spared bigint[]) returns bigint[]
language plpgsql stable as $fn$
declare
    v_cancelled  bigint[] := '{}';
    v_generation bigint[] := p_ids;
begin
    while v_generation <> '{}' loop
        v_generation := array(
            select m.id from {schema}.awaited_members(v_generation) m
             where m.own and not exists (select from unnest({schema}.gatherers(m.id)) as w (id)
                                          where w.id <> m.workflow and w.id <> all (p_ids || v_cancelled))
            except select unnest(p_spared || v_cancelled));
        v_cancelled := v_cancelled || v_generation;
    end loop;
    return v_cancelled;
end
$fn$;

-- ending_with: these cancelled jobs, and those that are cancelled in turn, as child jobs or for a prerequisite. Internal.
create or replace function {schema}.ending_with(p_ids bigint[]) returns bigint[]
language plpgsql stable as $fn$
declare
    v_cancelled bigint[] := '{}';
begin
    while p_ids <> '{}' loop
        p_ids := p_ids || {schema}.cancelled_with(p_ids, v_cancelled || p_ids);
        v_cancelled := v_cancelled || p_ids;
        p_ids := array(select l.child from {schema}.job_after l
                        where l.parent = any (p_ids) and l.failed = 'cancel' and exists (select from {schema}.job j where j.id = l.child offset 0)
                       except select unnest(v_cancelled));
    end loop;
    return v_cancelled;
end
$fn$;

-- failing_with: the jobs that fail, unless they handle it, because the child jobs p_lost do not succeed. Internal.
--
-- Params   p_retried: dead workflows that count as queued. p_ended: workflows that end anyway.
-- Returns  the workflows that wait for those jobs, recursively, and the child jobs of their other gathers.
--          Also the unfinished child sagas that they reverse if those succeed first.
create or replace function {schema}.failing_with(p_lost bigint[], p_retried bigint[], p_ended bigint[]) returns bigint[]
language plpgsql stable as $fn$
declare
    v_failing  bigint[] := '{}';
    v_siblings bigint[] := '{}';  -- a gather fails only when all of its jobs have ended
    v_members  bigint[];
begin
    while p_lost <> '{}' loop
        with members as materialized (
            select w.id, s.place, unnest(s.jobs) as member
              from (select l.child from {schema}.job_after l
                     where l.parent = any (p_lost) and l.failed = 'gather' and exists (select from {schema}.job j where j.id = l.child offset 0)
                     union select unnest(p_retried) except select unnest(p_ended || v_failing)) w (id)
             cross join lateral (select x.place, x.jobs from {schema}.step x where x.job_id = w.id and {durable.is_open_gather(x)} offset 0) s)
        select array_agg(distinct m.id), array_agg(m.member) into p_lost, v_members from members m
         where ((m.id, m.place) in (select x.id, x.place from members x where (x.member in (select unnest(p_lost))) is true)) is true;
        v_failing := v_failing || p_lost;
        v_siblings := v_siblings || v_members;
    end loop;
    return array(
        with recursive sagas (id) as (
            select unnest(v_failing)
             union
            select c.id from sagas w
             cross join lateral (select f.job -> 'compensates' from {schema}.follow_up f
                                  where f.kind = {schema}.kind_of_ended(w.id) and f.job ? 'compensates' offset 0) f (names)
             cross join lateral (select x.jobs from {schema}.step x
                                  where x.job_id = w.id and x.kind = 'jobs'
                                    and (not f.names ? x.name or x.name = any ({schema}.names_of_steps(w.id))) offset 0) s
             cross join lateral (select j.id, j.headers from {schema}.job j where j.id = any (s.jobs)
                                  union all
                                 select d.id, d.headers from {schema}.dead_letter d where d.id = any (s.jobs) and d.id = any (p_retried) offset 0) c
             where {failure_handlers.parent_of(c)} = w.id and c.id <> all (p_ended) and {schema}.is_saga(c.id))
        select s.id from sagas s) || {schema}.cancelled_with(
        array(select w.id from unnest(v_failing) as w (id) join {schema}.follow_up f on f.kind = {schema}.kind_of_ended(w.id) where f.job ? 'job'),
        v_siblings || v_failing || p_ended);
end
$fn$;

-- cancel_effects: what cancelling exactly these queued or running jobs would compensate. Internal.
create or replace function {schema}.cancel_effects(p_ids bigint[]) returns table (id bigint, step text, place integer, effect text)
language plpgsql stable as $fn$
begin
    return query select * from {schema}.reversed_steps(
        array(select j.id from {schema}.job j where j.id = any (p_ids) and j.gated and not {failure_handlers.has_pending_when_dead(j)}), true);
end
$fn$;

-- follow_up_effects: what those of the jobs that are failure handlers have yet to compensate, unless they are held. Internal.
create or replace function {schema}.follow_up_effects(p_ids bigint[]) returns table (id bigint, step text, place integer, effect text)
language plpgsql stable as $fn$
declare
    r record;
begin
    for r in
        select x.id, x.payload, {failure_handlers.ended_of(x)} as ended
          from (select j.id, j.payload, j.headers from {schema}.job j where j.id = any (p_ids)
                 union all select d.id, d.payload, d.headers from {schema}.dead_letter d where d.id = any (p_ids)) x
         where x.headers ? {when_dead_of_header}
    loop
        continue when exists (select from {schema}.dead_letter d
                               where d.id = r.ended and d.headers -> {when_dead_header} @> jsonb_build_object('id', r.id, 'held', true));
        return query
        select r.id, c.name, 0, case when c.finished then 'compensated' else 'maybe_compensated' end from {schema}.pending_compensations(r.id) c
         where c.finished is not null
         union all
        select e.* from {schema}.sagas_of_follow_up(r.id) s, {schema}.saga_effects(s.entry, r.id) e where s.outcome is null
         union all
        select r.id, null, 0, 'handler' from jsonb_each(r.payload) a
         where (a.value -> 'steps' <> '[]' or a.value -> 'unfinished' <> '[]')
           and not exists (select from {schema}.follow_up f where f.kind = a.value ->> 'kind' and f.job ? 'compensates');
    end loop;
end
$fn$;

-- repeated_messages: the topics on which the workflow p_id gets a message again under a plan of retry_plan. Internal.
--
-- That includes a recorded message after which the workflow has failed without finishing another step.
create or replace function {schema}.repeated_messages(p_id bigint, p_from integer, p_pending bigint) returns table (topic text, place integer)
language plpgsql stable as $fn$
begin
    if not exists (select from {schema}.message m where m.job_id = p_id) then
        return;
    end if;
    return query
    select s.name::text, min(s.place) from {schema}.past_step s
     where s.job_id = p_id and s.kind = 'message' and s.state = 'done'
       and s.ended_at >= (select m.sent_at from {schema}.message m
                           where m.job_id = p_id and m.topic = s.name and not m.taken and m.step is null order by m.topic, m.id limit 1)
     group by s.name
     union all
    select s.name::text, s.place
      from {schema}.pending_places(p_id, p_pending) p, {schema}.message m
     cross join lateral (select x.* from {schema}.step x where (x.job_id, x.name, x.number) = (p_id, m.topic, m.step) offset 0) s
     where m.job_id = p_id and s.state = 'done'
       and (s.place >= p_from or coalesce(s.place = any (p.superseded), s.place > p.undone[1])
            or s.place = (select max(x.place) from {schema}.step x where x.job_id = p_id and x.kind <> 'branch' and x.state = 'done')
               and exists (select from {schema}.dead_letter d
                            where d.id = p_id and d.reason in ('attempts', 'no_retry', 'cancel', 'rejected') and not {schema}.has_diverged(p_id)));
end
$fn$;

-- deadline_effects: the deadlines that pass if these jobs wait until p_at, also those of their workflows. Internal.
create or replace function {schema}.deadline_effects(p_ids bigint[], p_at timestamptz)
returns table (id bigint, step text, place integer, effect text)
language plpgsql stable as $fn$
declare
    v_overdue_ids bigint[] := array(  -- the deadline of a job that has not begun moves with it
        with recursive delayed (id, is_moved) as (
            select j.id, j.claims = 0 from {schema}.job j where j.id = any (p_ids) and j.lease is null
             union
            select l.child, false from delayed d
             cross join lateral (select x.child from {schema}.job_after x where x.parent = d.id and x.withdrawn is null offset 0) l)
        select d.id from delayed d
         where exists (select from {schema}.job j where j.id = d.id and j.finish_by <= p_at offset 0)
         group by d.id having not bool_or(d.is_moved));
begin
    if v_overdue_ids = '{}' then
        return;
    end if;
    return query select unnest(v_overdue_ids), null::text, 0, 'past_deadline';
    v_overdue_ids := {schema}.ending_with(v_overdue_ids);
    return query
    select e.id, e.step, e.place, case when e.step is null then e.effect else 'deadline_compensated' end from {schema}.cancel_effects(v_overdue_ids) e
     union all
    select * from {schema}.reversed_steps({schema}.failing_with(v_overdue_ids, '{}', v_overdue_ids), false);
end
$fn$;

-- retry_effects: the effects of retry_workflows, also on the child jobs that the workflows requeue or replace. Internal.
create or replace function {schema}.retry_effects(p_ids bigint[], p_step text, p_from_start boolean, p_new_keys boolean, p_dependent text)
returns table (id bigint, step text, place integer, effect text)
language plpgsql stable as $fn$
#variable_conflict use_column
declare
    r            record;
    v_retried    bigint[] := '{}';  -- workflows that run again
    v_still_dead bigint[] := '{}';  -- jobs that stay dead
    v_members    bigint[] := '{}';  -- the child jobs that those workflows go on to wait for
    v_requeued   bigint[] := p_ids;
    v_ended      bigint[] := '{}';
    v_child_ids  bigint[];
    v_diverged   bigint[];
    v_from       jsonb := '{}';     -- the from_place of those workflows that have one, by id
    v_cancelled  bigint[] := array(select d.id from {schema}.dead_letter d where d.id = any (p_ids) and d.headers ? {cancel_header});
begin
    if v_cancelled <> '{}' then  -- their child jobs end with them, also those that are retried now
        loop
            v_ended := {schema}.ending_with(v_cancelled);
            v_child_ids := array(select d.id from {schema}.dead_letter d
                             where d.id = any (p_ids) and d.id <> all (v_cancelled) and {failure_handlers.parent_of(d)} = any (v_ended)
                               and exists (select from {schema}.job_after l where l.parent = d.id and l.withdrawn is null and l.failed = 'gather' offset 0));
            exit when v_child_ids = '{}';
            v_cancelled := v_cancelled || v_child_ids;
        end loop;
        return query select unnest(v_cancelled), null::text, 0, 'cancelled_instead';
        return query select * from {schema}.reversed_steps(v_cancelled, true);
        p_ids := array(select unnest(p_ids) except select unnest(v_cancelled));
    end if;
    for r in
        with recursive plans (id, replaced, from_place, new_keys, asks, note, pending, effect_prefix) as (
            select p.*, '' from {schema}.retry_plans(p_ids, p_step, p_from_start, p_new_keys, p_dependent) p
             union all
            select c.id, false, p.*, 'child_' from plans w
             cross join lateral {schema}.resumed_members(w.id, w.from_place, w.pending) g
             cross join lateral (select unnest({schema}.cancelled_members(g.workflow, g.members) || {schema}.resumable_members(g.workflow, g.members))
                                 except select unnest(p_ids)) c (id)
             cross join lateral {schema}.retry_plan(c.id, null, false, false, case when 'true' = case when g.workflow = w.id then w.note -> 'chosen' else (
                   select j.headers -> {dependent_header} -> 'chosen' from {schema}.job j where j.id = g.workflow) end then 'keep' end) p
             where not (w.asks or w.replaced))
        select * from plans
    loop
        if r.replaced or r.asks then
            v_still_dead := v_still_dead || r.id;
            return query select r.id, case when not r.replaced then s.name::text end, 0,
                                case when r.replaced then 'replaced' else r.effect_prefix || 'undecided' end
                           from (select) single_row left join {schema}.step s on s.job_id = r.id and s.place = (r.note ->> 'place')::integer;
            continue;
        end if;
        v_retried := v_retried || r.id;
        return query
        select d.id, null::text, 0, case when d.status = 'dead' then 'with_workflow' else 'cancelled_with_workflow' end
          from {schema}.dead_letter d
         where r.effect_prefix <> '' and d.id = r.id and not exists (select from {schema}.job j where j.unique_key = d.unique_key offset 0)
         union all
        select r.id, s.name, s.place,
               r.effect_prefix || case when s.pending then 'compensated_and_repeated' when s.kind = 'jobs' then 'new_children'
                               when s.new_key then 'new_key' when s.kind = 'transaction' then 'writes_again'
                               when s.resumed then 'resumed' else 'same_key' end
          from {schema}.steps_to_repeat(r.id, r.from_place, r.new_keys, r.pending) s where s.finished or s.new_key or s.resumed
         union all
        select r.id, w.name, w.place, case when w.kind = 'jobs' then 'children_kept' else 'kept' end
          from {schema}.dependent_steps(r.id, r.pending, r.from_place) w
         union all
        select r.id, m.topic, m.place, r.effect_prefix || 'message_again' from {schema}.repeated_messages(r.id, r.from_place, r.pending) m
         union all
        select r.id, null, null, 'handler_pending' where r.pending is not null
           and not exists (select from {schema}.follow_up f where f.kind = {schema}.kind_of_ended(r.id) and f.job ? 'compensates');
        v_child_ids := array(select unnest(s.jobs) from {schema}.resumed_gathers(r.id, r.from_place, r.pending) s);
        if v_child_ids <> '{}' then
            v_members := v_members || v_child_ids;
        end if;
        if r.from_place is not null then
            v_from := v_from || jsonb_build_object(r.id, r.from_place);
            v_ended := v_ended || {schema}.cancelled_with(array[r.id], v_child_ids);
        end if;
    end loop;
    return query select * from {schema}.cancel_effects(v_ended);

    -- A cancelled child job that is still running is compensated when it stops, and then requeued.
    return query
    select j.id, null::text, 0, 'cancelled_with_workflow' from {schema}.job j
     where j.id = any (v_members) and j.cancel_at is not null
       and exists (select from {schema}.job_after l where l.parent = j.id and l.child + 0 = {failure_handlers.parent_of(j)} and l.withdrawn offset 0)
     union all
    select e.id, e.step, e.place,
           case when e.effect = 'handler' then 'handler_pending' when e.step is null then e.effect else 'child_compensated_and_repeated' end
      from {schema}.cancel_effects(array(select j.id from {schema}.job j where j.id = any (v_members) and j.cancel_at is not null)) e;

    -- A deleted child job has no link. A workflow with a diverged child fails too, but its when_dead job is held.
    v_requeued := array(select d.id from {schema}.dead_letter d where d.id = any (p_ids || v_retried) and d.reason <> 'committed'
                        except select unnest(v_still_dead));
    select array_agg(m.id) filter (where not m.diverged), array_agg(m.id) filter (where m.diverged) into v_child_ids, v_diverged
      from (select x.id, x.id = any (v_still_dead) or {schema}.has_diverged(x.id) as diverged
              from (select unnest(v_members) except select unnest(v_requeued)) x (id)
             where exists (select from {schema}.dead_letter d where d.id = x.id offset 0)
                or not exists (select from {schema}.job_after l where l.parent = x.id and l.failed = 'gather' offset 0)) m;
    return query
    select s.job_id, s.name::text, s.place, 'lacks_child' from {schema}.step s
     where s.job_id = any (v_retried) and {durable.is_open_gather(s)} and s.jobs && (v_child_ids || v_diverged)
     union all
    select d.id, null, 0, 'needs_id' from {schema}.dead_letter d
     where d.id = any (v_child_ids || v_diverged) and d.id <> all (v_still_dead || v_cancelled) and d.reason <> 'committed'
     union all
    select w.id, null, 0, 'workflow_stays' from {schema}.workflows_to_resume(array(select unnest(p_ids) except select unnest(v_still_dead))) as w (id)
     where w.id <> all (v_requeued || v_still_dead)
     union all
    select * from {schema}.reversed_steps({schema}.failing_with(v_child_ids || v_cancelled, v_retried, v_ended), false);

    return query
    select e.* from (select unnest(v_retried)
                      union select {failure_handlers.parent_of(d)} from {schema}.dead_letter d where d.id = any (v_requeued)) i (id)
     cross join lateral (select d.id, d.last_error, d.headers from {schema}.dead_letter d where d.id = i.id offset 0) w
     cross join lateral (
           select x.name, x.number, x.place, x.jobs from {schema}.step x
            where x.job_id = w.id and {failure_handlers.is_fatal_recorded_gather(x, w)} and (x.place >= (v_from ->> w.id::text)::integer) is not true
              and (x.name, x.number) not in (
                  select c.name collate "C", c.number from {schema}.pending_compensations({schema}.pending_follow_up(w.headers)) c) offset 0) s
     cross join lateral (
           select w.id, {schema}.step_label(s.name, s.number), s.place, 'stays_failed'
            union all
           select m.id, null, 0, 'not_awaited' from (select unnest(s.jobs) intersect select unnest(v_requeued)) m (id)) e;

    return query select * from {schema}.follow_up_effects(v_requeued);
    return query
    select d.id, null::text, 0, 'duplicate' from {schema}.dead_letter d
     where d.id = any (v_requeued) and d.headers ? {parent_header} and ({schema}.was_replaced(d.id) or p_from_start and {failure_handlers.parent_of(d)} = any (v_retried));
end
$fn$;

-- all_effects: what a command would do to the steps of these jobs and of related workflows. Internal.
--
-- Params   p_command: retry, cancel, delete, compensate or reschedule. p_options: those of retry_workflows or
--          reschedule_job, without the prefix, and with the delay in seconds. skip_orphans: as in RetryJobs.
--          skip_compensation: as in CancelJobs.
-- Returns  place: orders the steps of a job as they are affected.
-- Locks    none.
create or replace function {schema}.all_effects(p_command text, p_ids bigint[], p_options jsonb)
returns table (id bigint, step text, place integer, effect text)
language plpgsql stable {pinned_joins} as $fn$
#variable_conflict use_column
declare
    v_ended       bigint[];
    v_related_ids bigint[];
    v_refused     bigint[];
    v_skips       constant boolean := (p_options -> 'skip_compensation' = 'true') is true;
    v_run_at      constant timestamptz := greatest((p_options ->> 'at')::timestamptz,
                                                   clock_timestamp() + make_interval(secs => coalesce((p_options ->> 'delay_s')::float8, 0)));
begin
    case p_command
    when 'retry' then
        v_related_ids := array(select o.id from {schema}.orphans(p_ids, p_options ->> 'step', p_options -> 'from_start' = 'true',
                                                          p_options -> 'new_keys' = 'true', p_options ->> 'dependent') o);
        if p_options -> 'skip_orphans' = 'true' then
            p_ids := array(select unnest(p_ids) except select unnest(v_related_ids));
        end if;
        v_refused := {schema}.refused_with_workflow(p_ids, p_options ->> 'step', p_options -> 'from_start' = 'true',
                                                    p_options -> 'new_keys' = 'true', p_options ->> 'dependent');
        p_ids := array(select unnest(p_ids) except select unnest(v_refused));
        return query
        select o.id, null::text, 0, case when p_options -> 'skip_orphans' = 'true' then 'orphan_skipped' else 'orphan' end
          from (select unnest(v_related_ids) except select unnest(v_refused)) o (id)
         union all
        select unnest(v_refused), null, 0, 'workflow_refused';
        return query select * from {schema}.retry_effects(p_ids, p_options ->> 'step', p_options -> 'from_start' = 'true',
                                                          p_options -> 'new_keys' = 'true', p_options ->> 'dependent') e
                      where e.effect <> 'duplicate' or e.id not in (select unnest(v_related_ids));
        return;
    when 'reschedule' then
        return query
        select j.id, w.name::text, w.place, case when w.kind = 'sleep' then 'woken' else 'attempted_early' end
          from {schema}.job j cross join lateral ({durable.first_pause(j.id)}) w
         where j.id = any (p_ids) and j.lease is null and j.gated and w.until > v_run_at
         union all
        select * from {schema}.deadline_effects(p_ids, v_run_at)
         union all
        select * from {schema}.follow_up_effects(array(
            select j.id from {schema}.job j
             where j.id = any (p_ids) and j.lease is null
               and case when j.headers ? {when_dead_of_header} then coalesce({schema}.due_at_gate(j.id), j.run_at) > v_run_at end));
        return;
    when 'compensate' then
        v_related_ids := array(select d.id from {schema}.dead_letter d where d.id = any (array(select unnest({schema}.held_families(p_ids)))));
        return query
        select w.id, c.name, -c.ordinality::integer, case when c.finished then 'compensated' else 'maybe_compensated' end
          from unnest(v_related_ids) as w (id), {schema}.pending_compensations({schema}.held_compensation(w.id)) with ordinality c
         where c.finished is not null
         union all
        select e.* from unnest(v_related_ids) as w (id), {schema}.sagas_of_follow_up({schema}.held_compensation(w.id)) s, {schema}.saga_effects(s.entry, null) e
         union all
        select w.id, null, 0, 'handler' from unnest(v_related_ids) as w (id) where {schema}.held_compensation(w.id) is not null and not {schema}.is_saga(w.id)
         union all
        select * from {schema}.cancel_effects({schema}.cancelled_with(v_related_ids, '{}'));
        return;
    when 'cancel' then
        return query select d.id, null::text, 0, 'cancel_recorded' from {schema}.dead_letter d
                      where d.id = any (p_ids) and d.status <> 'cancelled' and {schema}.waits_for_code(d.id) and not v_skips;
        v_ended := array(select j.id from {schema}.job j where j.id = any (p_ids));
    when 'delete' then  -- a queued job is cancelled first, and an open gather needs its finished jobs too
        v_ended := {schema}.cancelled_by_delete(p_ids);
        v_related_ids := array(select unnest(p_ids) except select j.id from {schema}.job j where j.id = any (p_ids));
    end case;
    v_ended := {schema}.ending_with(v_ended);
    return query
    select * from {schema}.cancel_effects(v_ended) where not v_skips
     union all
    select * from {schema}.skipped_effects(v_ended) where v_skips
     union all
    select * from {schema}.reversed_steps({schema}.failing_with(v_ended || v_related_ids, '{}', v_ended), false);
end
$fn$;

-- command_effects: the rows of all_effects and family_effects, with the rights of its owner. Internal.
--
-- Params   p_options: with_trees adds the effects that say which jobs of a tree a retry covers. Release 0.11 fails on an
--          effect that it does not know, so any new one needs such an option.
create or replace function {schema}.command_effects(p_command text, p_ids bigint[], p_options jsonb)
returns table (id bigint, step text, place integer, effect text)
language sql stable security definer set search_path = pg_catalog, pg_temp as $fn$
    select * from {schema}.all_effects(p_command, p_ids, p_options) e
     where p_options ? 'with_trees' or e.effect not in (
           'with_workflow', 'cancelled_with_workflow', 'needs_id', 'workflow_stays', 'workflow_refused', 'stays_failed', 'not_awaited')
     union all
    select * from {schema}.family_effects(p_command, p_ids)
$fn$;

-- job_progress: how far these jobs have got, for a confirmation (core/control/bindings.py). Internal.
--
-- Returns  steps: the number of finished steps, or null if the job's kind has no compensations.
--          waits_for: null as soon as the signal or the message is there, even if nothing has woken the job yet.
-- Locks    none.
-- Rights   those of its owner.
create or replace function {schema}.job_progress(p_ids bigint[])
returns table (id bigint, kind text, status text, waits_for text, claims bigint, is_asked_to_stop boolean, steps bigint)
language plpgsql stable security definer set search_path = pg_catalog, pg_temp {pinned_joins} as $fn$
begin
    return query
    select j.id, j.kind::text, j.status::text,
           case when j.waits_for is not null and not exists (select from {schema}.waits_over(j.id) offset 0) then j.waits_for::text end,
           j.claims::bigint, j.cancel_at is not null,
           case when exists (select from {schema}.follow_up f where f.kind = j.kind and f.job ? 'compensates' offset 0)
                then (select count(*) filter (where s.state = 'done') from {schema}.step s where s.job_id = j.id) end
      from {schema}.jobs_of(p_ids) j;
end
$fn$;
