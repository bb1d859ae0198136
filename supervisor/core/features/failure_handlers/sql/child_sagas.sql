-- A failed saga reverses its successful child sagas, unless their gather has a compensation (model/child_sagas.py).
--
--   a child saga succeeds --keep_sagas--> job_after.member --describe_sagas--> the compensation job's payload
--
-- An "ended" is a workflow's arguments and steps, as its compensation job gets them (argument.sql). An "entry" describes
-- one child saga (ChildSaga in core/model/child_sagas.py). The entries of all depths form one list.
--
-- What must hold   A child's steps stay as long as its link, and then pass on with the entry of its workflow.
--                  Nothing in a child's data can make its acknowledgement fail. Steps that do not fit are left out, and
--                  the child is then in doubt.

-- compensable_steps: the steps and gathers of an ended that `compensate=` names and acts on. Internal.
create or replace function {schema}.compensable_steps(p_ended jsonb) returns table (name text, number integer, finished boolean)
language plpgsql stable as $fn$
begin
    return query
    select e.name, e.number, coalesce(e.succeeded, e.interrupted is null)
      from {schema}.follow_up f
     cross join lateral jsonb_to_recordset((p_ended -> 'steps') || (p_ended -> 'unfinished')
                                           || jsonb_path_query_array(p_ended, '$.gathers[*] ? (exists (@.members))'))
           as e (name text, number integer, interrupted boolean, succeeded boolean)
     where f.kind = p_ended ->> 'kind' and {failure_handlers.compensates(f.job, e.name, e.interrupted is not false)};
end
$fn$;

-- entries_of: the entries of a successful saga and of its descendants, or none if there is nothing to reverse. Internal.
--
-- Params   p_is_whole: whether the ended has the saga's arguments and the values of its steps.
create or replace function {schema}.entries_of(p_ended jsonb, p_is_whole boolean) returns jsonb
language plpgsql stable {pinned_joins} as $fn$
declare
    v_entry constant jsonb := jsonb_build_object('id', p_ended -> 'id', 'kind', p_ended -> 'kind', 'done_s', p_ended -> 'done_s');
    v_below constant jsonb := {schema}.child_sagas(p_ended);
begin
    if p_ended -> 'steps' <> 'null' and v_below = '[]' and not exists (select from {schema}.compensable_steps(p_ended)) then
        return '[]';
    elsif p_ended -> 'steps' = 'null' or not p_is_whole then
        return jsonb_build_array(v_entry);
    end if;
    return jsonb_build_array(v_entry || jsonb_build_object(
        'ended', p_ended || jsonb_build_object('children', coalesce({schema}.child_records(p_ended), '{}')))) || v_below;
end
$fn$;

-- keep_sagas: copy the steps of child sagas to their links, just before these runs are acknowledged. Internal.
--
-- Locks    the jobs, and then their links, each in id order as in withdraw_links.
-- Rights   those of its owner: a worker may not change links.
create or replace function {schema}.keep_sagas(p_session bigint, p_ids bigint[], p_claims bigint[]) returns void
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_joins} as $fn$
declare
    r record;
begin
    perform from {schema}.job j where j.id = any (p_ids) and j.lease = p_session order by j.id for update;
    for r in
        select j.id, j.kind, j.payload, j.headers, {failure_handlers.parent_of(j)} as workflow from {schema}.job j
         where j.id = any (p_ids) and j.lease = p_session and j.claims = p_claims[array_position(p_ids, j.id)] order by j.id
    loop
        continue when not ({schema}.is_saga(r.id) and {schema}.is_saga(r.workflow));
        update {schema}.job_after l
           set member = coalesce(l.member, '{}') || jsonb_build_object('sagas', {schema}.entries_of(
                   {schema}.ended_steps(r.id, {max_ended_bytes} - octet_length(r.payload::text)) || jsonb_build_object(
                       'id', r.id, 'kind', r.kind, 'payload', r.payload, 'jobs', {schema}.ended_jobs(r.id),
                       'done_s', extract(epoch from clock_timestamp()))
                   || jsonb_strip_nulls(jsonb_build_object('unset', r.headers -> {unset_header})), true))
         where l.parent = r.id and l.child + 0 = r.workflow;
    end loop;
end
$fn$;

-- ended_in_history: the ended of a successful workflow whose steps keep_sagas has not kept. Internal.
create or replace function {schema}.ended_in_history(p_job {schema}.history) returns jsonb
language plpgsql stable {pinned_joins} as $fn$
begin
    return (select jsonb_build_object(
                'id', p_job.id, 'kind', p_job.kind, 'payload', p_job.payload, 'done_s', extract(epoch from p_job.finished_at),
                'steps', coalesce(jsonb_agg(n.fields || jsonb_build_object('stored', {schema}.as_stored(s.value::text)) order by s.ended_at)
                                  filter (where s.state = 'done' and s.kind in ('step', 'transaction')), '[]'),
                'unfinished', coalesce(jsonb_agg(n.fields || jsonb_build_object('interrupted', {durable.was_interrupted(s)},
                                                                                'stopped_s', extract(epoch from p_job.finished_at)))
                                       filter (where s.state <> 'done' and s.kind = 'step'), '[]'),
                'gathers', coalesce(jsonb_agg(n.fields || jsonb_build_object('succeeded', s.state = 'done', 'members', array(
                                        select case when x.id is null or {failure_handlers.parent_of(x)} = p_job.id then m.id end
                                          from unnest(s.jobs) with ordinality as m (id, nth)
                                          left join lateral {schema}.jobs_of(array[m.id]) x on true order by m.nth)))
                                    filter (where s.kind = 'jobs'), '[]'))
              from json_to_recordset(p_job.steps) as s (name text, number integer, kind text, state text, value json, last_error text,
                                                        ended_at timestamptz, jobs bigint[], follow_up bigint, item json)
             cross join lateral jsonb_build_object('name', s.name, 'number', s.number, 'item', s.item,
                                                   'ended_s', extract(epoch from s.ended_at)) as n (fields)
             where s.follow_up is null);
end
$fn$;

-- child_sagas: the entries of the successful sagas below an ended. Those that it already has in `sagas` stay. Internal.
--
-- Doubt    `earlier`: a release that left child sagas alone may have begun the workflow. `shared`: another workflow has
--          gathered the child too. Descendants inherit it.
-- History  A child without kept steps is looked up there. If it was deleted, or an earlier release ran it and it has
--          expired, only the kinds in the gather's value tell whether it was a saga.
create or replace function {schema}.child_sagas(p_ended jsonb) returns jsonb
language plpgsql stable {pinned_joins} as $fn$
declare
    c_max_history_bytes constant integer := 16777216;  -- kept_steps drops the values beyond it
    v_id          constant bigint := p_ended ->> 'id';
    v_compensates constant jsonb := (select f.job -> 'compensates' from {schema}.follow_up f where f.kind = p_ended ->> 'kind');
    v_is_earlier  boolean;
begin
    if v_compensates is null or (p_ended -> 'gathers' <> '[]') is not true then
        return '[]';
    end if;
    select (min(s.began_at) >= (select r.until from {schema}.past_release r where r.release = '0.10')) is not true into v_is_earlier
      from (select x.began_at from {schema}.step x where x.job_id = v_id
             union all select x.began_at from {schema}.past_step x where x.job_id = v_id) s;
    return (
        with gathers as materialized (
            select g.name, g.number, coalesce(g.members, g.child_ids) as ids, g.members is not null and v_compensates ? g.name as is_compensated,
                   (select exists (select from {schema}.follow_up f where f.job ? 'compensates' and strpos(s.value::text, '[' || to_json(f.kind)::text) > 0)
                      from {schema}.step s
                     where s.job_id = v_id and s.name = g.name collate "C" and s.number = g.number and s.value::text ^@ '[') as names_saga
              from jsonb_to_recordset(p_ended -> 'gathers') as g (name text, number integer, members bigint[], child_ids bigint[])),
        known as materialized (
            select jsonb_object_agg(k.via, k.entries) as by_child
              from (select e.entry ->> 'via', jsonb_agg(e.entry order by e.nth)
                      from jsonb_array_elements(p_ended -> 'sagas') with ordinality as e (entry, nth) group by 1) k (via, entries)),
        children as materialized (
            select c.id, c.name, c.number, c.names_saga, (select k.by_child from known k) -> c.id::text as known,
                   (select l.member -> 'sagas' from {schema}.job_after l where l.parent = c.id and l.child + 0 = v_id) as kept,
                   exists (select from {schema}.job_after l where l.parent = c.id and l.child + 0 = v_id offset 0) as is_linked
              from (select distinct on (m.id) m.id, g.name, g.number, g.names_saga, g.is_compensated from gathers g, unnest(g.ids) as m (id)
                     where m.id is not null order by m.id, g.is_compensated desc) c
             where not c.is_compensated and {schema}.kind_of_ended(c.id) is null),
        history as materialized (
            select jsonb_object_agg(h.id, case when exists (select from {schema}.follow_up f where f.kind = h.kind and f.job ? 'compensates')
                                               then {schema}.entries_of({schema}.ended_in_history(h), h.payload is not null
                                                                        and octet_length(h.steps::text) < c_max_history_bytes) else '[]' end) as by_child
              from {schema}.done_jobs(array(select c.id from children c where c.known is null and c.kept is null)) h),
        entries as (
            select c.id, e.nth, case when c.known is not null then e.entry else
                   jsonb_build_object('workflow', v_id, 'name', c.name, 'number', c.number) || e.entry || jsonb_build_object('via', c.id)
                   || case when v_is_earlier then '{"doubt": "earlier"}'
                           when exists (select from {schema}.job_after l where l.parent = c.id and l.child <> v_id and l.failed = 'gather' offset 0)
                           then '{"doubt": "shared"}' else '{}' end::jsonb end as entry
              from children c,
                   jsonb_array_elements(coalesce(c.known, c.kept, (select h.by_child from history h) -> c.id::text,
                                                 case when case when c.is_linked then v_is_earlier and c.names_saga is not false else c.names_saga end
                                                      then jsonb_build_array(jsonb_build_object('id', c.id)) end)) with ordinality as e (entry, nth))
        select coalesce(jsonb_agg(case when e.bytes <= {max_ended_bytes} then e.entry else e.entry - 'ended' end order by e.id, e.nth), '[]')
          from (select x.*, sum(octet_length(x.entry::text)) over (order by x.id, x.nth) as bytes from entries x) e);
end
$fn$;

-- describe_sagas: write `sagas` into the payload of the when_dead job p_id, which has not run yet. Internal.
--
-- Header   It has the labels of their gathers, for callers that cannot afford to read the payload.
create or replace function {schema}.describe_sagas(p_id bigint) returns void
language plpgsql {pinned_joins} as $fn$
declare
    v_sagas constant jsonb := (select {schema}.child_sagas(j.payload -> 'ended') from {schema}.job j where j.id = p_id);
begin
    update {schema}.job j
       set payload = jsonb_set(j.payload, '{ended,sagas}', v_sagas),
           headers = j.headers || jsonb_build_object({sagas_header}, array(
               select distinct {schema}.step_label(e.name, e.number)
                 from jsonb_to_recordset(v_sagas) as e (id bigint, via bigint, name text, number integer) where e.id = e.via))
     where j.id = p_id and v_sagas <> '[]';
end
$fn$;

-- sagas_of_follow_up: the entries that the compensation job p_id has, or would get if it started now. Internal.
--
-- Returns  outcome: `reversed` or `kept`, once that job has dealt with the saga.
create or replace function {schema}.sagas_of_follow_up(p_id bigint) returns table (entry jsonb, outcome text)
language plpgsql stable rows 1 {pinned_joins} as $fn$
begin
    return query
    select e.entry, (select o.word from unnest(array['reversed', 'kept']) as o (word)
                      where {failure_handlers.has_saga_step(p_id, e.entry ->> 'id', o.word)} limit 1)
      from (select j.payload -> 'ended', j.claims from {schema}.job j where j.id = p_id
             union all
            select d.payload -> 'ended', d.claims from {schema}.dead_letter d where d.id = p_id) a (ended, claims)
     cross join lateral jsonb_array_elements(case when a.claims = 0 then {schema}.child_sagas(a.ended) else a.ended -> 'sagas' end) as e (entry);
end
$fn$;

-- saga_effects: the rows of a preview for one entry (previews.sql). Internal.
--
-- Params   p_follow_up: the compensation job that may have reversed some of its steps, or null.
-- Returns  only the id of a successful job.
create or replace function {schema}.saga_effects(p_entry jsonb, p_follow_up bigint) returns table (id bigint, step text, place integer, effect text)
language plpgsql stable rows 1 {pinned_joins} as $fn$
begin
    id := p_entry ->> 'id';
    if {failure_handlers.is_in_doubt(p_entry)} then
        return query select id, null::text, 0, 'saga_in_doubt';
        return;
    end if;
    return query
    select id, c.name, -c.ordinality::integer, case when c.finished then 'compensated' else 'maybe_compensated' end
      from {schema}.compensable_steps(p_entry -> 'ended') with ordinality c
     where not {failure_handlers.has_saga_step(p_follow_up, id, 'undo ' || {schema}.step_label(c.name, c.number))};
end
$fn$;

-- reversed_jobs: the members of a gather of the saga p_id, and their descendants, whose work its compensation has
-- reversed or given up. Internal; called by step_undone.
create or replace function {schema}.reversed_jobs(p_id bigint, p_follow_up bigint, p_name text, p_members bigint[]) returns bigint[]
language plpgsql stable {pinned_joins} as $fn$
begin
    if exists (select from {schema}.follow_up f where f.kind = {schema}.kind_of_ended(p_id) and f.job -> 'compensates' ? p_name)
       and p_name <> all ({schema}.names_of_steps(p_id)) then
        return p_members;
    end if;
    return array(
        select d.id from {schema}.dead_letter d where d.id = any (p_members)
         union
        select unnest(e.id || array(
                   select m.id from jsonb_to_recordset(e.ended -> 'gathers') as g (name text, members bigint[]), unnest(g.members) as m (id)
                    where g.name in (select c.name from {schema}.compensable_steps(e.ended) c)))
          from jsonb_to_recordset({schema}.child_sagas(jsonb_build_object('id', p_id, 'kind', {schema}.kind_of_ended(p_id), 'gathers', jsonb_build_array(
                   jsonb_build_object('name', p_name, 'child_ids', p_members))))) as e (id bigint, ended jsonb)
         where {failure_handlers.has_saga_step(p_follow_up, e.id, 'reversed')});
end
$fn$;
