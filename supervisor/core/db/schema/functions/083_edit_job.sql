-- Editing jobs (a "correction"): changing the arguments, queue or priority of a queued, dead or cancelled job.
--
--   job_to_correct --> the new payload --> store_correction --> check_arguments, refill_keys, retry_job
--
-- correct_job builds the new payload. For an encrypted one, core/control/correction.py does, in the same transaction.
--
-- What must hold   The job's row is locked from the moment its payload is read, so no claim or other edit can
--                  intervene. The event history records the names of changed arguments, but never their values.
-- Errors           22023. The message begins with the name of the field and a colon.
-- Rights           as retry_job.

-- job_to_correct: lock and read a job, or raise an error if it cannot be edited. Internal.
--
-- Returns  declared: its handler's declared options. priority: as from own_priority.
create or replace function {schema}.job_to_correct(
    p_id bigint, out kind text, out status text, out payload jsonb, out queue text, out priority integer, out keys jsonb, out declared jsonb
) language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
begin
    for i in 1 .. 2 loop  -- a retry may move it between the two statements
        select j.kind, case when j.lease is null then 'queued' else 'running' end, j.payload, j.queue, {schema}.own_priority(j.priority),
               jsonb_build_object('unique_key', j.unique_key, 'fair_key', j.fair_key, 'tags', j.tags)
          into kind, status, payload, queue, priority, keys
          from {schema}.job j where j.id = p_id for update;  -- a weaker lock is not enough: see db/README.md
        exit when found;
        select d.kind, d.status, d.payload, d.queue, d.priority,
               jsonb_build_object('unique_key', d.unique_key, 'fair_key', d.fair_key, 'tags', d.tags)
          into kind, status, payload, queue, priority, keys
          from {schema}.dead_letter d where d.id = p_id for update;
        exit when found;
    end loop;
    if status is null then
        raise exception 'job: % is done or does not exist: only a queued, dead or cancelled job can be edited', p_id using errcode = '22023';
    elsif status = 'running' then
        raise exception 'job: % is running: cancel it first, or wait until its run has ended', p_id using errcode = '22023';
    end if;
    declared := coalesce((select h.options from {schema}.handler h where h.kind = job_to_correct.kind), '{}');
end
$fn$;

-- note_unset_fields: replace the header that lists the unset fields of a job that is being edited. Internal.
--
-- Params   p_header: its value (core/model/unset_fields.py). Null removes it.
create or replace function {schema}.note_unset_fields(p_id bigint, p_header jsonb) returns boolean
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
declare
    c_new constant jsonb := jsonb_strip_nulls(jsonb_build_object({unset_header}, p_header));
begin
    if ({schema}.job_to_correct(p_id)).status = 'queued' then
        update {schema}.job j set headers = (j.headers - {unset_header}) || c_new where j.id = p_id;
    else
        update {schema}.dead_letter d set headers = (d.headers - {unset_header}) || c_new where d.id = p_id;
    end if;
    return found;
end
$fn$;

-- check_arguments: reject a payload that does not fit the handler parameters that a supervisor has stored. Internal.
--
-- Params   p_changed: only the types of these arguments are checked.
-- Returns  whether the check was complete, so that the handler cannot reject the new values.
create or replace function {schema}.check_arguments(p_kind text, p_payload jsonb, p_changed text[]) returns boolean
language plpgsql stable as $fn$
declare
    v_parameters constant jsonb := (select p.parameters from {schema}.handler_parameters p where p.kind = p_kind);
    v_problem    text;
begin
    if v_parameters is null then
        if p_payload ?& '{args,kwargs}' and p_payload - '{args,kwargs}'::text[] ?| p_changed then
            raise exception 'arguments: the task % is not known here, so change its args or kwargs', p_kind using errcode = '22023';
        end if;
        return false;
    end if;
    select min(case
               when p.value is null then format('%s has no parameter %s; it has: %s', p_kind, key,
                                                coalesce((select string_agg(k, ', ') from jsonb_object_keys(v_parameters) k), 'none'))
               when a.value is null then case when p.value -> 'required' = 'true' then format('%s needs %s', p_kind, key) end
               when key <> all (p_changed) or p.value -> 'types' = 'null' or p.value -> 'types' ? jsonb_typeof(a.value)
                    or p.value -> 'types' ? 'integer' and a.value::text ~ '^-?[0-9]+([.]0+)?$' then null
               else format('%s takes %s as %s, not as %s', p_kind, key,
                           (select string_agg(t, ' or ') from jsonb_array_elements_text(p.value -> 'types') t), jsonb_typeof(a.value)) end)
      into v_problem
      from jsonb_each(v_parameters) p full join jsonb_each(p_payload) a using (key);
    if v_problem is not null then
        raise exception 'arguments: %', v_problem using errcode = '22023';
    end if;
    return not exists (select from unnest(p_changed) c where p_payload ? c and v_parameters -> c -> 'plain' = 'false');
end
$fn$;

-- refill_keys: recompute the keys and tags that came from the handler's templates. Internal; the job is locked.
--
-- Params   p_keys, p_declared: as job_to_correct returns them. p_before, p_after: the two payloads.
-- Returns  p_keys with the new values. The keys in `gated` are updated here.
create or replace function {schema}.refill_keys(p_id bigint, p_keys jsonb, p_declared jsonb, p_before jsonb, p_after jsonb) returns jsonb
language plpgsql as $fn$
declare
    v_arguments   constant jsonb := p_declared -> 'arguments';
    v_queued      constant boolean := exists (select from {schema}.job j where j.id = p_id);
    v_gate        {schema}.gated;
    v_option      text;
    v_old_key     text;
    v_new_key     text;
    v_key_in_hold boolean;
begin
    select g.* into v_gate from {schema}.gated g where g.job_id = p_id;
    p_keys := to_jsonb(v_gate) || p_keys;
    foreach v_option in array array[{keys_texts}] loop
        continue when (p_declared ->> v_option like '%{%') is not true;
        begin
            v_old_key := {schema}.filled_key(v_option, p_declared ->> v_option, p_before, v_arguments, true);
        exception when invalid_parameter_value then
            continue;  -- the job's key did not come from this template
        end;
        v_key_in_hold := v_option = 'unique_key' and exists (select from {schema}.unique_hold h where h.unique_key = v_old_key and h.job_id = p_id);
        continue when p_keys ->> v_option is distinct from v_old_key and not v_key_in_hold;
        v_new_key := {schema}.filled_key(v_option, p_declared ->> v_option, p_after, v_arguments, true);
        continue when v_new_key = v_old_key;
        if v_option = 'unique_key' and not (v_key_in_hold and v_queued) then
            if exists (select from {schema}.key_holder(v_new_key)) or exists (select from {schema}.job j where j.unique_key = v_new_key) then
                raise unique_violation;
            end if;
            if v_key_in_hold then
                delete from {schema}.unique_hold h where h.unique_key = v_new_key;
                update {schema}.unique_hold h set unique_key = v_new_key where h.unique_key = v_old_key and h.job_id = p_id;
                continue when p_keys ->> v_option is null;
            end if;
        elsif v_option <> 'fair_key' and v_queued then
            raise exception 'arguments: they change the % of the queued job %: cancel it first, then edit and retry it', v_option, p_id
                using errcode = '22023';
        elsif v_option = 'ordering_key' and v_gate.ordering_hold and v_gate.gate = {dead_gate} then
            raise exception 'arguments: they change the ordering_key that job % holds: free it first, with release_order', p_id
                using errcode = '22023';
        end if;
        p_keys := p_keys || jsonb_build_object(v_option, v_new_key);
    end loop;
    update {schema}.gated g
       set ordering_key = p_keys ->> 'ordering_key', concurrency_key = p_keys ->> 'concurrency_key', rate_key = p_keys ->> 'rate_key'
     where g.job_id = p_id and not p_keys @> to_jsonb(v_gate);
    return p_keys || jsonb_build_object('tags', (
        select jsonb_agg(coalesce({schema}.filled_tags(d.tags, '[]', p_after, v_arguments) -> 0, t.tag))
          from jsonb_array_elements(nullif(p_keys -> 'tags', 'null')) as t (tag)
          left join (select jsonb_build_array(x) from jsonb_array_elements(p_declared -> 'tags') x) as d (tags)
                 on d.tags || {schema}.filled_tags(d.tags, '[]', p_before, v_arguments) @> t.tag));
end
$fn$;

-- store_correction: validate and store an edit. Internal.
--
-- Params   p_payload: the new payload as it is stored. p_changed: the names of the changed arguments. p_before,
--          p_after: the old and new arguments. For an encrypted job, only the values that the handler's templates use
--          are real, and the others are empty values of the same type.
-- Marks    A due job that changes queue or priority gets run_at = now, so that it is not behind a low-water mark.
create or replace function {schema}.store_correction(
    p_id bigint, p_payload jsonb, p_changed text[], p_before jsonb, p_after jsonb, p_queue text, p_priority integer, p_retry boolean,
    p_by text, p_from_step text, out status text, out changed boolean, out checked boolean, out kept_steps text[]
) language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
declare
    v_job          record := {schema}.job_to_correct(p_id);
    v_keys         jsonb := v_job.keys;
    v_tags         text[];
    v_entry        jsonb;
    v_changes_lane boolean;
    v_run_at       timestamptz;
    v_priority     smallint;
    v_problem      text;
begin
    p_queue := coalesce(p_queue, v_job.queue);
    p_priority := coalesce(p_priority, v_job.priority);
    p_changed := nullif(p_changed, '{}');
    v_problem := coalesce(
        {schema}.problem(v_job.kind, case when p_changed is null then '{}' else p_payload end, p_queue, p_priority, null, false, 1, 1, null, null, 'skip', '{}'),
        case when octet_length(p_by) > 200 then 'by must be at most 200 bytes long' end);
    if v_problem is not null then
        raise exception '%', regexp_replace(v_problem, ':? ', ': ') using errcode = '22023';
    end if;
    status := v_job.status;
    checked := true;
    if p_changed is not null then
        checked := {schema}.check_arguments(v_job.kind, p_after, p_changed);
        v_keys := {schema}.refill_keys(p_id, v_keys, v_job.declared, p_before, p_after);
    end if;
    select array_agg(distinct t collate "C" order by t collate "C") into v_tags from jsonb_array_elements_text(nullif(v_keys -> 'tags', 'null')) t;
    v_changes_lane := (p_queue, p_priority) <> (v_job.queue, v_job.priority);
    changed := v_changes_lane or p_changed is not null;
    v_entry := jsonb_strip_nulls(jsonb_build_object(
        'at', clock_timestamp(), 'event', 'corrected', 'by', session_user, 'who', p_by, 'arguments', p_changed,
        'queue', case when p_queue <> v_job.queue then array[v_job.queue, p_queue] end,
        'priority', case when p_priority <> v_job.priority then array[v_job.priority, p_priority] end));
    if changed and status = 'queued' then
        update {schema}.job j
           set payload = case when p_changed is null then j.payload else p_payload end, queue = p_queue,
               priority = j.priority - v_job.priority + p_priority,  -- a suspect stays one
               unique_key = v_keys ->> 'unique_key', fair_key = v_keys ->> 'fair_key', tags = v_tags,
               run_at = greatest(j.run_at, case when v_changes_lane then clock_timestamp() end), errors = {schema}.append_event(j.errors, v_entry)
         where j.id = p_id
        returning j.run_at, j.priority into v_run_at, v_priority;
        if v_run_at < {parked_at} then  -- also if it stays: a claim may have skipped the locked row
            {seam.edited(p_id, v_changes_lane, v_keys ->> 'fair_key')}
            perform {schema}.wake(p_queue, array[v_priority], v_run_at);
        end if;
    elsif changed then
        update {schema}.dead_letter d
           set payload = case when p_changed is null then d.payload else p_payload end, queue = p_queue, priority = p_priority,
               unique_key = v_keys ->> 'unique_key', fair_key = v_keys ->> 'fair_key', tags = v_tags, errors = {schema}.append_event(d.errors, v_entry)
         where d.id = p_id;
    end if;
    update {schema}.gated g set priority = p_priority, turn = null where g.job_id = p_id and p_priority <> v_job.priority;
    if (p_retry or p_from_step is not null) and exists (select from {schema}.dead_letter d where d.id = p_id and d.reason = 'committed') then
        raise exception 'retry: job % has committed its transaction, and a retry would repeat it', p_id using errcode = '22023';
    elsif p_from_step is not null then
        begin
            perform {schema}.retry_job_from(p_id, p_from_step, false);
            if not found then
                raise exception 'job % is queued: cancel it first', p_id using errcode = '22023';
            end if;
        exception when invalid_parameter_value then
            raise exception 'from_step: %', sqlerrm using errcode = '22023';
        end;
        status := 'queued';
    elsif p_retry and status <> 'queued' then
        perform {schema}.retry_job(array[p_id]);
        status := 'queued';
    elsif p_retry and exists (select from {schema}.job j where j.id = p_id and j.attempts > 0 and j.run_at > clock_timestamp())
          and not exists (select from {schema}.step s where s.job_id = p_id and s.state = 'waiting') then
        perform {schema}.reschedule_job(array[p_id]);
    end if;
    kept_steps := array(select s.name || case when s.number > 1 then '#' || s.number else '' end from {schema}.step s
                         where s.job_id = p_id and p_changed is not null and s.kind <> 'branch' and s.state in ('done', 'waiting', 'woken')
                         order by s.place limit 20);
exception when unique_violation then
    raise exception 'job: another job holds the unique_key that job % would have: cancel that one first', p_id using errcode = '22023';
end
$fn$;

-- correct_job: edit the arguments, queue or priority of a queued, dead or cancelled job.
--
--     select * from supervisor.correct_job(41, '{"to": "ann@example.com"}', retry => true);
--
-- Argument names and simple types are checked against the handler. To edit an encrypted payload, use Python or the
-- command line.
--
-- Params   arguments: the new values, by name. Other arguments are kept, including those in a task's `kwargs`. remove:
--          the names of arguments to remove. retry: also retry a dead or cancelled job, or skip a queued job's backoff.
--          by: a name for the job's event history, which also records the database role. from_step: retry a dead or
--          cancelled workflow from this step.
-- Returns  the job's new `status`, and whether anything `changed`. `checked` is false if only the handler can validate
--          a new value, such as a date or a list, or if no supervisor has stored the handler's parameters. `kept_steps`
--          lists the first 20 finished or waiting steps, which still reflect the old arguments.
-- Rights   as retry_job.
create or replace function {schema}.correct_job(
    id bigint, arguments jsonb default '{}', remove text[] default '{}', queue text default null, priority integer default null,
    retry boolean default false, by text default null, from_step text default null
) returns table (status text, changed boolean, checked boolean, kept_steps text[])
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
declare
    v_before constant jsonb := ({schema}.job_to_correct(id)).payload;
    v_after  jsonb;
begin
    if jsonb_typeof(arguments) <> 'object' then
        raise exception 'arguments: must be a JSON object, not %', jsonb_typeof(arguments) using errcode = '22023';
    end if;
    if (arguments <> '{}' or remove <> '{}') and v_before ? 'key_id' and v_before ->> 'encrypted' like 'gAAAAA%' then
        raise exception 'arguments: those of job % are encrypted: run `supervisor jobs correct` where the keys are set', id using errcode = '22023';
    end if;
    v_after := (v_before - coalesce(remove, '{}')) || coalesce(arguments, '{}');
    if v_before ? 'args' and jsonb_typeof(v_before -> 'kwargs') = 'object' and jsonb_typeof(v_after -> 'kwargs') = 'object' then
        if v_before -> 'args' <> '[]' and not (v_before || (v_before -> 'kwargs')) ?& remove then
            raise exception 'remove: not all of % are in the task''s kwargs: change its args instead', remove using errcode = '22023';
        end if;
        v_after := jsonb_set(v_after, array['kwargs'], ((v_before -> 'kwargs') - coalesce(remove, '{}')) || coalesce(arguments -> 'kwargs', '{}'));
    end if;
    return query select * from {schema}.store_correction(
        id, v_after, array(select k from jsonb_object_keys(v_before || v_after) k where v_before -> k is distinct from v_after -> k order by k collate "C"),
        v_before, v_after, queue, priority, retry, correct_job.by, from_step);
end
$fn$;
