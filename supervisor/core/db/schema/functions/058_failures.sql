-- Grouping failures by cause. `failed_job` has one row per dead or retried job, with a fingerprint of its last error. A
-- job that never fails has no row, and costs no lookup.

-- failure_of: compute the fingerprint of an error text. Internal.
--
-- Errors belong to one group if their type, message and code location match. In the message, each word with a digit
-- becomes "#", so ids, times and addresses make no difference. Only the first HTTP status stays, because it decides whether
-- a retry is right. core/db/queries/failures.py has the same patterns.
-- Params   p_error: a text as workers store it: "Type: message", then the traceback. Other texts have no type.
-- Returns  failure: the group's id. type: "" if there is none. place: the file and function of the innermost traceback
--          frame outside installed packages; "" without a traceback.
create or replace function {schema}.failure_of(p_error text, out failure text, out type text, out message text, out place text)
language plpgsql immutable as $fn$
declare
    v_line        text := left(split_part(p_error, E'\n', 1), 400);
    v_frames      text[] := string_to_array(p_error, E'\n  File "');
    v_frame       text;
    v_file        text;
    v_is_app_code boolean;
    v_path        text[];
    v_parts       text[];  -- the message; or what precedes its HTTP status, the status, and what follows
    v_number      constant text := '[[:alnum:]_]*[0-9][[:alnum:]_.:+-]*';
begin
    -- These regular expressions avoid capture groups and bounded repeats where they can, which are ten times slower.
    -- `[h]ttp` keeps SQLAlchemy from reading a parameter after the colon.
    type := split_part(v_line, ':', 1);
    if length(type) > 100 or type !~ '^[A-Za-z_][A-Za-z0-9_.]*$' then
        type := '';
    end if;
    message := ltrim(substr(v_line, length(type) + 1), ': ');
    if message ~ '[345][0-9][0-9]' then
        message := regexp_replace(message,
            '((?:[h]ttp(?:/[0-9.]+)?|status|code|error|response|returned|responded with|got)[ :=''"(\[]+'
            || case when type ~* 'http|status|api|response' then '|^)' else ')' end
            || '(30[0-8]|4[0-5][0-9]|5[0-2][0-9])(?![0-9a-z_]|[.:-][0-9])', E'\\1\n\\2\n', 'i');
    end if;
    v_parts := string_to_array(message, E'\n');
    message := left(concat(regexp_replace(v_parts[1], v_number, '#', 'g'), v_parts[2], regexp_replace(v_parts[3], v_number, '#', 'g')), 200);
    place := '';
    for i in reverse coalesce(cardinality(v_frames), 0) .. 2 loop
        v_frame := split_part(v_frames[i], E'\n', 1);
        v_file := split_part(v_frame, '"', 1);
        v_is_app_code := v_file not like all ('{%/site-packages/%,%/dist-packages/%,%/lib/python3%}');
        continue when not v_is_app_code and place <> '' or v_frame !~ '^[^"]+", line [0-9]+, in .';
        v_path := string_to_array(v_file, '/');
        v_frame := substr(v_frame, length(v_file) + 1);
        place := left(array_to_string(v_path[cardinality(v_path) - 1:], '/') || substr(v_frame, strpos(v_frame, ', in ') + 4), 200);
        exit when v_is_app_code;
    end loop;
    failure := left(md5(type || E'\n' || message || E'\n' || place), 12);
    message := replace(message, '##', '#N');  -- such as a repeated step, collect#2
end
$fn$;

-- note_failures: record the last errors of jobs that are dead or will be retried. Internal.
--
-- Params   parallel arrays, with each job once.
-- Locks    the jobs' own rows. Its caller has locked the jobs, so this waits for no other job.
-- Index    failed_job_pkey.
create or replace function {schema}.note_failures(p_ids bigint[], p_kinds text[], p_errors text[], p_dead boolean) returns void
language plpgsql as $fn$
begin
    insert into {schema}.failed_job as f (job_id, dead, kind, failure, type, message, place)
    select n.id, p_dead, n.kind, (n.e).failure, (n.e).type, (n.e).message, (n.e).place
      from (select n.id, n.kind, {schema}.failure_of(n.error) as e from unnest(p_ids, p_kinds, p_errors) as n (id, kind, error) offset 0) n
        on conflict (job_id) do update
       set at = excluded.at, dead = excluded.dead, failure = excluded.failure, type = excluded.type,
           message = excluded.message, place = excluded.place,
           first_at = case when f.failure = excluded.failure then f.first_at else excluded.first_at end;
end
$fn$;
