-- What an operator's command would do to the steps of workflows. Each function returns a row per job, step and effect,
-- and control/consequences.py has the words for each effect.
--
-- What must hold   A command reverses, repeats or brings forward a recorded step only if a row names it or its child
--                  jobs. tests/durable/ledger checks that on random programs.
--                  Nothing here changes anything. The decisions come from the functions and blocks that the commands use.

-- reversed_steps: what the failure handlers of these jobs would compensate. Internal.
--
-- Params   p_sure: whether the jobs end now. Otherwise they may fail later, after they have repeated their past steps.
create or replace function {schema}.reversed_steps(p_ids bigint[], p_sure boolean)
returns table (id bigint, step text, place integer, effect text)
language plpgsql stable as $fn$
begin
    return query
    select i.id, case when f.job ? 'compensates' then s.name::text end, -s.place,
           case when not f.job ? 'compensates' then case when p_sure then 'handler' else 'parent_handler' end
                when not p_sure then 'parent_compensated' when s.state = 'done' then 'compensated' else 'maybe_compensated' end
      from unnest(p_ids) as i (id)
     cross join lateral (select x.name, x.place, x.kind, x.state, x.last_error, x.origin from {schema}.step x where x.job_id = i.id
                          union all
                         select x.name, x.place, x.kind, x.state, x.last_error, x.origin from {schema}.past_step x
                          where x.job_id = i.id and not p_sure offset 0) s
     cross join lateral (select x.job from {schema}.follow_up x where x.kind = {schema}.kind_of_ended(i.id) and x.job ? 'job' offset 0) f
     where (s.kind = 'step' or s.kind = 'transaction' and (s.state = 'done' or not p_sure))
       and s.origin is distinct from {forgotten_origin}
       and (not f.job ? 'compensates'
            or {follow_ups.compensates(f.job, s.name, not p_sure or s.state = 'done' or s.state = 'begun' or s.last_error ^@ 'StepTimeout:')});
end
$fn$;

-- cancelled_with: the descendants that are cancelled when these workflows stop waiting for their child jobs. Internal.
--
-- Params   p_spared: child jobs that are not affected.
create or replace function {schema}.cancelled_with(p_ids bigint[], p_spared bigint[]) returns bigint[]
language plpgsql stable as $fn$
declare
    v_all  bigint[] := '{}';
    v_next bigint[] := p_ids;
begin
    while v_next <> '{}' loop
        v_next := array(
            select m.id from {schema}.awaited_members(v_next) m
             where m.own and not exists (select from unnest({schema}.gatherers(m.id)) as w (id)
                                          where w.id <> m.workflow and w.id <> all (p_ids || v_all))
            except select unnest(p_spared || v_all));
        v_all := v_all || v_next;
    end loop;
    return v_all;
end
$fn$;

-- ending_with: these cancelled jobs, and those that are cancelled in turn, as child jobs or for a prerequisite. Internal.
create or replace function {schema}.ending_with(p_ids bigint[]) returns bigint[]
language plpgsql stable as $fn$
declare
    v_all bigint[] := '{}';
begin
    while p_ids <> '{}' loop
        p_ids := p_ids || {schema}.cancelled_with(p_ids, v_all || p_ids);
        v_all := v_all || p_ids;
        p_ids := array(select l.child from {schema}.job_after l
                        where l.parent = any (p_ids) and l.failed = 'cancel' and exists (select from {schema}.job j where j.id = l.child offset 0)
                       except select unnest(v_all));
    end loop;
    return v_all;
end
$fn$;

-- failing_with: the jobs that fail, unless they handle it, because the child jobs p_lost do not succeed. Internal.
--
-- Params   p_retried: dead workflows that count as queued. p_ended: workflows that end anyway.
-- Returns  the workflows that wait for those jobs, recursively, and the child jobs of their other gathers.
create or replace function {schema}.failing_with(p_lost bigint[], p_retried bigint[], p_ended bigint[]) returns bigint[]
language plpgsql stable as $fn$
declare
    v_all      bigint[] := '{}';
    v_siblings bigint[] := '{}';  -- a gather fails only when all of its jobs have ended
    v_more     bigint[];
begin
    while p_lost <> '{}' loop
        with members as materialized (
            select w.id, s.place, unnest(s.jobs) as member
              from (select l.child from {schema}.job_after l
                     where l.parent = any (p_lost) and l.failed = 'gather' and exists (select from {schema}.job j where j.id = l.child offset 0)
                     union select unnest(p_retried) except select unnest(p_ended || v_all)) w (id)
             cross join lateral (select x.place, x.jobs from {schema}.step x where x.job_id = w.id and {durable.is_open_gather(x)} offset 0) s)
        select array_agg(distinct m.id), array_agg(m.member) into p_lost, v_more from members m
         where ((m.id, m.place) in (select x.id, x.place from members x where (x.member in (select unnest(p_lost))) is true)) is true;
        v_all := v_all || p_lost;
        v_siblings := v_siblings || v_more;
    end loop;
    return v_all || {schema}.cancelled_with(
        array(select w.id from unnest(v_all) as w (id) join {schema}.follow_up f on f.kind = {schema}.kind_of_ended(w.id) where f.job ? 'job'),
        v_siblings || v_all || p_ended);
end
$fn$;

-- cancel_effects: what cancelling exactly these queued or running jobs would compensate. Internal.
create or replace function {schema}.cancel_effects(p_ids bigint[]) returns table (id bigint, step text, place integer, effect text)
language plpgsql stable as $fn$
begin
    return query select * from {schema}.reversed_steps(
        array(select j.id from {schema}.job j where j.id = any (p_ids) and j.gated and not {follow_ups.is_followed_up(j)}), true);
end
$fn$;

-- follow_up_effects: what those of the jobs that are failure handlers have yet to compensate, unless they are held. Internal.
create or replace function {schema}.follow_up_effects(p_ids bigint[]) returns table (id bigint, step text, place integer, effect text)
language plpgsql stable as $fn$
declare
    r record;
begin
    for r in
        select x.id, x.payload, substring(x.headers ->> {follows_header} from '^[0-9]{1,18}$')::bigint as ended
          from (select j.id, j.payload, j.headers from {schema}.job j where j.id = any (p_ids)
                 union all select d.id, d.payload, d.headers from {schema}.dead_letter d where d.id = any (p_ids)) x
         where x.headers ? {follows_header}
    loop
        continue when exists (select from {schema}.dead_letter d
                               where d.id = r.ended and d.headers -> {follow_up_header} @> jsonb_build_object('id', r.id, 'held', true));
        return query
        select r.id, c.name, 0, case when c.finished then 'compensated' else 'maybe_compensated' end from {schema}.pending_compensations(r.id) c
         union all
        select r.id, null, 0, 'handler' from jsonb_each(r.payload) a
         where (a.value -> 'steps' <> '[]' or a.value -> 'unfinished' <> '[]')
           and not exists (select from {schema}.follow_up f where f.kind = a.value ->> 'kind' and f.job ? 'compensates');
    end loop;
end
$fn$;

-- retry_effects: the effects of retry_workflows, also on the child jobs that the workflows requeue or replace. Internal.
create or replace function {schema}.retry_effects(p_ids bigint[], p_step text, p_from_start boolean, p_new_keys boolean, p_dependent text)
returns table (id bigint, step text, place integer, effect text)
language plpgsql stable as $fn$
#variable_conflict use_column
declare
    r          record;
    v_retried  bigint[] := '{}';  -- workflows that run again
    v_staying  bigint[] := '{}';  -- jobs that stay dead
    v_members  bigint[] := '{}';  -- the child jobs that those workflows go on to wait for
    v_requeued bigint[] := p_ids;
    v_ended    bigint[] := '{}';
    v_lost     bigint[];
    v_diverged bigint[];
begin
    for r in
        with recursive plans (id, replaced, from_place, new_keys, asks, note, pending, whose) as (
            select p.*, '' from {schema}.retry_plans(p_ids, p_step, p_from_start, p_new_keys, p_dependent) p
             union all
            select c.id, false, p.*, 'child_' from plans w
             cross join lateral (select x.jobs from {schema}.step x
                                  where x.job_id = w.id and {durable.is_open_gather(x)} and (x.place >= w.from_place) is not true offset 0) s
             cross join lateral (select unnest({schema}.cancelled_members(w.id, s.jobs)) except select unnest(p_ids)) c (id)
             cross join lateral {schema}.retry_plan(c.id, null, false, false, case when w.note -> 'chosen' = 'true' then 'keep' end) p
             where not (w.asks or w.replaced))
        select * from plans
    loop
        if r.replaced or r.asks then
            v_staying := v_staying || r.id;
            return query select r.id, case when not r.replaced then s.name::text end, 0,
                                case when r.replaced then 'replaced' else r.whose || 'undecided' end
                           from (select) one left join {schema}.step s on s.job_id = r.id and s.place = (r.note ->> 'place')::integer;
            continue;
        end if;
        v_retried := v_retried || r.id;
        return query
        select r.id, s.name, s.place,
               r.whose || case when s.kind = 'jobs' then 'new_children' when s.pending then 'compensated_and_repeated'
                               when s.new_key then 'new_key' when s.kind = 'transaction' then 'writes_again'
                               when s.resumed then 'resumed' else 'same_key' end
          from {schema}.steps_to_repeat(r.id, r.from_place, r.new_keys, r.pending) s where s.finished or s.new_key or s.resumed
         union all
        select r.id, w.name, w.place, case when w.kind = 'jobs' then 'children_kept' else 'kept' end
          from {schema}.dependent_steps(r.id, r.pending, r.from_place) w
         union all
        select r.id, null, null, 'handler_pending' where r.pending is not null
           and not exists (select from {schema}.follow_up f where f.kind = {schema}.kind_of_ended(r.id) and f.job ? 'compensates');
        v_lost := array(select unnest(s.jobs) from {schema}.step s
                         where s.job_id = r.id and {durable.is_open_gather(s)} and (s.place >= r.from_place) is not true);
        if v_lost <> '{}' then
            v_members := v_members || v_lost;
        end if;
        if r.from_place is not null then
            v_ended := v_ended || {schema}.cancelled_with(array[r.id], v_lost);
        end if;
    end loop;
    return query select * from {schema}.cancel_effects(v_ended);

    -- A cancelled child job that is still running is compensated when it stops, and then requeued.
    return query
    select e.id, e.step, e.place, case when e.step is null then 'handler_pending' else 'child_compensated_and_repeated' end
      from {schema}.cancel_effects(array(select j.id from {schema}.job j where j.id = any (v_members) and j.cancel_at is not null)) e;

    -- A deleted child job has no link. A workflow with a diverged child job fails too, but `compensate=` is then held.
    v_requeued := array(select d.id from {schema}.dead_letter d where d.id = any (p_ids || v_retried) and d.reason <> 'committed'
                        except select unnest(v_staying));
    select array_agg(m.id) filter (where not m.diverged), array_agg(m.id) filter (where m.diverged) into v_lost, v_diverged
      from (select x.id, x.id = any (v_staying) or {schema}.has_diverged(x.id) as diverged
              from (select unnest(v_members) except select unnest(v_requeued)) x (id)
             where exists (select from {schema}.dead_letter d where d.id = x.id offset 0)
                or not exists (select from {schema}.job_after l where l.parent = x.id and l.failed = 'gather' offset 0)) m;
    return query
    select s.job_id, s.name::text, s.place, 'lacks_child' from {schema}.step s
     where s.job_id = any (v_retried) and {durable.is_open_gather(s)} and s.jobs && (v_lost || v_diverged)
     union all
    select * from {schema}.reversed_steps({schema}.failing_with(v_lost, v_retried, v_ended), false)
     union all
    select e.* from {schema}.reversed_steps({schema}.failing_with(v_diverged, v_retried, v_ended), false) e where e.step is null;

    return query select * from {schema}.follow_up_effects(v_requeued);
end
$fn$;

-- command_effects: what a command would do to the steps of these jobs and of related workflows. Internal.
--
-- Params   p_command: retry, cancel, delete, compensate or reschedule. p_options: those of retry_workflows or
--          reschedule_job, without the prefix, and with the delay in seconds.
-- Returns  place: orders the steps of a job as they are affected.
-- Locks    none.
create or replace function {schema}.command_effects(p_command text, p_ids bigint[], p_options jsonb)
returns table (id bigint, step text, place integer, effect text)
language plpgsql stable security definer set search_path = pg_catalog, pg_temp {pinned_joins} as $fn$
#variable_conflict use_column
declare
    v_ended bigint[];
    v_lost  bigint[];
    v_at    constant timestamptz := greatest((p_options ->> 'at')::timestamptz,
                                             clock_timestamp() + make_interval(secs => coalesce((p_options ->> 'delay_s')::float8, 0)));
begin
    case p_command
    when 'retry' then
        return query select * from {schema}.retry_effects(p_ids, p_options ->> 'step', p_options -> 'from_start' = 'true',
                                                          p_options -> 'new_keys' = 'true', p_options ->> 'dependent');
        return;
    when 'reschedule' then
        return query
        select j.id, w.name::text, w.place, case when w.kind = 'sleep' then 'woken' else 'attempted_early' end
          from {schema}.job j cross join lateral ({durable.first_pause(j.id)}) w
         where j.id = any (p_ids) and j.lease is null and j.gated and w.until > v_at
         union all
        select * from {schema}.follow_up_effects(array(
            select j.id from {schema}.job j
             where j.id = any (p_ids) and j.lease is null
               and case when j.headers ? {follows_header} then coalesce({schema}.due_at_gate(j.id), j.run_at) > v_at end));
        return;
    when 'compensate' then
        v_lost := array(select d.id from {schema}.dead_letter d where d.id = any (array(select unnest({schema}.held_families(p_ids)))));
        return query
        select w.id, c.name, -c.ordinality::integer, case when c.finished then 'compensated' else 'maybe_compensated' end
          from unnest(v_lost) as w (id), {schema}.pending_compensations({schema}.held_compensation(w.id)) with ordinality c
         union all
        select * from {schema}.cancel_effects({schema}.cancelled_with(v_lost, '{}'));
        return;
    when 'cancel' then
        v_ended := array(select j.id from {schema}.job j where j.id = any (p_ids));
    when 'delete' then  -- a queued job is cancelled first, and an open gather needs its finished jobs too
        v_ended := array(select j.id from {schema}.job j where j.id = any (p_ids) and j.lease is null);
        v_lost := array(select unnest(p_ids) except select j.id from {schema}.job j where j.id = any (p_ids));
        v_ended := array(  -- release_waiting cancels the jobs that need them, such as a retry behind its compensation
            select l.child from {schema}.job_after l
             where l.parent = any (v_ended || array(select d.id from {schema}.dead_letter d where d.id = any (v_lost)))
               and l.failed in ('hold', 'cancel') and exists (select from {schema}.job j where j.id = l.child offset 0)
             union select unnest(v_ended));
    end case;
    v_ended := {schema}.ending_with(v_ended);
    return query
    select * from {schema}.cancel_effects(v_ended)
     union all
    select * from {schema}.reversed_steps({schema}.failing_with(v_ended || v_lost, '{}', v_ended), false);
end
$fn$;
