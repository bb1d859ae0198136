-- The argument of a when_dead or on_failure handler (`Ended` in core/model/ended.py), and the headers that it inherits.
--
-- In the rows of job_after for a gather, `parent` is the child job, `child` is the waiting workflow, and `failed` only
-- marks the row as that of a gather.

-- as_stored: wrap a JSON text for a when_dead job's payload. Internal.
--
-- It stays a string, because jsonb would reorder keys and cannot hold a NUL. An encrypted value becomes an object, so
-- that key rotation finds it.
create or replace function {schema}.as_stored(p_value text) returns jsonb
language sql immutable as $fn$
    select case when p_value ~ ('^' || {encrypted_start} || '[A-Za-z0-9_=-]+"[}]$') then p_value::jsonb
                else to_jsonb(coalesce(p_value, 'null')) end
$fn$;

-- step_label: a step's name as commands accept it. Internal.
create or replace function {schema}.step_label(p_name text, p_number integer) returns text
language sql immutable as $fn$
    select p_name || case when p_number > 1 then '#' || p_number else '' end
$fn$;

-- ended_jobs: a failed workflow's child jobs and their outcomes, for its when_dead job. Internal.
--
-- Results  are omitted beyond a total of 8 MiB. The job of `compensate=` gets their exact forms.
create or replace function {schema}.ended_jobs(p_id bigint) returns jsonb
language plpgsql stable {pinned_scans} as $fn$
declare
    v_remaining_ids bigint[] := array(select l.parent from {schema}.job_after l where l.child = p_id and l.failed = 'gather'
                                       order by l.parent + 0 limit 50000);
    v_jobs          jsonb := '[]';
    v_batch         jsonb;
    v_wants_exact   constant boolean := {schema}.is_saga(p_id);
begin
    while v_remaining_ids <> '{}' loop
        select jsonb_agg(jsonb_strip_nulls(jsonb_build_object(
                   'id', e.id, 'kind', e.kind, 'status', e.status,
                   'unset', (select {schema}.as_stored(r.unset::text) from {schema}.result r
                              where v_wants_exact and r.job_id = e.id and r.unset is not null),
                   'stored', case when v_jobs = '[]' and octet_length(e.value) <= 8 * 1024 * 1024 then {schema}.as_stored(
                       coalesce((select r.exact::text from {schema}.result r where v_wants_exact and r.job_id = e.id), e.value)) end)))
          into v_batch from {schema}.gathered_ends(p_id, v_remaining_ids) e;
        v_jobs := v_jobs || v_batch;
        v_remaining_ids := v_remaining_ids[jsonb_array_length(v_batch) + 1:];
    end loop;
    return v_jobs;
end
$fn$;

-- names_of_steps: the names in `compensate=` that do not apply to gathers of the workflow p_id. Internal.
--
-- A compensation that was written for a step must not get the results of child jobs. The declaration has the names that
-- the workflow's source gives to steps, reached or not. The journal adds those that are computed.
create or replace function {schema}.names_of_steps(p_id bigint) returns text[]
language plpgsql stable {pinned_scans} as $fn$
declare
    v_declared constant jsonb := (select f.job from {schema}.follow_up f where f.kind = {schema}.kind_of_ended(p_id));
begin
    return array(
        select n.name from jsonb_array_elements_text(v_declared -> 'compensates') as n (name)
         where v_declared -> 'steps_only' ? n.name
            or exists (select from {schema}.step s
                        where s.job_id = p_id and s.name = n.name collate "C" and s.kind in ('step', 'transaction') offset 0));
end
$fn$;

-- ended_gather: what the job of `compensate=` needs to know about a gather. Internal.
--
-- Returns  members: its child jobs, with null for one that the workflow has only joined. succeeded: whether one of the
--          others has. stored: the recorded results, if the members cannot supply them. One may have been deleted, and
--          releases before 0.8.0 kept only the first 11 of a finished gather.
create or replace function {schema}.ended_gather(p_id bigint, p_members bigint[], p_results json) returns jsonb
language plpgsql stable {pinned_joins} as $fn$
declare
    c_legacy_max_members constant integer := 11;
begin
    return (select jsonb_build_object(
                       'members', coalesce(jsonb_agg(case when l.joined is null then m.id end order by m.nth), '[]'),
                       'succeeded', bool_or(l.joined is null and (p_results is not null or l.parent is not null and exists (
                                                select from {schema}.result r where r.job_id = m.id offset 0))) is true)
                   || case when p_results is not null and (count(*) = c_legacy_max_members or count(l.parent) < count(*))
                           then jsonb_build_object('stored', {schema}.as_stored(p_results::text)) else '{}' end
              from unnest(p_members) with ordinality as m (id, nth)
              left join lateral (select x.parent, x.joined from {schema}.job_after x
                                  where x.parent = m.id and x.child + 0 = p_id offset 0) l on true);
end
$fn$;

-- ended_steps: a failed workflow's steps, for its when_dead job (`Ended` in core/model/ended.py). Internal.
--
-- Origins  are included for step_undone. A done step with the forgotten origin was repeated by a step that has its key.
-- Ends     stopped_s is for `compensate_after`. A step that has recorded no end was over when its workflow ended.
-- Gathers  One that has the name of a step gets child_ids in place of members, so that it gets no compensation.
create or replace function {schema}.ended_steps(p_id bigint, p_room bigint) returns jsonb
language plpgsql stable as $fn$
declare
    -- The job of `compensate=` reads from each identity whether its step had a compensation (core/model/rollback.py).
    v_is_compensation constant boolean := exists (select from {schema}.follow_up f where f.job -> 'job' ->> 'kind' like '%.compensate'
                                                     and f.kind = {schema}.kind_of_ended(p_id));
begin
    if (select sum(100 + octet_length(s.name) + coalesce(octet_length(s.origin), 0) + coalesce(octet_length(s.value::text), 0)
                   + case when s.item is null then 0 else 2 * octet_length(s.identity::text) end)
          from {schema}.step s where s.job_id = p_id and s.kind in ('step', 'transaction')) > p_room then
        return '{"steps": null}';
    end if;
    return (select jsonb_build_object(
                'steps', coalesce(jsonb_agg(n.fields || jsonb_build_object('stored', {schema}.as_stored(s.value::text))
                                            order by s.ended_at, s.seen, s.place)
                                  filter (where s.state = 'done' and s.kind <> 'jobs' and s.origin is distinct from {forgotten_origin}), '[]'),
                'unfinished', coalesce(jsonb_agg(n.fields || jsonb_build_object('interrupted',
                                           {durable.was_interrupted(s)})
                                       || case when v_is_compensation then jsonb_build_object('stopped_s', extract(epoch from coalesce(
                                                   s.ended_at, (select d.finished_at from {schema}.dead_letter d where d.id = p_id), statement_timestamp())))
                                               else '{}' end order by s.place)
                                       filter (where s.state <> 'done' and s.kind = 'step'), '[]'),
                'gathers', coalesce(jsonb_agg(n.fields || case when s.kind <> 'jobs' or not v_is_compensation or s.origin = {forgotten_origin} then '{}'
                                                              when s.name in (select unnest({schema}.names_of_steps(p_id)))
                                                              then jsonb_build_object('child_ids', {schema}.ended_gather(s.job_id, s.jobs, null) -> 'members')
                                                              else {schema}.ended_gather(s.job_id, s.jobs, case when s.state = 'done' then s.value end) end order by s.place)
                                    filter (where s.kind = 'jobs'), '[]'))
              from {schema}.step s
             cross join lateral jsonb_build_object('name', s.name, 'number', s.number, 'origin', s.origin,
                                                   'ended_s', case when v_is_compensation then extract(epoch from s.ended_at) end,
                                                   'identity', case when v_is_compensation or s.item is not null then s.identity end) as n (fields)
             where s.job_id = p_id and s.kind in ('step', 'transaction', 'jobs'));
end
$fn$;

-- as_ended: the argument of a when_dead or on_failure handler (`Ended` in core/model/ended.py). Internal.
create or replace function {schema}.as_ended(p_job {schema}.dead_letter) returns jsonb
language sql stable as $fn$
    select {schema}.ended_steps(p_job.id, {max_ended_bytes} - octet_length(p_job.payload::text)) || jsonb_build_object(
        'id', p_job.id, 'kind', p_job.kind, 'status', p_job.status, 'reason', p_job.reason, 'error', p_job.last_error, 'payload', p_job.payload)
        || jsonb_strip_nulls(jsonb_build_object('unset', p_job.headers -> {unset_header}))
$fn$;

-- passed_on: the headers that a failure handler inherits from its job: all except the queue's internal ones. Internal.
create or replace function {schema}.passed_on(p_headers jsonb) returns jsonb
language sql immutable as $fn$
    select coalesce(jsonb_object_agg(h.key, h.value), '{}') from jsonb_each(p_headers) h
     where left(h.key, length('supervisor-')) <> 'supervisor-' or h.key = {inherited_header}
$fn$;
