-- The limits of JSON values, for programs that call the functions directly. Python checks the same before it sends a
-- statement (model/payload.py), and docs/limits.md lists them.
--
-- What must hold   Nothing that Python has accepted is refused here: that would abort the caller's transaction.

-- size_problem: describe a JSON text that has more than p_most bytes; null if it has not. Internal.
--
-- Python measures its own compact text. So the spaces and the zeros that jsonb adds do not count, and neither does the
-- third that encryption adds.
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
        v_bytes := octet_length(regexp_replace(replace(replace(p_text, ', ', ','), '": ', '":'), '0[.]0000+', '0', 'g'));
    end if;
    return case when v_bytes > p_most
                then format('%s is %s bytes encoded, the limit is %s. Store it elsewhere and pass a reference', p_field, v_bytes, p_most) end;
end
$fn$;

-- json_problem: describe a value that is too large or too deep; null if it is neither. Internal; PostgreSQL inlines it.
--
-- Most values are so small that they can be neither, and pay for one comparison.
create or replace function {schema}.json_problem(p_field text, p_value jsonb, p_most integer) returns text
language sql stable as $fn$
    select case
        when pg_column_size(p_value) < {small_json} then null
        when p_value @? {too_deep} then p_field || ' is nested deeper than {max_depth} levels'
        else {schema}.size_problem(p_field, p_value::text, p_most)
    end
$fn$;

-- delay_problem: describe a delay that is too long; null if it is not. Internal; PostgreSQL inlines it.
create or replace function {schema}.delay_problem(p_delay_s float8) returns text
language sql immutable as $fn$
    select case when p_delay_s > 316224000 then 'delay must be at most 3660 days. For a later time, give run_at' end
$fn$;

-- check_value: raise 22023 if the value of a signal or of a step is too large or too deep. Internal.
create or replace function {schema}.check_value(p_value json) returns void
language plpgsql as $fn$
declare
    v_problem text := {schema}.size_problem('value', p_value::text, {max_step_bytes});
begin
    -- json takes escapes that jsonb refuses. Only the depth matters here.
    if v_problem is null and replace(p_value::text, E'\\u', E'\\n')::jsonb @? {too_deep} then
        v_problem := 'value is nested deeper than {max_depth} levels';
    end if;
    if v_problem is not null then
        raise exception '%', v_problem using errcode = '22023';
    end if;
end
$fn$;
