-- Job kinds: which kinds the running supervisors have handlers for, and the default options that those handlers
-- declare.

-- declare_kinds: register the kinds that a supervisor has handlers for, and return the kinds that only others have.
--
-- Params   kinds: a JSON object that maps each kind, including former names, to its handler's options in the format of
--          enqueue_many. These keys are not job options: `arguments` (filled_key), `when_dead`
--          (features/failure_handlers/sql/when_dead.sql), `kill_after` (features/deadlines/sql/finish_within.sql),
--          `parameters` (083_edit_job.sql) and `diagnostics` (for the doctor, the stuck-job check and are_aliases).
--          ttl_s: seconds until the declaration expires unless it is repeated.
-- Rule     If two sets of handlers declare a kind differently, the newer set wins until its last supervisor stops. A
--          set that was absent for 15 minutes counts as new. The old release therefore cannot override the new one
--          during a deploy, but applies again after a rollback.
-- Returns  the kinds that only other supervisors have, and whether no running supervisor had this exact set before.
-- Sends    one notification if the set is new, which makes every supervisor call this again.
-- Locks    one row of handler_version, and the rows that change. If another session is updating `handler`, this call
--          leaves the update to that session or to the next call. Only a call with a new set waits.
create or replace function {schema}.declare_kinds(p_kinds jsonb, p_ttl_s float8, out others text[], out is_new boolean)
language plpgsql as $fn$
declare
    v_now              timestamptz := clock_timestamp();
    c_forget_after     constant interval := '15 minutes';
    v_failure_handlers jsonb;
begin
    is_new := not exists (select from {schema}.handler_version v where v.digest = md5(p_kinds::text) and v.expires_at > v_now);
    if is_new then
        perform pg_notify({channel}, '{"kinds": true}');
    end if;
    insert into {schema}.handler_version as v (digest, kinds, first_seen, expires_at)
    values (md5(p_kinds::text), p_kinds, v_now, v_now + make_interval(secs => p_ttl_s))
        on conflict (digest) do update
       set first_seen = case when v.expires_at < v_now - c_forget_after then v_now else v.first_seen end,
           expires_at = greatest(v.expires_at, excluded.expires_at);
    if is_new then  -- its workers claim next, and a job that they fail must find its failure handler
        perform pg_advisory_xact_lock(hashtextextended('pg-supervisor kinds ' || {schema_literal}, 0));
    end if;
    if pg_try_advisory_xact_lock(hashtextextended('pg-supervisor kinds ' || {schema_literal}, 0)) then
        delete from {schema}.handler_version v where v.expires_at < v_now - c_forget_after;
        with newest as materialized (
            select distinct on (k.kind) k.kind, k.options - '{when_dead,kill_after,parameters,diagnostics}'::text[] as options,
                   k.options -> 'when_dead' as when_dead, k.options -> 'parameters' as parameters
              from {schema}.handler_version v
             cross join lateral jsonb_each(v.kinds) as k (kind, options)
             where v.expires_at > v_now
             order by k.kind, v.first_seen desc, v.digest),
        undescribed as (  -- a supervisor of an earlier release has the handler now
            delete from {schema}.handler_parameters p using newest c where c.kind = p.kind and c.parameters is null),
        described as (
            insert into {schema}.handler_parameters (kind, parameters)
            select c.kind, c.parameters from newest c
             where c.parameters is not null
               and not exists (select from {schema}.handler_parameters p where p.kind = c.kind and p.parameters = c.parameters)
                on conflict (kind) do update set parameters = excluded.parameters),
        without_options as (
            delete from {schema}.handler h using newest c where c.kind = h.kind and c.options = '{}'),
        declared as (
            insert into {schema}.handler as h (kind, options)
            select c.kind, c.options from newest c
             where c.options <> '{}'  -- a conflict would lock the row, and so write WAL, even without a change
               and not exists (select from {schema}.handler o where o.kind = c.kind and o.options = c.options)
                on conflict (kind) do update set options = excluded.options where h.options <> excluded.options)
        select coalesce(jsonb_object_agg(c.kind, c.when_dead), '{}') into v_failure_handlers from newest c;
        {seam.kinds_declared(v_failure_handlers)}
    end if;
    others := array(select k from unnest({schema}.running_kinds()) k where not p_kinds ? k);
end
$fn$;

-- key_digest: the digest that is stored in place of a key. Internal; inlined, which needs it to be stable as convert_to is.
create or replace function {schema}.key_digest(p_key text) returns bytea
language sql stable as $fn$
    select sha256(convert_to(p_key, 'UTF8'))
$fn$;

-- value_at: what p_value has at p_path, or null if it has nothing there. Internal.
--
-- Params   p_path: a `path` of Arguments in supervisor/core/model/keys.py, which follows the same rules.
create or replace function {schema}.value_at(p_value jsonb, p_path jsonb) returns jsonb
language plpgsql immutable as $fn$
declare
    v_step  jsonb;
    v_found jsonb;
begin
    for v_index in 0 .. jsonb_array_length(p_path) - 1 loop
        exit when p_value = 'null';
        if jsonb_typeof(p_value) is distinct from 'object' then
            return null;
        end if;
        v_step := p_path -> v_index;
        for v_choice in 0 .. jsonb_array_length(v_step -> 'keys') - 1 loop
            v_found := p_value -> (v_step -> 'keys' ->> v_choice);
            exit when v_found is not null;
        end loop;
        p_value := coalesce(v_found, v_step -> 'default');
    end loop;
    return p_value;
end
$fn$;

-- filled_key: fill in a key template, replacing each name in braces with that argument of the job, or its field. Internal.
--
-- Params   p_option: the key's name in errors. p_arguments: the arguments that the handler's templates refer to, in the
--          format of Arguments in supervisor/core/model/keys.py, which follows the same rules. Every name in the payload is
--          an argument too. p_declared: whether the template is the handler's. For an encrypted payload, the producer
--          has already filled in the keys that it passes.
-- Raises   22023 if an argument is missing or cannot be part of a key. A fair_key only affects scheduling order, so it
--          keeps its braces and causes a warning instead.
create or replace function {schema}.filled_key(p_option text, p_key text, p_payload jsonb, p_arguments jsonb, p_declared boolean)
returns text
language plpgsql immutable as $fn$
declare
    v_is_encrypted boolean := p_payload ?& '{key_id,encrypted}' and p_payload ->> 'encrypted' like 'gAAAAA%';
    v_key          text := '';
    v_part         text;
    v_name         text[];
    v_parameter    jsonb;
    v_path         jsonb;
    v_is_valid     boolean;
    v_value        jsonb;
    v_problem      text;
begin
    if v_is_encrypted and not p_declared then
        return p_key;
    end if;
    for v_part in select m[1] from regexp_matches(p_key, '[{][^{}]+[}]|[^{]+|[{]', 'g') as m loop
        v_name := regexp_match(v_part, '^[{]([^{}.[!:]+)([.[!:][^{} ]*)?[}]$');
        v_parameter := p_arguments -> v_name[1];
        v_path := p_arguments -> (v_name[1] || v_name[2]) -> 'path';
        if v_parameter is not null or v_path is not null or not v_is_encrypted and p_payload ? v_name[1] then
            v_value := coalesce(
                case when v_parameter ? 'position'
                     then coalesce(p_payload -> 'kwargs' -> v_name[1], p_payload -> 'args' -> (v_parameter ->> 'position')::integer)
                     else p_payload -> v_name[1] end,
                v_parameter -> 'default');
            v_is_valid := v_name[2] is null or v_name[2] ~ '^([.][^.[!:]+)+$';
            if v_path is not null then
                v_value := {schema}.value_at(p_payload, v_path);
            elsif v_name[2] is not null and v_is_valid then  -- the handler has not declared it, so the names are those of the payload
                v_value := {schema}.value_at(v_value, (
                    select jsonb_agg(jsonb_build_object('keys', array[k.key]) order by k.ord)
                      from unnest(string_to_array(v_name[2], '.')) with ordinality as k (key, ord)
                     where k.ord > 1));
            end if;
            v_problem := case
                when not v_is_valid then ': braces must hold only the name of an argument or of its field'
                when v_is_encrypted then ' from an encrypted payload: upgrade its producer to this release, or give the job its own key'
                when v_value is null then ': the payload lacks this ' || case when v_name[2] is null then 'argument' else 'field' end
                when jsonb_typeof(v_value) in ('array', 'object') then ' with a list or an object: give the job its own key' end;
            if v_problem is null then
                v_part := case when jsonb_typeof(v_value) = 'number' then trim_scale(v_value::numeric)::text
                               else coalesce(v_value #>> '{}', '') end;
            elsif p_option like '%fair_key' then
                raise warning '%: % cannot be filled%. Until then, such jobs share their turns', p_option, v_part, v_problem;
            elsif v_is_encrypted and v_is_valid then
                raise exception '%: % cannot be filled%', p_option, v_part, v_problem using errcode = '22023', constraint = {encrypted_code};
            else
                raise exception '%: % cannot be filled%', p_option, v_part, v_problem using errcode = '22023';
            end if;
        end if;
        v_key := v_key || v_part;
    end loop;
    if v_key = '' and p_option like '%fair_key' then
        return p_key;
    elsif v_key = '' then
        raise exception '%: % is empty with these arguments: put a fixed text before the braces', p_option, p_key using errcode = '22023';
    end if;
    if octet_length(v_key) > {max_key_bytes} and v_key <> p_key then
        return left(v_key, 200) || '#' || encode({schema}.key_digest(v_key), 'hex');
    end if;
    return v_key;
end
$fn$;

-- filled_tags: fill in the templates in a JSON array of tags, as filled_key does. Internal.
--
-- A tag that cannot be filled in, or would become invalid, keeps its braces and causes a warning.
-- Params   p_own: the tags that the producer passed. For an encrypted payload, the producer has already filled these in
--          and added the handler's tags, so a handler's template is dropped if it matches one of p_own.
create or replace function {schema}.filled_tags(p_tags jsonb, p_own jsonb, p_payload jsonb, p_arguments jsonb) returns jsonb
language plpgsql immutable as $fn$
declare
    c_space      constant text := E'[ \\u00a0\\u1680\\u2000-\\u200a\\u202f\\u205f\\u3000]';  -- as in Python
    v_tags       jsonb := '[]';
    v_tag        jsonb;
    v_filled_tag text;
begin
    for v_tag in select jsonb_array_elements(p_tags) loop
        if jsonb_typeof(v_tag) = 'string' and v_tag::text like '%{%' then
            begin
                v_filled_tag := {schema}.filled_key('tags', v_tag #>> '{}', p_payload, p_arguments, not p_own @> v_tag);
                if length(v_filled_tag) > 100 or v_filled_tag collate "C" ~ (E'[,\\u0001-\\u001f\\u007f-\\u009f\\u2028\\u2029]|^' || c_space || '|' || c_space || '$') then
                    raise exception 'the result would be too long, or have a comma, a control character or surrounding spaces' using errcode = '22023';
                end if;
                v_tag := to_jsonb(v_filled_tag);
            exception when invalid_parameter_value then
                continue when p_payload ?& '{key_id,encrypted}' and exists (
                    select from jsonb_array_elements_text(p_own) as o (tag)
                     where o.tag like regexp_replace(replace(replace(v_tag #>> '{}', '%', ',%'), '_', ',_'), '[{][^{}]+[}]', '%', 'g') escape ',');
                raise warning 'the tag % is stored with its braces: %', v_tag, sqlerrm;
            end;
        end if;
        v_tags := v_tags || jsonb_build_array(v_tag);
    end loop;
    return v_tags;
end
$fn$;

-- completed: one job of a bulk enqueue, with the handler's defaults applied and its templates filled in. Internal.
--
-- Params   p_options: the handler's declared options, or null. p_place: the prefix that identifies the job in errors.
create or replace function {schema}.completed(p_job jsonb, p_options jsonb, p_place text) returns jsonb
language plpgsql immutable as $fn$
declare
    v_job    jsonb := case when p_options is null then p_job else {schema}.as_declared(p_job, p_options - 'arguments') end;
    v_option text;
begin
    foreach v_option in array array[{keys_texts}] loop
        if v_job ->> v_option like '%{%' then
            v_job := v_job || jsonb_build_object(v_option, {schema}.filled_key(
                p_place || v_option, v_job ->> v_option, coalesce(p_job -> 'payload', '{}'), p_options -> 'arguments',
                p_job ->> v_option is null));
        end if;
    end loop;
    if v_job ->> 'tags' like '%{%' and jsonb_typeof(v_job -> 'tags') = 'array' then
        v_job := v_job || jsonb_build_object('tags', {schema}.filled_tags(
            v_job -> 'tags', coalesce(nullif(p_job -> 'tags', 'null'), '[]'), coalesce(p_job -> 'payload', '{}'), p_options -> 'arguments'));
    end if;
    return v_job;
end
$fn$;

-- all_declared: apply `completed` to each job of a bulk enqueue that does not set as_given. Internal.
create or replace function {schema}.all_declared(p_jobs jsonb) returns jsonb
language plpgsql stable as $fn$
begin
    if not p_jobs @? '$[*] ? (!(@.as_given == true))' then
        return p_jobs;
    end if;
    if p_jobs @? '$[*] ? (@.unique_key like_regex "[{]" || @.ordering_key like_regex "[{]" || @.concurrency_key like_regex "[{]"
                          || @.rate_key like_regex "[{]" || @.fair_key like_regex "[{]" || @.tags[*] like_regex "[{]")'
       or exists (select from {schema}.handler)
          and exists (select from jsonb_array_elements(p_jobs) as e (job) join {schema}.handler h on h.kind = e.job ->> 'kind') then
        return (select jsonb_agg(case when e.job -> 'as_given' = 'true' then e.job
                                      else {schema}.completed(e.job, h.options, 'job ' || e.ord || ': ') end order by e.ord)
                  from jsonb_array_elements(p_jobs) with ordinality as e (job, ord)
                  left join {schema}.handler h on h.kind = e.job ->> 'kind');
    end if;
    return p_jobs;
end
$fn$;

-- completed_one: do what all_declared does, for a single element. Internal.
create or replace function {schema}.completed_one(p_job jsonb, p_place text) returns jsonb
language sql stable as $fn$
    select case when p_job -> 'as_given' = 'true' then p_job
                else {schema}.completed(p_job, (select h.options from {schema}.handler h where h.kind = p_job ->> 'kind'), p_place) end
$fn$;

-- declared_for: the declared options of these kinds, or null if there are none. For clients that insert rows directly.
create or replace function {schema}.declared_for(p_kinds text[]) returns jsonb
language sql stable security definer set search_path = pg_catalog, pg_temp as $fn$
    select jsonb_object_agg(h.kind, h.options) from {schema}.handler h where h.kind = any (p_kinds)
$fn$;

-- running_kinds: the kinds for which running supervisors have handlers.
create or replace function {schema}.running_kinds() returns text[]
language sql stable security definer set search_path = pg_catalog, pg_temp as $fn$
    select array(select distinct k.kind
                   from {schema}.handler_version v
                  cross join lateral jsonb_object_keys(v.kinds) as k (kind)
                  where v.expires_at > clock_timestamp()
                  order by k.kind)
$fn$;

-- are_aliases: whether both kinds are names of one handler. Internal.
--
-- Either a supervisor has declared that, or the producer that is enqueueing p_kind says so (core/client/aliases.py).
create or replace function {schema}.are_aliases(p_kind text, p_other text) returns boolean
language sql stable as $fn$
    select exists (select from {schema}.handler_version v where v.kinds -> p_kind -> 'diagnostics' -> 'names' ? p_other)
        or (nullif(current_setting('pg_supervisor.aliases', true), '')::jsonb -> p_kind ? p_other) is true
$fn$;

-- was_served: whether any supervisor has ever declared its kinds here. Only a later supervisor removes an expired set.
create or replace function {schema}.was_served() returns boolean
language sql stable security definer set search_path = pg_catalog, pg_temp as $fn$
    select exists (select from {schema}.handler_version)
$fn$;

-- is_task: whether a supervisor has declared the kind as a Django or Celery task, whose payload has args and kwargs.
create or replace function {schema}.is_task(p_kind text) returns boolean
language sql stable security definer set search_path = pg_catalog, pg_temp as $fn$
    select exists (select from {schema}.handler_parameters p where p.kind = p_kind and p.parameters -> 'args' ? 'task')
$fn$;
