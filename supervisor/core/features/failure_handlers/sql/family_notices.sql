-- What operators are told about cleanups (descendants.sql) and about child jobs in doubt (failed_children.sql).
-- core/control/consequences.py and core/control/family_notices.py have the words.
--
-- What must hold   Nothing here changes anything.

-- loose_ends: the descendants of a workflow whose work will not be reversed unless a person acts. Internal.
--
-- Returns  what: `in_doubt`, `cleanup_dead` or `cleanup_held`. id: the job to act on. related: the workflow of a child
--          in doubt, or else the other one of the descendant and its cleanup. step, undone_at: as in children_in_doubt.
create or replace function {schema}.loose_ends(p_id bigint) returns table (what text, id bigint, related bigint, step text, undone_at timestamptz)
language plpgsql stable rows 1 as $fn$
declare
    v_descendants constant bigint[] := {schema}.descendants_of(array[p_id]);
begin
    if v_descendants <> '{}' then
        return query
        select 'cleanup_' || c.state, case c.state when 'held' then c.ended else c.id end, case c.state when 'held' then c.id else c.ended end,
               null, null::timestamptz
          from {schema}.cleanups_of(v_descendants) c where c.state <> 'active'
         union all
        select 'in_doubt', c.* from {schema}.children_in_doubt(p_id || v_descendants) c;
    end if;
end
$fn$;

-- is_overtaken: whether a workflow above the job p_ended has run again since its cleanup was enqueued. Internal.
--
-- Params   p_ignored: workflows that are compensated together with it.
-- History  A workflow that has replaced its child, and is no longer on record, has presumably succeeded.
create or replace function {schema}.is_overtaken(p_ended bigint, p_since timestamptz, p_ignored bigint[]) returns boolean
language plpgsql stable {pinned_joins} as $fn$
begin
    return exists (
        select from unnest({schema}.ancestors_of(p_ended)) as a (id)
          left join lateral {schema}.jobs_of(array[a.id]) w on true
         where a.id <> all (p_ignored)
           and (exists (select from jsonb_array_elements(w.errors) as e (entry)
                         where case when e.entry ->> 'event' = 'retried'
                                    then (e.entry ->> 'claims')::bigint < w.claims and (e.entry ->> 'at')::timestamptz > p_since end)
                or (w.id is null or w.status = 'done') and {schema}.was_replaced(p_ended)));
end
$fn$;

-- family_effects: the rows that a preview has about loose ends and late cleanups. Internal; as in all_effects.
create or replace function {schema}.family_effects(p_command text, p_ids bigint[]) returns table (id bigint, step text, place integer, effect text)
language plpgsql stable {pinned_joins} as $fn$
begin
    if p_command = 'retry' then
        return query
        select e.id, e.step, 0, e.what
          from (select d.id from {schema}.dead_letter d where d.id = any (p_ids) and {failure_handlers.has_gathered(d.id)} offset 0) w
         cross join lateral {schema}.loose_ends(w.id) e
         where e.what = 'in_doubt' or e.id <> all (p_ids)
         union all
        select d.id, null, 0, 'cleanup_late' from {schema}.dead_letter d
         where d.id = any (p_ids) and case when d.headers ? {when_dead_of_header} then {schema}.is_overtaken({failure_handlers.ended_of(d)}, d.created_at, '{}') end;
    elsif p_command = 'compensate' then
        p_ids := {schema}.held_families(p_ids);
        return query
        select d.id, null::text, 0, 'cleanup_late' from {schema}.dead_letter d
         where d.id = any (p_ids) and case when d.headers ? {parent_header} then {schema}.is_overtaken(d.id, d.finished_at, p_ids) end;
    end if;
end
$fn$;

-- family_notices: the cleanups that the job p_id waits for, and the loose ends of a job that has failed. Internal.
--
-- Returns  as loose_ends, and `waits` with a cleanup and the job that it follows. Up to p_most rows for each sort and
--          gather of p_id, of which there are `total`.
-- Locks    none.
-- Rights   those of its owner.
create or replace function {schema}.family_notices(p_id bigint, p_most integer)
returns table (what text, id bigint, kind text, related bigint, step text, undone_at timestamptz, total bigint)
language plpgsql stable security definer set search_path = pg_catalog, pg_temp {pinned_joins} as $fn$
#variable_conflict use_column
declare
    v_job     record;
    v_awaited constant bigint[] := (
        select case g.gate when {order_gate} then {schema}.blocking_holders(g.ordering_key, true)
                           when {parents_gate} then array(select l.parent from {schema}.job_after l where l.child = p_id and l.failed <> 'gather'
                                                          except select unnest({schema}.lenders_to(p_id))) end
          from {schema}.gated g where g.job_id = p_id);
begin
    select j.headers, j.status in ('dead', 'cancelled') as has_failed, j.errors @> '[{"event": "retried"}]' or j.headers ? {when_dead_header} as had_failed
      into v_job from {schema}.jobs_of(array[p_id]) j;
    return query
    with notices (what, id, related, step, undone_at) as (
        select 'waits', j.id, {failure_handlers.ended_of(j)}, null::text, null::timestamptz from {schema}.job j
         where j.id = any (v_awaited) and j.headers ? {when_dead_of_header}
         union all
        select * from {schema}.loose_ends(p_id) where v_job.has_failed or v_job.had_failed
         union all
        select 'in_doubt', c.* from {schema}.children_in_doubt(array[{failure_handlers.parent_of(v_job)}]) c
         where v_job.has_failed and v_job.headers ? {parent_header} and c.id = p_id)
    select n.what, n.id, {schema}.kind_of_ended(n.id), n.related, n.step, n.undone_at, n.total
      from (select x.*, count(*) over (partition by x.what) as total,
                   row_number() over (partition by x.what, case when x.related = p_id then concat(x.step, x.undone_at) end order by x.id) as nth
              from notices x) n
     where n.nth <= p_most order by n.what, n.id;
end
$fn$;

-- saga_notices: what a compensation does with successful child sagas, for their workflow or for one of them. Internal.
--
-- Returns  as family_notices. what: `saga_reversed`, `saga_kept`, `saga_in_doubt` or `saga_pending`. related: the
--          compensation job. Once that job is done, only its steps in the history tell.
-- Locks    none.
-- Rights   those of its owner.
create or replace function {schema}.saga_notices(p_id bigint, p_most integer)
returns table (what text, id bigint, kind text, related bigint, step text, undone_at timestamptz, total bigint)
language plpgsql stable security definer set search_path = pg_catalog, pg_temp {pinned_joins} as $fn$
#variable_conflict use_column
begin
    return query
    with when_dead_jobs as materialized (
        select w.id = p_id as is_own, substring(w.headers -> {when_dead_header} ->> 'id' from '^[0-9]{1,18}$')::bigint as id
          from {schema}.jobs_of(p_id || case when {schema}.kind_of_ended(p_id) is null then {schema}.ancestors_of(p_id) end) w
         where w.headers ? {when_dead_header} and not w.headers -> {when_dead_header} ? 'held'),
    notices (what, id, related, is_own) as (
        select 'saga_' || coalesce(s.outcome, case when {failure_handlers.is_in_doubt(s.entry)} then 'in_doubt' else 'pending' end),
               (s.entry ->> 'id')::bigint, f.id, f.is_own
          from when_dead_jobs f cross join lateral {schema}.sagas_of_follow_up(f.id) s
         union all
        select 'saga_' || m.parts[2], m.parts[1]::bigint, f.id, f.is_own
          from when_dead_jobs f cross join lateral {schema}.done_jobs(array[f.id]) h
         cross join lateral json_to_recordset(h.steps) as s (name text)
         cross join lateral regexp_match(s.name, format('^' || {child_saga_step} || '$', '([0-9]{1,18})', '(reversed|kept)')) as m (parts)
         where m.parts is not null)
    select n.what, n.id, (select j.kind::text from {schema}.jobs_of(array[n.id]) j), n.related, null::text, null::timestamptz, n.total
      from (select x.*, count(*) over (partition by x.what) as total, row_number() over (partition by x.what order by x.id) as nth
              from notices x where x.is_own or x.id = p_id) n
     where n.nth <= p_most order by n.what, n.id;
end
$fn$;
