-- Size and depth limits for callers that use the SQL functions directly. The Python client makes the same checks before
-- it sends a statement (core/model/payload.py), and docs/reference/limits.md lists them.
--
-- What must hold   These checks never reject what Python accepted, because that would abort the caller's transaction.
--                  They apply to new values only. A database from release 0.2.0 may hold larger ones.

-- size_problem: an error text if a JSON text is larger than p_most bytes, otherwise null. Internal.
--
-- Python measures compact JSON, so this ignores indentation, the spaces and zeros that jsonb adds, and the one-third
-- overhead of encryption. An escape sequence counts as the UTF-8 length of its character.
create or replace function {schema}.size_problem(p_field text, p_text text, p_most integer) returns text
language plpgsql immutable as $fn$
declare
    v_bytes bigint := octet_length(p_text);
begin
    if v_bytes <= p_most then
        return null;
    elsif left(p_text, 50) ~ ('^' || {encrypted_start}) then
        v_bytes := (v_bytes - 200) * 3 / 4;
    else
        p_text := replace(replace(regexp_replace(p_text, E'[\n\r\t][\n\r\t ]*', '', 'g'), E'\\\\', '..'), E'\\/', '/');
        if strpos(p_text, E'\\u') > 0 then
            p_text := regexp_replace(p_text, E'\\\\u00[2-7].', '.', 'g');
            p_text := regexp_replace(p_text, E'\\\\u(00[89a-f].|0[1-7]..|d[89a-f]..)', '..', 'gi');
            p_text := regexp_replace(p_text, E'\\\\u(?!00)....', '...', 'g');
        end if;
        v_bytes := octet_length(regexp_replace(replace(replace(p_text, ', ', ','), '": ', '":'), '0[.]0000+', '0', 'g'));
    end if;
    return case when v_bytes > p_most
                then format('%s is %s bytes encoded, the limit is %s. Store it elsewhere and pass a reference', p_field, v_bytes, p_most) end;
end
$fn$;

-- json_problem: an error text if a value is too large or too deeply nested, otherwise null. Internal; inlined.
--
-- Most values are too small to exceed either limit, and cost only one comparison.
create or replace function {schema}.json_problem(p_field text, p_value jsonb, p_most integer) returns text
language sql stable as $fn$
    select case
        when pg_column_size(p_value) < {small_json} then null
        when p_value @? {too_deep} then p_field || ' is nested deeper than {max_depth} levels'
        else {schema}.size_problem(p_field, p_value::text, p_most)
    end
$fn$;

-- name_problem: an error text if a name has control characters or surrounding spaces, otherwise null. Internal.
--
-- If the database encoding is not UTF-8, only ASCII characters are checked.
create or replace function {schema}.name_problem(p_field text, p_name text) returns text
language plpgsql stable as $fn$
begin
    if p_name collate "C" !~ '[^!-~]' then
        return null;
    end if;
    return case
        when p_name collate "C" ~ case when getdatabaseencoding() = 'UTF8' then E'[\\u0001-\\u001f\\u007f-\\u009f\\u2028\\u2029]'
                                       else E'[\\u0001-\\u001f\\u007f]' end
            then p_field || ' must not hold control characters or line breaks'
        when (left(p_name, 1) || right(p_name, 1)) collate "C"
             ~ case when getdatabaseencoding() = 'UTF8' then E'[ \\u00a0\\u1680\\u2000-\\u200a\\u202f\\u205f\\u3000]' else ' ' end
            then p_field || ' must not begin or end with a space'
    end;
end
$fn$;

-- type_problem: an error text for the first option of a JSON job that cannot be cast to its type, otherwise null.
-- Internal; used to explain a cast that failed in the caller.
create or replace function {schema}.type_problem(p_job jsonb) returns text
language plpgsql stable as $fn$
declare
    v_key text;
begin
    for v_key in select jsonb_object_keys(p_job) loop
        perform from jsonb_to_record(jsonb_build_object(v_key, p_job -> v_key)) as x ({plain_record}, {extra_record});
    end loop;
    return null;
exception when data_exception then
    return v_key || ': ' || sqlerrm;
end
$fn$;

-- reject_unknown: raise 22023 if a JSON array of jobs has keys that are not job options. Internal.
create or replace function {schema}.reject_unknown(p_jobs jsonb) returns void
language plpgsql as $fn$
declare
    v_names text := (
        select string_agg(distinct quote_literal(k), ', ')
          from jsonb_array_elements(p_jobs) as e (job)
         cross join lateral jsonb_object_keys(e.job - array['kind', 'payload', {all_texts}]) as k);
begin
    if v_names is not null then
        raise exception 'unknown job options: %', left(v_names, 500) using errcode = '22023',
            hint = 'the options have the names of the parameters of enqueue';
    end if;
end
$fn$;

-- unattended: a job in JSON as it is enqueued where no caller could handle an error, such as for a schedule. Internal.
--
-- It is skipped if its unique key is held. Unknown options, which earlier releases accepted and stored, are removed.
create or replace function {schema}.unattended(p_job jsonb) returns jsonb
language sql immutable as $fn$
    select p_job - array(select jsonb_object_keys(p_job - array['kind', 'payload', {all_texts}])) || '{"on_conflict": "skip"}'
$fn$;

-- delay_problem: an error text if a delay is too long, otherwise null. Internal; inlined.
create or replace function {schema}.delay_problem(p_delay_s float8) returns text
language sql stable as $fn$
    select case when p_delay_s > {max_delay_s} then 'delay must be at most 3660 days. For a later time, give run_at' end
$fn$;

-- check_value: raise 22023 if the value of a signal or of a step is too large or too deep. Internal.
create or replace function {schema}.check_value(p_value json) returns void
language plpgsql as $fn$
declare
    v_problem text := {schema}.size_problem('value', p_value::text, {max_step_bytes});
begin
    -- json accepts escapes that jsonb rejects. They are replaced, because only the depth matters here.
    if v_problem is null and replace(p_value::text, E'\\u', E'\\n')::jsonb @? {too_deep} then
        v_problem := 'value is nested deeper than {max_depth} levels';
    end if;
    if v_problem is not null then
        raise exception '%', v_problem using errcode = '22023';
    end if;
end
$fn$;
