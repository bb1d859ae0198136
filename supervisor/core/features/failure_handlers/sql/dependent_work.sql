-- Dependent work: child jobs and finished steps that started after a compensated step, and that a retry would keep.
-- Child jobs may have filled a folder that is now deleted, but repeating them may be wrong too, so an operator chooses.
--
--   a retry without a choice --retry_plan--> ask_operator: the workflow stays dead --the next retry--> keep, or repeat
--
-- Order            `place` and `seen` are sequence numbers: when a step was called, and when its outcome was received.
-- What must hold   Asking runs no step, and cancels or compensates nothing.
-- Header           The job's header of dependent work has: `step` and `cause`, the first such step and the compensated
--                  one; `chosen`, whether the work is kept; `upto`, the last when_dead job the choice covers; `from`
--                  and `new_keys`, the options of the retry that asked.
-- Late questions   What an unfinished when_dead handler will compensate is unknown. The header is then set when the
--                  retried job stops waiting for it, and the next run asks (workflows/branches/kept_work.py).

-- pending_compensations: the steps that the compensation job p_follow_up has yet to reverse. Internal.
--
-- It reads the job's own argument and steps, as `_steps_to_compensate` in core/model/rollback.py does.
-- Returns  finished is null for a gather that has no compensation, but child sagas (child_sagas.sql).
create or replace function {schema}.pending_compensations(p_follow_up bigint)
returns table (name text, number integer, finished boolean)
language plpgsql stable as $fn$
begin
    return query
    select e.name, e.number, e.finished
      from (select c.name, c.number, c.finished
              from (select j.payload -> 'ended' from {schema}.job j where j.id = p_follow_up
                     union all
                    select d.payload -> 'ended' from {schema}.dead_letter d where d.id = p_follow_up) a (ended)
             cross join lateral {schema}.compensable_steps(a.ended) c
             union all
            select distinct s.entry ->> 'name', (s.entry ->> 'number')::integer, null::boolean from {schema}.sagas_of_follow_up(p_follow_up) s
             where s.entry -> 'id' = s.entry -> 'via' and s.outcome is distinct from 'kept') e
     where not exists (select from {schema}.step s
                        where s.job_id = p_follow_up and s.state = 'done'
                          and s.name = ('undone ' || {schema}.step_label(e.name, e.number)) collate "C" offset 0);
end
$fn$;

-- pending_places: what the compensation job p_follow_up will remove from the journal of p_id. Internal.
--
-- Returns  the places of the steps that it compensates, and of their followers. Finding those takes quadratic time, so
--          `superseded` is null if more than 100 compensated steps are independent of each other.
create or replace function {schema}.pending_places(p_id bigint, p_follow_up bigint, out undone integer[], out superseded integer[])
language plpgsql stable as $fn$
declare
    c_max_searches constant integer := 100;
    v_searches     integer := 0;
    r              record;
begin
    undone := '{}';
    superseded := '{}';
    for r in
        select s.place, s.name, s.origin, s.item, {durable.seen_at(s)} as seen
          from {schema}.pending_compensations(p_follow_up) c
          join {schema}.step s on s.job_id = p_id and s.name = c.name collate "C" and s.number = c.number
         where p_follow_up is not null order by s.place
    loop
        undone := undone || r.place;
        continue when superseded is null or r.place = any (superseded) and v_searches >= c_max_searches;
        v_searches := v_searches + 1;
        superseded := case when v_searches <= c_max_searches then array(
            select distinct unnest(superseded || {schema}.followers(p_id, r.name, {schema}.branch_of(r.origin), r.item, r.seen))) end;
    end loop;
end
$fn$;

-- are_peers: whether a compensated step and a later one are for different items of one loop or pool. Internal.
--
-- Params   p_names: for each item, an object with the names of its steps as keys.
create or replace function {schema}.are_peers(p_item text, p_branch text, p_later_item text, p_later_branch text, p_names jsonb)
returns boolean
language plpgsql immutable as $fn$
declare
    v_later_prefix constant text := array_to_string(
        (string_to_array(rtrim(p_later_item, '.'), '.'))[1:cardinality(string_to_array(p_item, '.')) - 1], '.') || '.';
begin
    if v_later_prefix is not null then
        return (not p_item ^@ v_later_prefix and p_names -> v_later_prefix ?| array(select jsonb_object_keys(p_names -> p_item))) is true;
    end if;
    return (select {durable.branch_functions(b.earlier)} = {durable.branch_functions(b.later)}
              from unnest(string_to_array(p_branch, '/'), string_to_array(p_later_branch, '/')) with ordinality as b (earlier, later, nth)
             where b.earlier <> b.later order by b.nth limit 1) is true;
end
$fn$;

-- dependent_steps: the dependent work of the job p_id. Internal.
--
-- Params   p_follow_up: its unfinished compensation job, or null. p_from: the place from which all steps are repeated.
-- Returns  is_new: no run has recorded a step since the compensation.
create or replace function {schema}.dependent_steps(p_id bigint, p_follow_up bigint, p_from integer)
returns table (name text, number integer, place integer, kind text, cause text, is_new boolean)
language plpgsql stable as $fn$
#variable_conflict use_column
declare
    v_pending    record;
    v_first_seen integer;
    v_names      jsonb;
begin
    select * into v_pending from {schema}.pending_places(p_id, p_follow_up);
    if v_pending.superseded is null
       or v_pending.undone = '{}' and not exists (select from {schema}.past_step s where s.job_id = p_id and s.undone_at is not null) then
        return;
    end if;
    select min(case when s.seen = {abandoned} then s.place else s.seen end) into v_first_seen
      from {schema}.step s where s.job_id = p_id and s.place = any (v_pending.undone);
    select jsonb_object_agg(i.item, i.names) into v_names
      from (select s.item, jsonb_object_agg(s.name, true) as names
              from (select x.item, x.name from {schema}.step x where x.job_id = p_id
                     union select x.item, x.name from {schema}.past_step x where x.job_id = p_id and (x.kind in ('step', 'transaction') or {failure_handlers.is_reversed_gather(x)})) s
             where s.item is not null group by s.item) i;
    return query
    with causes as materialized (
        select {schema}.step_label(s.name, s.number) as label, s.place, s.item, {schema}.branch_of(s.origin) as branch
          from (select x.name, x.number, x.place, x.item, x.origin from {schema}.past_step x
                 where x.job_id = p_id and x.undone_at is not null and (x.kind <> 'jobs' or {failure_handlers.is_reversed_gather(x)})
                 union all
                select x.name, x.number, x.place, x.item, x.origin from {schema}.step x
                 where x.job_id = p_id and x.place = any (v_pending.undone)) s
         order by s.place desc),
    kept as materialized (  -- step_undone marks the later steps that it keeps
        select s.name, s.number, s.place, s.kind, s.state, s.item, {schema}.branch_of(s.origin) as branch,
               ({durable.is_out_of_turn(s)} or s.place > v_first_seen) is true as is_later
          from {schema}.step s
         where s.job_id = p_id and s.origin is distinct from {forgotten_origin} and (s.place >= p_from) is not true
           and s.place <> all (v_pending.undone || v_pending.superseded))
    select k.name::text, k.number, k.place, k.kind::text, c.label,
           k.place > (select coalesce(max(x.place), 0) from kept x where not x.is_later)
      from kept k
     cross join lateral (
           select x.label from causes x
            where x.place < k.place and not {schema}.are_peers(x.item, x.branch, k.item, k.branch, v_names) limit 1) c
     where k.is_later and (k.kind = 'jobs' or k.kind in ('step', 'transaction') and k.state = 'done');
end
$fn$;

-- first_dependent: the fields `step`, `cause` and `place` for the first new dependent step, or null. Internal.
create or replace function {schema}.first_dependent(p_id bigint, p_follow_up bigint, p_from integer) returns jsonb
language sql stable as $fn$
    select jsonb_build_object('step', {schema}.step_label(w.name, w.number), 'cause', w.cause, 'place', w.place)
      from {schema}.dependent_steps(p_id, p_follow_up, p_from) w where w.is_new order by w.place limit 1
$fn$;

-- note_dependent_work: update the header of a retried job whose failure handler has now finished. Internal; the caller
-- has locked the job.
create or replace function {schema}.note_dependent_work(p_id bigint) returns void
language sql as $fn$
    update {schema}.job j
       set headers = jsonb_set(j.headers, array[{dependent_header}],
                               coalesce(j.headers -> {dependent_header}, '{}') - '{step,cause,place}'::text[]
                               || coalesce({schema}.first_dependent(p_id, null, null), '{}'))
     where j.id = p_id and j.headers ? {undone_header}
$fn$;

-- ask_operator: record the question in the header of p_id as its error. Internal; the caller has locked the job.
create or replace function {schema}.ask_operator(p_id bigint) returns void
language plpgsql {pinned_joins} as $fn$
declare
    v_kind  text;
    v_error text;
begin
    select d.kind, format({dependent_question}, w.step, w.cause, p_id, p_id, replace(w.step, '''', E'''\\''''')) into v_kind, v_error
      from {schema}.dead_letter d, jsonb_to_record(d.headers -> {dependent_header}) as w (step text, cause text) where d.id = p_id;
    update {schema}.dead_letter d
       set status = 'dead', reason = 'step', finished_at = clock_timestamp(), last_error = v_error,
           errors = {schema}.append_event(d.errors, jsonb_build_object(
               'at', clock_timestamp(), 'event', 'asked', 'by', session_user, 'error', v_error))
     where d.id = p_id;
    -- A dead job stays in the group of its failure, so that the same filter finds it again.
    if not exists (select from {schema}.failed_job f where f.job_id = p_id) then
        perform {schema}.note_failures(array[p_id], array[v_kind], array[v_error], true);
    end if;
end
$fn$;
