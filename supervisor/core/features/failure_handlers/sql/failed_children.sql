-- What the job of `compensate=` learns about child jobs, and which of them stay in doubt (core/model/rollback.py).
--
--   begin_gather --record_children--> job_after.member --describe_children--> the compensation job's payload
--   that job has a step for each failed child that it deals with --step_undone: mark_resolved--> the child's header
--
-- Declarations     `wants_child` has the names whose compensation takes a ChildJob. `wants_kind` also has those whose
--                  result parameter is a union.
-- What must hold   The payload decides which failed children get a step, so a deploy cannot change that in a replay.

-- failure_of_child: how a dead or cancelled child job has ended, in the terms of the guide's table for steps. Internal.
--
-- Returns  `raised` or `interrupted`. null if nothing is left to reverse: the job never started, has a failure handler
--          of its own, or has not run since its workflow's compensation dealt with it.
create or replace function {schema}.failure_of_child(p_job {schema}.dead_letter) returns text
language plpgsql stable {pinned_scans} as $fn$
begin
    return case
        when p_job.headers ? {when_dead_header} or p_job.headers -> {resolved_header} = to_jsonb(p_job.claims) then null
        when not (p_job.headers ? {started_header} or p_job.reason = 'committed'
                  or exists (select from {schema}.step s where s.job_id = p_job.id)
                  or exists (select from jsonb_array_elements(p_job.errors) as e (entry)
                              where e.entry ->> 'event' in ('failed', 'crashed', 'suspect', 'interrupted', 'snoozed', 'unavailable')
                                 or e.entry ->> 'event' = 'dead' and p_job.reason <> 'payload')) then null
        when p_job.reason in ('attempts', 'no_retry', 'cancel', 'rejected', 'handled', 'jobs', 'signal', 'message')
             and (p_job.last_error ^@ any (array[{timeout_prefix}, 'StepTimeout:', 'memory limit:', {recycled_prefix}])) is not true then 'raised'
        else 'interrupted' end;
end
$fn$;

-- members_of: the child jobs in the argument of a compensation job, with the names of their gathers. Internal.
create or replace function {schema}.members_of(p_ended jsonb) returns table (id bigint, name text)
language sql immutable rows 1 as $fn$
    select m.id, g.name from jsonb_to_recordset(p_ended -> 'gathers') as g (name text, members bigint[]), unnest(g.members) as m (id)
     where m.id is not null
$fn$;

-- compensated_members: members_of for the compensation job p_id. Internal.
create or replace function {schema}.compensated_members(p_id bigint) returns table (id bigint, name text)
language plpgsql stable rows 1 {pinned_scans} as $fn$
begin
    return query select m.id, m.name from {schema}.job j, {schema}.members_of(j.payload -> 'ended') m where j.id = p_id;
end
$fn$;

-- child_records: the value of `children` in the argument of a compensation job, or null. Internal.
--
-- It has a ChildRecord (model/child_job.py) by id, for each child that has failed or whose compensation needs one. An
-- earlier call may have seen links that were then deleted with the workflow.
-- Size     Beyond the limit of a when_dead job's payload, arguments are left out, those of successful children first.
create or replace function {schema}.child_records(p_ended jsonb) returns jsonb
language plpgsql stable {pinned_joins} as $fn$
declare
    v_id       constant bigint := p_ended ->> 'id';
    v_declared constant jsonb := (select f.job from {schema}.follow_up f where f.kind = p_ended ->> 'kind');
    v_children jsonb := p_ended -> 'children';
    v_done     jsonb;
begin
    if not exists (select from {schema}.members_of(p_ended)) then
        return null;
    end if;
    -- These gathers began before their compensation asked for the child.
    select jsonb_object_agg(h.id, h.record) into v_done
      from (select x.id, {schema}.child_record(x.kind, x.created_at, x.headers,
                                             case when sum(octet_length(x.payload::text)) over (order by x.id) <= {max_ended_bytes} then x.payload end) as record
              from {schema}.done_jobs(array(
                   select m.id from {schema}.members_of(p_ended) m
                    where v_declared -> 'wants_child' ? m.name and not exists (
                          select from {schema}.job_after l where l.parent = m.id and l.child + 0 = v_id and l.member ->> 'stored' is not null offset 0))) x) h;
    with members as materialized (
        select m.id, bool_or(v_declared -> 'wants_child' ? m.name) is true as is_wanted from {schema}.members_of(p_ended) m group by m.id),
    records as materialized (
        select m.id, coalesce(
               (select {schema}.child_record(d.kind, d.created_at, d.headers,
                                             case when m.is_wanted then d.payload end) || jsonb_build_object(
                           'failure', {schema}.failure_of_child(d), 'is_wanted', m.is_wanted,
                           'stopped_s', case when m.is_wanted then extract(epoch from greatest(d.finished_at, case when {failure_handlers.has_gathered(d.id)} then (
                               select max(x.finished_at) from {schema}.dead_letter x where x.id = any ({schema}.descendants_of(array[d.id]))) end)) end,
                           'is_rejected', d.reason = 'rejected' and not d.headers ? {started_header}
                                          and jsonb_array_length(jsonb_path_query_array(d.errors, '$[*] ? (@.event != "sent")')) = 1
                                          and not exists (select from {schema}.step s
                                                           where s.job_id = d.id and s.state <> 'done'
                                                             and (s.failures > 0 or s.kind = 'jobs' or {durable.was_interrupted(s)}) offset 0),
                           'steps', (select jsonb_agg(jsonb_build_array(s.name, s.identity) order by s.place) from {schema}.step s
                                      where m.is_wanted and s.job_id = d.id and s.kind in ('step', 'transaction') and s.identity is not null))
                  from {schema}.dead_letter d where d.id = m.id),
               (v_children -> m.id::text) - 'failure', v_done -> m.id::text,
               (select nullif(l.member - 'sagas', '{}') from {schema}.job_after l where l.parent = m.id and l.child + 0 = v_id)) as record
          from members m)
    select jsonb_object_agg(r.id, case when r.bytes <= {max_ended_bytes} then r.record else r.record - '{stored,steps,created_s}'::text[] end)
      into v_children
      from (select x.*, sum(octet_length(x.record::text)) over (order by x.record ->> 'failure' is null, x.id) as bytes
              from records x where x.record is not null) r;
    return v_children;
end
$fn$;

-- describe_children: write `children` into the payload of the compensation job p_id, which has not run yet. Internal.
create or replace function {schema}.describe_children(p_id bigint, p_ended bigint) returns void
language plpgsql {pinned_joins} as $fn$
declare
    v_children constant jsonb := (select {schema}.child_records(j.payload -> 'ended') from {schema}.job j
                                   where j.id = p_id and j.payload -> 'ended' -> 'id' = to_jsonb(p_ended));
begin
    update {schema}.job j set payload = jsonb_set(j.payload, '{ended,children}', v_children) where j.id = p_id and v_children is not null;
end
$fn$;

-- children_in_doubt: the interrupted child jobs of these sagas about which their compensation asks, or that it has skipped. Internal.
--
-- Returns  step, undone_at: their gather.
create or replace function {schema}.children_in_doubt(p_ids bigint[]) returns table (id bigint, workflow bigint, step text, undone_at timestamptz)
language plpgsql stable rows 1 {pinned_joins} as $fn$
begin
    return query
    select distinct d.id, g.workflow, {schema}.step_label(g.name, g.number), g.undone_at
      from (select x.*, c.id as follow_up from {schema}.gathers_of(p_ids) x
             cross join lateral (select y.job from {schema}.follow_up y where y.kind = x.kind and y.job -> 'compensates' ? x.name offset 0) f
              left join lateral {schema}.cleanups_of(array[x.workflow]) c on true
             where x.undone_at is not null
                or not x.is_past and x.name <> all ({schema}.names_of_steps(x.workflow))
                   and (c.state = 'dead' or c.state = 'active' and (f.job -> 'wants_child' ? x.name) is not true) offset 0) g
     cross join lateral (
           select x.id from {schema}.dead_letter x
            where x.id = any (g.members) and x.headers ->> {parent_header} = g.workflow::text
              and {schema}.failure_of_child(x) = 'interrupted' and not {failure_handlers.has_resolved(g.follow_up, x.id)} offset 0) d;
end
$fn$;

-- blame_children: put each of these dead workflows into the failure of the child job that has made it fail. Internal;
-- called by bury_jobs.
--
-- That is the first dead child job that its error names. The last entry of its event history gets `cause`: the id of the
-- job, at any depth, whose own error it was. `compensated_child` says whether a workflow in between was compensated,
-- or has acted on the error.
-- The workflow is dated just before its child, so that the latest job of a failure is one that has raised the error.
-- Rights   those of its owner: a worker may not update dead_letter.
create or replace function {schema}.blame_children(p_ids bigint[]) returns void
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_joins} as $fn$
declare
    r record;
begin
    for r in
        select d.id as workflow, child.* from {schema}.dead_letter d
         cross join lateral (
               select jsonb_build_object('cause', coalesce(c.errors -> -1 -> 'cause', to_jsonb(c.id)),
                                         'compensated_child', {failure_handlers.is_compensated_for_child(c)}) as marks,
                      f.failure, f.type, f.message, f.place, f.first_at, f.at
                 from regexp_matches(d.last_error, '[:;] job ([0-9]{1,18}) [(]', 'g') with ordinality as named (id, nth)
                cross join lateral (select x.* from {schema}.dead_letter x where x.id = named.id[1]::bigint offset 0) c
                cross join lateral (select x.* from {schema}.failed_job x where x.job_id = c.id offset 0) f
                where c.status = 'dead' and c.headers ->> {parent_header} = d.id::text
                order by named.nth limit 1) child
         where d.id = any (p_ids) and d.last_error ^@ any (array['JobsFailed: ', 'ChildJobFailed: '])
    loop
        update {schema}.failed_job f
           set failure = r.failure, type = r.type, message = r.message, place = r.place,
               first_at = r.first_at, at = r.at - interval '1 microsecond'
         where f.job_id = r.workflow;
        update {schema}.dead_letter d set errors = jsonb_set(d.errors, '{-1}', (d.errors -> -1) || r.marks)
         where d.id = r.workflow and d.errors <> '[]';
    end loop;
end
$fn$;
