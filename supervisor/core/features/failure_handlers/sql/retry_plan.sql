-- What a retry does with a workflow's journal. The command (prepare_retries in workflows/sql/repair.sql) carries out these
-- plans, and the preview (previews.sql) describes them.
--
-- The place of a step is its position in the order in which the job began its steps. A step of kind `jobs` is a gather.
-- In past_step, left_at is when the step was moved there, and `renewed` means that its repeat gets a new key.
--
-- What must hold   Nothing here changes anything.

-- retry_plan: decide how one dead or cancelled job is retried. Internal.
--
-- Params   as in retry_workflows.
-- Returns  from_place: the steps from this place on are repeated, with new_keys or not. asks: the job stays dead until an
--          operator has chosen. note: its new header of dependent work, or null. pending: the when_dead job that
--          runs first. No row if the job cannot be retried.
-- Choice   A second retry keeps the work. A child job that resumes with its workflow keeps it if the workflow does.
create or replace function {schema}.retry_plan(p_id bigint, p_step text, p_from_start boolean, p_new_keys boolean, p_dependent text)
returns table (from_place integer, new_keys boolean, asks boolean, note jsonb, pending bigint)
language plpgsql stable {pinned_scans} as $fn$
declare
    v_job            record;
    v_last_when_dead bigint;
    v_keeps_work     boolean;
begin
    select d.headers, d.headers -> {dependent_header} as note,
           {failure_handlers.awaits_choice(d)} or {failure_handlers.was_asked_by_error(d)} as was_asked,
           (d.reason in ('operator', 'parent') or d.status = 'dead' and exists (
               select from {schema}.job_after l where l.parent = d.id and l.withdrawn offset 0)) and exists (
               select from {schema}.job j
                where j.id = {failure_handlers.parent_of(d)} and j.headers -> {dependent_header} -> 'chosen' = 'true') as inherits
      into v_job from {schema}.dead_letter d where d.id = p_id and d.reason <> 'committed';
    if not found then
        return;
    end if;
    if v_job.headers ? {cancel_header} then  -- it is cancelled at once, and its compensation needs all of its steps
        return query select null::integer, false, false, v_job.note, null::bigint;
        return;
    end if;
    pending := case when not v_job.headers -> {when_dead_header} ? 'held' then {schema}.pending_follow_up(v_job.headers) end;
    if p_from_start or p_step is not null then
        new_keys := p_new_keys;
        from_place := case when p_from_start then 0 else (
            select s.place from {schema}.step s
             where s.job_id = p_id and s.kind <> 'branch' and (s.name || '#' || s.number = p_step or s.name = p_step and s.number = 1)
             order by s.name = p_step limit 1) end;
    else
        new_keys := (v_job.note -> 'new_keys' = 'true') is true;
        from_place := v_job.note ->> 'from';
    end if;
    note := {schema}.first_dependent(p_id, pending, from_place);
    if p_dependent = 'repeat' and note is not null then
        from_place := note ->> 'place';
        note := null;
    end if;
    select greatest(max(s.follow_up), pending, 0) into v_last_when_dead from {schema}.past_step s where s.job_id = p_id;
    v_keeps_work := coalesce(p_dependent = 'keep', v_job.was_asked or v_job.inherits
                        or v_job.note -> 'chosen' = 'true' and v_job.note -> 'upto' >= to_jsonb(v_last_when_dead), false);
    asks := note is not null and not v_keeps_work;
    if asks then
        note := note || jsonb_build_object('from', from_place, 'new_keys', new_keys);
    elsif v_keeps_work then
        note := coalesce(note, '{}') || jsonb_build_object('chosen', true, 'upto', v_last_when_dead);
    end if;
    return next;
end
$fn$;

-- refused_with_workflow: those of these jobs that stay dead, because the same retry is refused for an ancestor. Internal.
--
-- Params   as in retry_workflows.
create or replace function {schema}.refused_with_workflow(p_ids bigint[], p_step text, p_from_start boolean, p_new_keys boolean, p_dependent text)
returns bigint[]
language plpgsql stable {pinned_joins} as $fn$
declare
    v_children constant bigint[] := array(select d.id from {schema}.dead_letter d where d.id = any (p_ids) and d.headers ? {parent_header});
begin
    if v_children = '{}' then
        return '{}';
    end if;
    return array(
        select distinct unnest(w.ids)
          from (select a.workflow, array_agg(a.id) as ids from {schema}.workflows_above(v_children) a
                 where a.status in ('dead', 'cancelled') and (a.workflow in (select unnest(p_ids))) is true group by a.workflow offset 0) w
         where (select p.asks from {schema}.retry_plan(w.workflow, p_step, p_from_start, p_new_keys, p_dependent) p) is not false);
end
$fn$;

-- is_replaced: whether new child jobs take the place of the dead job p_id, or of one of its ancestors. Internal.
--
-- Params   p_from: the from_place of each workflow that is being retried, by its id.
create or replace function {schema}.is_replaced(p_id bigint, p_from jsonb) returns boolean
language plpgsql stable {pinned_joins} as $fn$
begin
    return exists (
        with recursive ancestry (child, id, parent) as (
            select null::bigint, d.id, {failure_handlers.parent_of(d)} from {schema}.dead_letter d where d.id = p_id
             union
            select l.id, l.parent, {failure_handlers.parent_of(w)} from ancestry l
             cross join lateral (select j.headers from {schema}.job j where j.id = l.parent
                                  union all select d.headers from {schema}.dead_letter d where d.id = l.parent offset 0) w)
        select from ancestry l
         where l.child is not null and not exists (
               select from {schema}.step s
                where s.job_id = l.id and l.child = any (s.jobs) and (s.place >= (p_from ->> l.id::text)::integer) is not true));
end
$fn$;

-- retry_plans: retry_plan for those of the jobs that have steps or are replaced, workflows before their children. Internal.
--
-- Returns  replaced: the job is skipped, because its work would otherwise be done twice. That happens with `repeat`,
--          and to a child job that is retried together with the workflow that has compensated its gather.
create or replace function {schema}.retry_plans(p_ids bigint[], p_step text, p_from_start boolean, p_new_keys boolean, p_dependent text)
returns table (id bigint, replaced boolean, from_place integer, new_keys boolean, asks boolean, note jsonb, pending bigint)
language plpgsql stable {pinned_joins} as $fn$
declare
    v_from_places jsonb := '{}';
    v_has_steps   boolean;
    v_sagas       constant bigint[] := array(
        select w.id from (select {failure_handlers.parent_of(d)} from {schema}.dead_letter d where d.id = any (p_ids)
                       intersect select unnest(p_ids) offset 0) w (id)
         where {schema}.reverses_children(w.id));
begin
    for id, v_has_steps in
        select d.id, exists (select from {schema}.step s where s.job_id = d.id
                              union all select from {schema}.past_step s where s.job_id = d.id offset 0)
          from {schema}.dead_letter d where d.id = any (p_ids) and d.reason <> 'committed' order by d.id
    loop
        replaced := case when p_dependent = 'repeat' then {schema}.is_replaced(id, v_from_places) else false end;
        if v_sagas <> '{}' and not replaced then
            replaced := exists (select from {schema}.workflow_fate(id) f where f.fate = 'replaced' and f.workflow = any (v_sagas));
        end if;
        continue when not (replaced or v_has_steps);
        select p.* into from_place, new_keys, asks, note, pending from {schema}.retry_plan(id, p_step, p_from_start, p_new_keys, p_dependent) p;
        if p_dependent = 'repeat' then
            v_from_places := v_from_places || jsonb_build_object(id, from_place);
        end if;
        return next;
    end loop;
end
$fn$;

-- steps_to_repeat: the steps that run again under a plan of retry_plan. Internal.
--
-- Returns  the unfinished steps, those from p_from on, those that a compensation or an earlier retry has left to be
--          repeated, and those that the compensation job will reverse first (pending), with their followers. finished:
--          the step has succeeded. resumed: only an earlier call, which it repeats, has. Waits are left out. An encrypted
--          item is null.
-- Index    step_pkey, past_step_pkey.
create or replace function {schema}.steps_to_repeat(p_id bigint, p_from integer, p_new_keys boolean, p_pending bigint)
returns table (
    name text, number integer, place integer, kind text, item text, new_key boolean, finished boolean, pending boolean, resumed boolean
) language plpgsql stable as $fn$
#variable_conflict use_column
declare
    v_pending   record;
begin
    select * into v_pending from {schema}.pending_places(p_id, p_pending);
    return query
    with all_steps as (
        select s.name, s.number, s.place, s.kind, s.identity ->> 'item' as item, s.state, s.origin,
               null::timestamptz as left_at, false as renewed,
               s.place >= p_from or s.place = any (v_pending.undone || v_pending.superseded)
               or s.kind <> 'jobs' and (v_pending.superseded is null and s.place > v_pending.undone[1] or s.again in ('next', 'retry')
                                        or s.state = 'begun' and s.seen is distinct from {abandoned} and s.again is null) as repeats
          from {schema}.step s where s.job_id = p_id and s.origin is distinct from {forgotten_origin}
         union all
        select s.name, s.number, s.place, s.kind, s.identity ->> 'item', s.state, s.origin, s.left_at, s.renewed, true
          from {schema}.past_step s where s.job_id = p_id and s.origin is distinct from {forgotten_origin}),
    calls as (  -- the rows of one call of the workflow, the latest first
        select k.*, rank() over (same_call order by k.left_at desc) as age, bool_or(k.state = 'done') over same_call as has_finished,
               (k.name, k.number) in (select c.name collate "C", c.number from {schema}.pending_compensations(p_pending) c) as pending
          from all_steps k where k.kind in ('step', 'transaction', 'jobs')
        window same_call as (partition by k.name, k.number))
    select k.name::text, k.number, k.place, k.kind::text, k.item,
           (k.kind = 'jobs' or k.renewed or k.pending or p_new_keys and (k.left_at is not null or k.place >= p_from)) is true,
           k.state = 'done', k.pending, k.has_finished and k.state <> 'done'
      from calls k where k.age = 1 and k.repeats;
end
$fn$;

-- repeated_steps: the steps that a retry of a dead or cancelled job would run again, once it needs no choice. Internal.
--
-- Params   as in retry_workflows.
-- Returns  as steps_to_repeat.
-- Locks    none.
create or replace function {schema}.repeated_steps(p_id bigint, p_step text, p_from_start boolean, p_new_keys boolean, p_dependent text)
returns table (
    name text, number integer, place integer, kind text, item text, new_key boolean, finished boolean, pending boolean
) language sql stable security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
    select s.name, s.number, s.place, s.kind, s.item, s.new_key, s.finished, s.pending
      from {schema}.retry_plan(p_id, p_step, p_from_start, p_new_keys, p_dependent) p
     cross join lateral {schema}.steps_to_repeat(p_id, p.from_place, p.new_keys, p.pending) s
$fn$;
