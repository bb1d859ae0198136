-- Compensation ("undo"): how compensating a step changes the failed workflow's journal. A branch is a task or thread of
-- the handler, and a step's origin records its branch and its turn (which use of the name it was in that branch).
--
--   a failure handler compensates a step --step_undone--> it and its dependents move to past_step --retry--> they rerun
--
-- The place of a step is its position in the order in which the job began its steps.
--
-- What must hold   No step is deleted. Only the compensated step gets a new idempotency key, because a provider would
--                  answer the old key with the result that was compensated.

-- branch_of: the branch name in an origin. It is empty for the handler's main branch. Internal.
create or replace function {schema}.branch_of(p_origin text) returns text
language sql immutable as $fn$
    select {durable.origin_branch(p_origin)}
$fn$;

-- followers: the places of the steps that depend on a compensated step. Internal.
--
-- A step depends on it if the step began after its branch could know the outcome. A branch knows it by receiving it,
-- through the end of a branch that it started, or from its parent before its own first step. The end of one task tells
-- sibling tasks of the same function nothing, because they handle other items.
-- Items    If both steps have an item, only that decides: the items must be equal, or one a prefix of the other.
--          Without items, a pool's workers may swap items on the next run, so all their later turns count as dependent.
-- Gathers  never depend on it, because new child jobs would have new keys and repeat uncompensated work. A retry
--          repeats a gather whose jobs differ (workflows/journal/outdated.py), and reports the others
--          (branches/kept_work.py).
-- Params   p_branch, p_item, p_name: of the compensated step. p_seen: when the handler saw its outcome.
create or replace function {schema}.followers(p_id bigint, p_name text, p_branch text, p_item text, p_seen integer) returns integer[]
language plpgsql stable as $fn$
declare
    v_learned_at   jsonb := jsonb_build_object(p_branch, p_seen);  -- when each branch learned the outcome
    v_acted_at     jsonb := v_learned_at;                               -- the same, ignoring the ends of other branches
    v_names        text[] := array[p_name];
    v_places       integer[] := '{}';
    v_ancestor     text;
    v_is_dependent boolean;
    r              record;
begin
    if not exists (select from {schema}.step s where s.job_id = p_id and s.place > p_seen
                      and (s.item ^@ p_item or p_item ^@ s.item) is not false) then
        return v_places;
    end if;
    for r in
        select x.*, {durable.branch_functions(x.branch)} = {durable.branch_functions(p_branch)} as same_function
          from (select s.place, s.name, s.kind, s.item, s.origin, b.branch, min(s.place) over (partition by b.branch) as first_place
                  from {schema}.step s cross join lateral {schema}.branch_of(s.origin) as b (branch) where s.job_id = p_id) x
         where x.place > p_seen and x.kind <> 'jobs' and (x.item ^@ p_item or p_item ^@ x.item) is not false
         order by x.place
    loop
        v_is_dependent := (num_nonnulls(r.item, p_item) = 2 or v_learned_at ? r.branch
                      or r.same_function and coalesce(r.item, p_item) is null and r.name = any (v_names) and not {durable.is_first_turn(r)}) is true;
        v_ancestor := r.branch;
        while not v_is_dependent and v_ancestor <> '' loop
            v_ancestor := {durable.parent_branch(v_ancestor)};
            v_is_dependent := ((case when r.same_function then v_acted_at else v_learned_at end ->> v_ancestor)::integer < r.first_place) is true;
        end loop;
        continue when not v_is_dependent;
        v_places := v_places || r.place;
        if r.name = {branch_end_step} then
            v_learned_at := jsonb_build_object({durable.parent_branch(r.branch)}, r.place) || v_learned_at;
        elsif not v_acted_at ? r.branch then
            v_learned_at := jsonb_build_object(r.branch, r.place) || v_learned_at;
            v_acted_at := v_acted_at || jsonb_build_object(r.branch, r.place);
        end if;
        if r.same_function and r.kind <> 'branch' and r.name <> all (v_names) then
            v_names := v_names || r.name;
        end if;
    end loop;
    return v_places;
end
$fn$;

-- undone_uses: add a compensated step without an item to its name's entry in the header of undone steps. Internal.
--
-- Release 0.3.0 derives idempotency keys from this header, and later ones derive the same (workflows/journal/keys.py). It
-- identifies a step by turn and branch. Only if those are unknown do all steps with the name get new keys.
-- Params   p_origin: JSON, which is null for a step of release 0.2.0. p_places: the dependent steps. A pool may give
--          them to other branches next time, so the header keeps the argument digest of each one that this identifies.
create or replace function {schema}.undone_uses(
    p_uses jsonb, p_id bigint, p_follow_up bigint, p_name text, p_number integer, p_origin jsonb, p_places integer[]
) returns jsonb
language plpgsql stable as $fn$
declare
    v_parts constant text[] := {durable.origin_parts(p_origin #>> '{}')};
    v_use   constant text := case when p_origin = 'null' then p_number || ' ' else v_parts[1] || ' ' || v_parts[3] end;
    v_items jsonb;
begin
    if v_use is null then
        return to_jsonb(p_follow_up);
    end if;
    p_uses := case jsonb_typeof(p_uses) when 'object' then p_uses when 'number' then jsonb_build_object('all', p_uses) else '{}' end;
    v_items := coalesce(p_uses -> 'items', '{}');
    if p_places <> '{}' then
        select coalesce(jsonb_object_agg(x.item, x.use), '{}') || v_items into v_items
          from (select o.parts[2] as item, min(o.parts[1] || ' ' || o.parts[3]) as use
                  from {schema}.step s, {durable.origin_parts(s.origin)} as o (parts)
                 where s.job_id = p_id and s.name = p_name and o.parts[2] ~ '^[0-9a-f]+$'
                 group by 1 having count(*) = 1 and bool_and(o.parts[3] <> '' and s.place = any (p_places))) x
         where x.use not in (select e.value from jsonb_each_text(v_items) e);
    end if;
    return p_uses || jsonb_build_object(v_use, p_follow_up, coalesce(v_items ->> v_parts[2], v_use), p_follow_up, 'items', v_items);
end
$fn$;

-- mark_resolved: record which failed members the compensation job p_follow_up has dealt with. Internal; called by
-- step_undone.
create or replace function {schema}.mark_resolved(p_follow_up bigint, p_members bigint[]) returns void
language plpgsql {pinned_joins} as $fn$
begin
    update {schema}.dead_letter d set headers = d.headers || jsonb_build_object({resolved_header}, d.claims)
     where d.id = any (p_members) and {failure_handlers.has_resolved(p_follow_up, d.id)};
end
$fn$;

-- step_undone: record that a failure handler has compensated a step of the job p_id. Internal; called in a
-- step_transaction, which checks the fencing token.
--
-- Keys     Reversed child jobs give up their unique keys (unique_for), or a retry would join them and get their results.
-- Order    Later steps that remain get a '+' after their code digest, which lets a replay reach them out of order.
-- Returns  false if the job is gone, or has another when_dead job by now.
-- Rights   those of its owner.
create or replace function {schema}.step_undone(p_id bigint, p_follow_up bigint, p_name text, p_number integer) returns boolean
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
declare
    v_headers jsonb;
    v_step    record;
    v_origin  jsonb;
    v_uses    jsonb;
    v_places  integer[];
begin
    for attempt in 1..3 loop  -- a retry or a cancel may move the row meanwhile
        select d.headers into v_headers from {schema}.dead_letter d where d.id = p_id for update;
        exit when found;
        select j.headers into v_headers from {schema}.job j where j.id = p_id and j.lease is null for update;
        exit when found;
    end loop;
    if v_headers -> {when_dead_header} -> 'id' is distinct from to_jsonb(p_follow_up) then
        return false;
    end if;
    select s.place, s.origin, s.item, s.jobs, {durable.seen_at(s)} as seen into v_step
      from (select {step_columns}, 'infinity' as left_at from {schema}.step union all select {step_columns}, left_at from {schema}.past_step) s
     where (s.job_id, s.name, s.number) = (p_id, p_name, p_number) order by s.left_at desc limit 1;
    -- Under release 0.3.0 an earlier compensation may have deleted the step. This job's payload has its origin.
    v_origin := case when found then coalesce(to_jsonb(v_step.origin), 'null') else (
        select jsonb_path_query_first(jsonb_build_array(e.value -> 'steps', e.value -> 'unfinished'),
                                      '$[*][*] ? (@.name == $name && @.number == $number).origin',
                                      jsonb_build_object('name', p_name, 'number', p_number))
          from {schema}.job f, jsonb_each(f.payload) e where f.id = p_follow_up and e.value -> 'id' = to_jsonb(p_id) limit 1) end;
    v_places := {schema}.followers(p_id, p_name, {schema}.branch_of(v_step.origin), v_step.item, v_step.seen);
    v_uses := coalesce(v_headers -> {undone_header} -> p_name, '{}');
    if v_step.item is null then
        v_uses := {schema}.undone_uses(v_uses, p_id, p_follow_up, p_name, p_number, v_origin, v_places);
    end if;
    v_headers := v_headers || jsonb_build_object({undone_header}, coalesce(v_headers -> {undone_header}, '{}') || jsonb_build_object(p_name, v_uses));
    update {schema}.dead_letter d set headers = v_headers where d.id = p_id;
    update {schema}.job j set headers = v_headers where j.id = p_id;
    if v_step.jobs is not null and {schema}.is_saga(p_id) then
        perform {schema}.mark_resolved(p_follow_up, v_step.jobs);
        delete from {schema}.unique_hold h
         where h.job_id = any ((select {schema}.reversed_jobs(p_id, p_follow_up, p_name, v_step.jobs))::bigint[])
           and not exists (select from {schema}.job j where j.id = h.job_id offset 0)
           and not exists (select from {schema}.job_after l where l.parent = h.job_id and l.child + 0 = p_id and l.joined offset 0);
    end if;
    perform {schema}.leave_steps(p_id, v_places || v_step.place, p_follow_up);
    update {schema}.past_step s set follow_up = p_follow_up, undone_at = clock_timestamp(), renewed = true
     where (s.job_id, s.name, s.number, s.place) = (p_id, p_name, p_number, v_step.place) and s.undone_at is null;
    update {schema}.step s set origin = {durable.origin_out_of_turn(s)}
     where s.job_id = p_id and s.place > v_step.seen and not {durable.is_out_of_turn(s)};
    return true;
end
$fn$;
