-- Follow-ups (when_dead): a job that is added when another one is dead or cancelled.
--
--   a service declares it --> follow_up        bury_jobs --follow_up_jobs--> the follow-up, in the same transaction
--   the follow-up undoes a step --step_undone--> the ended job forgets it      a retry --await_follow_ups--> it waits
--
-- What must hold   Adding a follow-up cannot fail over what the ended job holds, because that job could not end then.
--                  A job that has finished steps does not run again before its follow-up is done or deleted.
-- Headers          The ended job names its follow-up, and the follow-up names the ended job (model/steps.py).

-- declare_follow_ups: store the follow-up of each kind. Internal; called by declare_kinds.
--
-- Params   p_kinds: a JSON object with each kind and what follow_up.job holds, or null if it has no follow-up.
create or replace function {schema}.declare_follow_ups(p_kinds jsonb) returns void
language sql as $fn$
    with gone as (delete from {schema}.follow_up f where p_kinds -> f.kind = 'null')
    insert into {schema}.follow_up as f (kind, job)
    select k.kind, k.job from jsonb_each(p_kinds) as k (kind, job)
     where k.job <> 'null' and not exists (select from {schema}.follow_up o where o.kind = k.kind and o.job = k.job)
        on conflict (kind) do update set job = excluded.job
$fn$;

-- pending_follow_up: the follow-up that a job with these headers has got, unless that is done or gone. Internal.
create or replace function {schema}.pending_follow_up(p_headers jsonb) returns bigint
language sql stable as $fn$
    select f.id
      from (select case when p_headers -> {follow_up_header} ->> 'id' ~ '^[0-9]{1,18}$'
                        then (p_headers -> {follow_up_header} ->> 'id')::bigint end as id offset 0) f
     where exists (select from {schema}.job j where j.id = f.id) or exists (select from {schema}.dead_letter d where d.id = f.id)
$fn$;

-- ended_steps: what a follow-up learns of the steps of a job (`Ended` in model/ended.py). Internal.
--
-- Values   stay texts, since jsonb would reorder keys and cannot hold a NUL. Encrypted ones are objects, so that a change
--          of the key finds them.
-- Origins  are for step_undone.
create or replace function {schema}.ended_steps(p_id bigint, p_room bigint) returns jsonb
language plpgsql stable as $fn$
begin
    if (select sum(100 + octet_length(s.name) + coalesce(octet_length(s.origin), 0) + coalesce(octet_length(s.value::text), 0))
          from {schema}.step s where s.job_id = p_id and s.kind in ('step', 'transaction')) > p_room then
        return '{"steps": null}';
    end if;
    return (select jsonb_build_object(
                'steps', coalesce(jsonb_agg(jsonb_build_object(
                    'name', s.name, 'number', s.number, 'origin', s.origin,
                    'stored', case when s.value::text ~ ('^' || {encrypted_start} || '[A-Za-z0-9_=-]+"[}]$') then s.value::jsonb
                                   else to_jsonb(coalesce(s.value::text, 'null')) end)
                    order by s.ended_at, s.seen, s.place) filter (where s.state = 'done'), '[]'),
                'unfinished', coalesce(jsonb_agg(jsonb_build_object('name', s.name, 'number', s.number, 'origin', s.origin)
                    order by s.place) filter (where s.state <> 'done' and s.kind = 'step'), '[]'))
              from {schema}.step s where s.job_id = p_id and s.kind in ('step', 'transaction'));
end
$fn$;

-- follow_up_jobs: add the follow-ups of jobs that have just entered the dead letters. Internal; called by bury_jobs.
--
-- Once     A job that was retried, and ends again without a run while its follow-up is still to come, keeps that one.
-- Headers  The follow-up gets those of the job, apart from the queue's own.
-- Rights   those of its owner: a worker may not add rows to job.
create or replace function {schema}.follow_up_jobs(p_ids bigint[]) returns void
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_joins} as $fn$
declare
    v_ended bigint[];
    v_jobs  jsonb;
    v_added bigint[];
begin
    select array_agg(d.id order by d.id), jsonb_agg(f.job order by d.id) into v_ended, v_jobs
      from {schema}.dead_letter d join {schema}.follow_up f on f.kind = d.kind
     where d.id = any (p_ids)
       and (d.headers -> {follow_up_header} -> 'claims' = to_jsonb(d.claims) and {schema}.pending_follow_up(d.headers) is not null) is not true;
    if v_ended is null then
        return;
    end if;
    -- The payloads are written afterwards: with the steps, they may be larger than a producer's.
    v_added := array(select a.id from {schema}.enqueue_many((select jsonb_agg(e.job -> 'job' order by e.ord)
                         from jsonb_array_elements(v_jobs) with ordinality as e (job, ord))) a order by a.ord);
    with filled as (
        update {schema}.job j
           set payload = jsonb_build_object(v_jobs -> (n.ord::integer - 1) ->> 'parameter', s.steps || jsonb_build_object(
                   'id', d.id, 'kind', d.kind, 'status', d.status, 'reason', d.reason, 'error', d.last_error, 'payload', d.payload)),
               headers = jsonb_build_object({follows_header}, d.id) || (
                   select coalesce(jsonb_object_agg(h.key, h.value), '{}') from jsonb_each(d.headers) h
                    where left(h.key, 11) <> 'supervisor-' or h.key = {inherited_header})
          from unnest(v_ended, v_added) with ordinality as n (ended, added, ord)
          join {schema}.dead_letter d on d.id = n.ended
         cross join lateral {schema}.ended_steps(d.id, {max_ended_bytes} - octet_length(d.payload::text)) as s (steps)
         where j.id = n.added
        returning d.id as ended, j.id as added, s.steps -> 'steps' <> '[]' as has_steps)
    update {schema}.dead_letter d
       set headers = d.headers || jsonb_build_object({follow_up_header}, jsonb_build_object('id', f.added, 'claims', d.claims, 'steps', f.has_steps))
      from filled f where d.id = f.ended;
end
$fn$;

-- catch_up_follow_ups: add the follow-ups of jobs that have ended shortly before these were declared. A service that
-- starts lets jobs expire and reaps sessions before its workers have said what they declare.
--
-- Params   p_since: when the service started.
-- Locks    the dead letters of such jobs, in the order of ids.
-- Rights   those of its owner.
create or replace function {schema}.catch_up_follow_ups(p_kinds text[], p_since timestamptz) returns void
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
begin
    p_kinds := array(select f.kind from {schema}.follow_up f where f.kind = any (p_kinds));
    if p_kinds <> '{}' then
        perform {schema}.follow_up_jobs(array(
            select d.id from {schema}.dead_letter d
             where d.finished_at >= p_since and d.kind = any (p_kinds)
               and d.headers -> {follow_up_header} -> 'claims' is distinct from to_jsonb(d.claims)
             order by d.id for update));
    end if;
end
$fn$;

-- await_follow_ups: let dead or cancelled jobs that are about to be retried wait for their follow-ups. Internal; called
-- by retry_job.
--
-- A follow-up that has got steps may undo them, so it has to be done first. Any other one only has to end.
-- Locks    the dead letters of such jobs, in the order of ids.
create or replace function {schema}.await_follow_ups(p_ids bigint[]) returns void
language plpgsql as $fn$
begin
    with waits as materialized (
        select d.id, {schema}.pending_follow_up(d.headers) as follow_up, d.headers -> {follow_up_header} -> 'steps' = 'true' as holds
          from {schema}.dead_letter d where d.id = any (p_ids) and d.headers ? {follow_up_header}
         order by d.id for update),
    linked as (
        insert into {schema}.job_after (parent, child, failed)
        select w.follow_up, w.id, case when w.holds then 'hold' else 'run' end from waits w where w.follow_up <> w.id
            on conflict do nothing)
    insert into {schema}.gated (job_id, gate, due_at)
    select w.id, {dead_gate}, clock_timestamp() from waits w where w.follow_up <> w.id
        on conflict do nothing;
end
$fn$;

-- step_undone: a follow-up has taken back a step of the job that it follows. Internal; its run calls this in a
-- step_transaction, which checks the token.
--
-- The job forgets that step, and each one that began after the handler had its outcome: only these can depend on it. So
-- a retry runs them again. It is not stored when a step was cancelled, nor when release 0.2.0 saw one, so there its start
-- counts.
-- Keys     The step gets a new key, because a provider would answer the old one with what was undone. All others keep
--          theirs, so the header names the step as its key does: by its turn and its branch (`undone_by` in
--          model/steps.py). If it was forgotten with an earlier one, the follow-up's payload has these. Only if they are
--          unknown do all steps of its name get new keys.
-- Items    A pool may give a forgotten step of that name to another branch next time. So if its arguments tell it from
--          the others, the header keeps their digest with its turn and its branch.
-- Returns  false if the job is gone, or has another follow-up by now.
-- Rights   those of its owner.
create or replace function {schema}.step_undone(p_id bigint, p_follow_up bigint, p_name text, p_number integer) returns boolean
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
declare
    v_headers jsonb;
    v_origin  jsonb;
    v_use     text;
    v_undone  jsonb;
    v_items   jsonb;
    v_parts   text[];
    v_place   integer;
    v_after   integer;
    v_form    constant text := '^([1-9][0-9]*) [.]?([^ .]*)[^ ]* [^ ]* (.*)$';  -- of an origin: turn, item, branch
begin
    for attempt in 1..3 loop  -- a retry or a cancel may move the row meanwhile
        select d.headers into v_headers from {schema}.dead_letter d where d.id = p_id for update;
        exit when found;
        select j.headers into v_headers from {schema}.job j where j.id = p_id and j.lease is null for update;
        exit when found;
    end loop;
    if v_headers -> {follow_up_header} -> 'id' is distinct from to_jsonb(p_follow_up) then
        return false;
    end if;
    v_origin := coalesce(
        (select coalesce(to_jsonb(s.origin), 'null') from {schema}.step s where (s.job_id, s.name, s.number) = (p_id, p_name, p_number)),
        (select jsonb_path_query_first(jsonb_build_array(e.value -> 'steps', e.value -> 'unfinished'),
                                       '$[*][*] ? (@.name == $name && @.number == $number).origin',
                                       jsonb_build_object('name', p_name, 'number', p_number))
           from {schema}.job f, jsonb_each(f.payload) e where f.id = p_follow_up and e.value -> 'id' = to_jsonb(p_id) limit 1));
    select s.place, case when s.origin is null or s.seen = 0 then s.place else s.seen end into v_place, v_after
      from {schema}.step s where (s.job_id, s.name, s.number) = (p_id, p_name, p_number);
    v_parts := regexp_match(v_origin #>> '{}', v_form);
    v_use := case when v_origin = 'null' then p_number || ' ' else v_parts[1] || ' ' || v_parts[3] end;  -- 'null': of release 0.2.0
    v_undone := v_headers -> {undone_header} -> p_name;
    v_undone := case jsonb_typeof(v_undone) when 'object' then v_undone when 'number' then jsonb_build_object('all', v_undone) else '{}' end;
    v_items := coalesce(v_undone -> 'items', '{}');
    if exists (select from {schema}.step s where s.job_id = p_id and s.name = p_name and s.place > v_after) then
        select coalesce(jsonb_object_agg(x.item, x.use), '{}') || v_items into v_items
          from (select o.parts[2] as item, min(o.parts[1] || ' ' || o.parts[3]) as use
                  from {schema}.step s, regexp_match(s.origin, v_form) as o (parts)
                 where s.job_id = p_id and s.name = p_name and o.parts[2] ~ '^[^-?][^?]*$'
                 group by 1 having count(*) = 1 and bool_and(s.place > v_after and o.parts[3] <> '')) x
         where x.use not in (select e.value from jsonb_each_text(v_items) e);
    end if;
    v_undone := case when v_use is null then to_jsonb(p_follow_up)
                     else v_undone || jsonb_build_object(v_use, p_follow_up, coalesce(v_items ->> v_parts[2], v_use), p_follow_up, 'items', v_items) end;
    v_headers := v_headers || jsonb_build_object({undone_header}, coalesce(v_headers -> {undone_header}, '{}') || jsonb_build_object(p_name, v_undone));
    update {schema}.dead_letter d set headers = v_headers where d.id = p_id;
    update {schema}.job j set headers = v_headers where j.id = p_id;
    perform {schema}.forget_from(p_id, v_place, v_after) where v_place is not null;
    return true;
end
$fn$;
