-- What has become of the workflow of a child job. A retry of the child must not book something for an
-- order that was refunded, or that has been booked again.
--
-- In job_after, `child` waits for `parent`. So in a link of a gather, `child` is the workflow, and `parent` is one of
-- its child jobs.
--
-- What must hold   Nothing here changes anything.

-- workflow_fate: why nobody may want the work of the job p_id. Internal.
--
-- Returns  fate: `replaced` if new child jobs take its place or that of an ancestor, or else `compensated` if the
--          failure handler of an ancestor has reversed steps or is about to. workflow: that ancestor. A row for each.
-- Marks    Releases before 0.8.0 did not call mark_replaced, so the steps of a workflow that was retried are read too.
create or replace function {schema}.workflow_fate(p_id bigint) returns table (workflow bigint, fate text)
language plpgsql stable rows 1 security definer set search_path = pg_catalog, pg_temp {pinned_joins} as $fn$
declare
    c_legacy_max_members constant integer := 11;  -- see ended_gather
    v_child              record;
    v_parent             record;
begin
    select d.id, d.headers into v_child from {schema}.dead_letter d where d.id = p_id;
    if not found then
        select j.id, j.headers into v_child from {schema}.jobs_of(array[p_id]) j;
    end if;
    loop
        workflow := {failure_handlers.parent_of(v_child)};
        exit when (workflow < v_child.id) is not true;
        select w.id, w.headers, w.has_ended, w.headers -> {when_dead_header} as follow_up,
               (select f.job -> 'compensates' from {schema}.follow_up f where f.kind = w.kind) as compensates
          into v_parent
          from (select j.id, j.kind, j.headers, false as has_ended from {schema}.job j where j.id = workflow
                 union all select d.id, d.kind, d.headers, true from {schema}.dead_letter d where d.id = workflow) w;
        fate := null;
        if v_child.headers ? {replaced_header} then
            fate := 'replaced';
        elsif exists (select from {schema}.job_after l where l.parent = v_child.id and l.child <> workflow and l.failed = 'gather') then
            return;  -- another workflow needs it too
        elsif v_parent.id is null then
            select 'replaced' into fate from {schema}.done_jobs(array[workflow]) h
             where case when h.errors @> '[{"event": "retried"}]' and h.payload is not null and not h.headers ? {round_header} then (
                   select bool_and(v_child.id <> all (e.jobs) and cardinality(e.jobs) <> c_legacy_max_members)
                     from json_to_recordset(h.steps) as e (jobs bigint[], follow_up bigint)
                    where e.follow_up is null) end;
        elsif exists (select from {schema}.past_step s where s.job_id = workflow and v_child.id = any (s.jobs))
              and not exists (select from {schema}.step s where s.job_id = workflow and v_child.id = any (s.jobs)) then
            fate := 'replaced';
        elsif not v_parent.follow_up ? 'held' then
            if v_parent.compensates is not null and exists (
                   select from {schema}.job j where j.id = (v_parent.follow_up ->> 'id')::bigint
                    union all select from {schema}.dead_letter d where d.id = (v_parent.follow_up ->> 'id')::bigint) then
                select max(case when v_child.id = any (s.jobs) then 'replaced' when v_parent.has_ended then 'compensated' end) into fate
                  from {schema}.step s where s.job_id = workflow and (v_parent.compensates ? s.name
                   and (s.kind <> 'jobs' or s.name not in (select unnest({schema}.names_of_steps(workflow))))
                   or {schema}.step_label(s.name, s.number) in (
                      select jsonb_array_elements_text(c.headers -> {sagas_header})
                        from (select j.headers from {schema}.job j where j.id = (v_parent.follow_up ->> 'id')::bigint
                               union all select d.headers from {schema}.dead_letter d where d.id = (v_parent.follow_up ->> 'id')::bigint) c));
            end if;
            if fate is null and v_parent.has_ended and exists (
                   select from {schema}.past_step s where s.job_id = workflow and s.follow_up = (v_parent.follow_up ->> 'id')::bigint) then
                fate := 'compensated';
            end if;
        end if;
        if fate is not null then
            return next;
        end if;
        exit when fate = 'replaced';
        select v_parent.id, v_parent.headers into v_child;
    end loop;
end
$fn$;

-- was_replaced: whether new child jobs have taken the place of this dead or cancelled job. Internal.
create or replace function {schema}.was_replaced(p_id bigint) returns boolean
language sql stable as $fn$
    select exists (select from {schema}.workflow_fate(p_id) f where f.fate = 'replaced')
$fn$;

-- reverses_children: whether `compensate=` has reversed a gather of the dead or cancelled workflow p_id, or is about to. Internal.
create or replace function {schema}.reverses_children(p_id bigint) returns boolean
language plpgsql stable {pinned_joins} as $fn$
begin
    return exists (
        select from {schema}.dead_letter d
         where d.id = p_id
           and (exists (select from {schema}.past_step s where s.job_id = p_id and {failure_handlers.is_reversed_gather(s)})
                or exists (select from {schema}.step s
                            where s.job_id = p_id and s.kind = 'jobs' and (s.name, s.number) in (
                                  select c.name collate "C", c.number from {schema}.pending_compensations({schema}.pending_follow_up(d.headers)) c))));
end
$fn$;

-- orphans: those of the jobs whose workflow has been compensated, and is not resumed by a retry of all of them. Internal.
--
-- Params   as in retry_workflows.
-- Locks    none.
create or replace function {schema}.orphans(p_ids bigint[], p_step text, p_from_start boolean, p_new_keys boolean, p_dependent text)
returns table (id bigint, workflow bigint)
language plpgsql stable security definer set search_path = pg_catalog, pg_temp {pinned_joins} as $fn$
begin
    return query
    select unnest(w.children), w.workflow
      from (select f.workflow, f.fate, array_agg(d.id) as children from {schema}.dead_letter d cross join lateral {schema}.workflow_fate(d.id) f
             where d.id = any (p_ids) and d.headers ? {parent_header} group by f.workflow, f.fate offset 0) w
     where case when w.fate = 'replaced' then w.workflow <> all (p_ids) and {schema}.reverses_children(w.workflow)
                else w.workflow <> all (p_ids)
                     or (select p.asks from {schema}.retry_plan(w.workflow, p_step, p_from_start, p_new_keys, p_dependent) p) end;
end
$fn$;
