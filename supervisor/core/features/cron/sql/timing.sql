-- Validating the timing of a schedule: cron expressions, intervals, time zones and jitter.
--
-- Elsewhere        the same rules in Python (features/cron/timetable.py, features/cron/intervals.py); schedules (schedules.sql).

-- stored_cron: the expression with Sunday as 7 where it ends a range of weekdays, as in SAT-SUN. Internal.
create or replace function {schema}.stored_cron(p_cron text) returns text
language sql immutable as $fn$
    select regexp_replace(p_cron collate "C",
                          '(?<=[[:space:],])(MON|TUE|WED|THU|FRI|SAT|[1-6])-(SUN|0)(?=(?:[,/][^[:space:]]*)?[[:space:]]*$)',
                          E'\\1-7', 'gi')
$fn$;

-- cron_problem: an error text for an invalid cron expression, otherwise null. Internal.
--
-- It follows supervisor/core/features/cron/timetable.py, but only that module detects days that never fall on the given weekdays.
create or replace function {schema}.cron_problem(p_cron text) returns text
language plpgsql immutable as $fn$
declare
    c_day       constant integer := 4;  -- the positions of three fields
    c_month     constant integer := 5;
    c_weekday   constant integer := 6;
    c_names     constant text[] := '{second,minute,hour,day-of-month,month,day-of-week}';
    c_lows      constant integer[] := '{0,0,0,1,1,0}';
    c_highs     constant integer[] := '{59,59,23,31,12,7}';
    c_months    constant text[] := '{JAN,FEB,MAR,APR,MAY,JUN,JUL,AUG,SEP,OCT,NOV,DEC}';
    c_days      constant text[] := '{SUN,MON,TUE,WED,THU,FRI,SAT}';
    -- Use the collation "C", because in a Turkish one the upper case of i is another letter than I.
    v_fields    text[] := regexp_split_to_array(btrim(upper(p_cron collate "C"), E' \t\n\r\f\v'), '[ \t\n\r\f\v]+');
    v_number_re text := '[0-9]{1,9}';
    v_term      text;
    v_match     text[];
    v_low       integer;
    v_high      integer;
    v_step      integer;
    v_min_day   integer := 99;  -- the lowest day of the month
    v_months    integer[] := '{}';
begin
    if p_cron is null or octet_length(p_cron) > 200 then
        return 'cron must be at most 200 bytes long';
    end if;
    if p_cron collate "C" ~ '[^[:ascii:]]' then
        return 'cron has a character that is not ASCII, such as a no-break space: type the expression again';
    end if;
    if btrim(p_cron) = '' or cardinality(v_fields) not in (5, 6) then
        return format('cron has %s fields, must have 5 or 6: minute hour day month weekday, optionally a second before them',
                      case when btrim(p_cron) = '' then 0 else cardinality(v_fields) end);
    end if;
    if cardinality(v_fields) = 5 then
        v_fields := array['0'] || v_fields;
    end if;
    for i in 1 .. 6 loop
        foreach v_term in array string_to_array(v_fields[i], ',') loop
            if i = c_day and v_term ~ '^LW?(/0{0,8}[1-9][0-9]{0,8})?$' then
                v_min_day := 1;
                continue;
            elsif i = c_weekday and (v_term ~ '^0{0,8}[0-7]L$' or v_term ~ '^(0{0,8}[0-7]|SUN|MON|TUE|WED|THU|FRI|SAT)#0{0,8}[1-5]$') then
                continue;
            end if;
            -- Names become numbers. Then each term is a number, a range or a star, with or without a step.
            v_match := regexp_match(v_term, '^(?:([*])|([A-Z]{3}|' || v_number_re || ')(?:-([A-Z]{3}|' || v_number_re || '))?)(?:/(' || v_number_re || '))?$');
            if v_match is null then
                return format('cron is not a cron expression: bad %s%s', c_names[i], '; names have three letters, as in '
                              || substring(v_term from '(' || array_to_string(c_days || c_months, '|') || ')[A-Z]'));
            end if;
            for n in 2 .. 3 loop
                if v_match[n] ~ '^[A-Z]' then
                    v_match[n] := case when i = c_month then array_position(c_months, v_match[n])
                                       when i = c_weekday then array_position(c_days, v_match[n]) - 1 end;
                    if v_match[n] is null then
                        return format('cron is not a cron expression: bad %s', c_names[i]);
                    end if;
                end if;
            end loop;
            v_low := coalesce(v_match[2]::integer, c_lows[i]);
            v_step := coalesce(v_match[4]::integer, 1);
            v_high := case when v_match[1] is not null then c_highs[i]
                           when v_match[3] is not null then v_match[3]::integer
                           when v_match[4] is not null then c_highs[i] else v_low end;
            if v_low < c_lows[i] or v_high > c_highs[i] or v_low > v_high or v_step = 0 then
                return format('cron is not a cron expression: bad %s%s', c_names[i],
                              case when v_fields[i] like '%-%' then '; a range must go upwards within its field, as in 22-23,0-2' end);
            end if;
            if i = c_day then
                v_min_day := least(v_min_day, v_low);
            elsif i = c_month then
                v_months := v_months || array(select generate_series(v_low, v_high, v_step));
            end if;
        end loop;
    end loop;
    -- If the day or the weekday begins with a star, both must match.
    if (v_fields[c_day] like '*%' or v_fields[c_weekday] like '*%')
       and v_min_day > (select max((array[31,29,31,30,31,30,31,31,30,31,30,31])[m]) from unnest(v_months) m) then
        return 'cron is not a cron expression: bad day-of-month';
    end if;
    return null;
end
$fn$;

-- misleading_step: an error text if a valid expression has a step that does not do what it suggests, or null. Internal.
create or replace function {schema}.misleading_step(p_cron text) returns text
language sql immutable as $fn$
    select format('cron has %s as its %s, but %s', t.term, ('{second,minute,hour,day-of-month,month,day-of-week}'::text[])[i.i], w.reason)
      from regexp_split_to_array(btrim(upper(p_cron collate "C"), E' \t\n\r\f\013'), E'[ \t\n\r\f\013]+') as a (fields)
     cross join lateral unnest(a.fields) with ordinality as f (field, n)
     cross join lateral (select f.n + 6 - cardinality(a.fields)) as i (i)
     cross join lateral (select ('{60,60,24,31,12,7}'::integer[])[i.i]) as z (size)
     cross join lateral unnest(string_to_array(f.field, ',')) with ordinality as t (term, n)
     cross join lateral (
           select case when t.term ~ E'^(LW?|([^-]+)-\\2)/' then 'a step needs a range of several values'
                       when nullif(split_part(t.term, '/', 2), '')::integer > z.size
                       then format('that field begins anew after %s values: for a longer interval, use every', z.size) end) as w (reason)
     where w.reason is not null
     order by f.n, t.n limit 1
$fn$;

-- cron_in_use: whether a schedule was already added or overridden with this expression. If so, it is accepted even if
-- misleading, so that an application that stored it under an earlier release keeps working.
create or replace function {schema}.cron_in_use(p_cron text) returns boolean
language sql stable security definer set search_path = pg_catalog, pg_temp as $fn$
    select exists (select from {schema}.schedule s
                    where s.added_at is not null and s.cron = upper(p_cron collate "C") or s.set_cron = p_cron)
$fn$;

-- check_timing: raise an error for an invalid expression, time zone or `missed`. Null values are skipped. Internal.
create or replace function {schema}.check_timing(p_cron text, p_tz text, p_missed integer) returns void
language plpgsql as $fn$
declare
    v_problem text := case when p_cron is not null then {schema}.cron_problem({schema}.stored_cron(p_cron)) end;
begin
    if p_cron ~* '^@?every ' then
        raise exception 'cron is an interval: give it as every => ''90 minutes''' using errcode = '22023';
    elsif v_problem is not null then
        raise exception '%', v_problem using errcode = '22023';
    end if;
    -- pg_timezone_names reads a file per zone, which takes milliseconds. A zone that a schedule uses is known to be
    -- valid. So is one that Python has checked (queries.sql): supervisors compute the ticks, and the server never does.
    if p_tz <> 'UTC' and p_tz is distinct from nullif(current_setting('pg_supervisor.checked_tz', true), '')
       and not exists (select from {schema}.schedule s where s.tz = p_tz)
       and (p_tz ~ '^(posix|right)/|^(localtime|posixrules|Factory)$'
            or not exists (select from pg_timezone_names z where z.name = p_tz)) then
        raise exception 'tz is %, which is not a known time zone', quote_literal(p_tz) using errcode = '22023';
    end if;
    if p_missed not between 0 and 1000 then
        raise exception 'missed is %, must be 0 to 1000', p_missed using errcode = '22023';
    end if;
end
$fn$;

-- timing_of: validate a schedule's timing, and return its `cron` column: p_cron, or a text like "every 90m". Internal.
create or replace function {schema}.timing_of(p_cron text, p_every interval, p_jitter interval) returns text
language plpgsql as $fn$
declare
    c_max_s   constant integer := 366 * 86400;
    v_seconds constant numeric := extract(epoch from p_every);
    v_problem text := {schema}.misleading_step(p_cron);
begin
    if v_problem is not null and {schema}.cron_in_use(p_cron) then
        raise warning '%', v_problem;
        v_problem := null;
    end if;
    v_problem := case
        when p_cron is not null and p_every is not null then 'every and cron exclude each other: give one of them'
        when v_seconds not between 1 and c_max_s or v_seconds % 1 <> 0 then 'every must be whole seconds, from 1 second to 366 days'
        when date_trunc('month', p_every) <> '0' then 'every must not count months, whose lengths differ: use cron'
        when extract(epoch from p_jitter) not between 0 and c_max_s then 'jitter must be 0 to 366 days'
        else v_problem end;
    if v_problem is not null then
        raise exception '%', v_problem using errcode = '22023';
    end if;
    return coalesce({schema}.stored_cron(p_cron),
                    (select 'every ' || div(v_seconds, u.seconds) || u.unit
                       from (values (86400, 'd'), (3600, 'h'), (60, 'm'), (1, 's')) as u (seconds, unit)
                      where v_seconds % u.seconds = 0 order by u.seconds desc limit 1));
end
$fn$;
