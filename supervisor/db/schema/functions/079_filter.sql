-- has_text: whether a text contains one of the wanted texts, in any case and under any locale. Internal.
--
-- Params   p_wanted: texts, which are folded, and folds, the pairs of a letter (UTF-8, in hex) and its replacement.
--          control/text_search.py makes them.
create or replace function {schema}.has_text(p_text text, p_wanted jsonb) returns boolean
language plpgsql stable as $fn$
declare
    v_text text collate "C" := lower(p_text collate "C");
begin
    if v_text is null then
        return false;
    elsif v_text ~ '[^ -~[:cntrl:]]' then
        for i in 0 .. jsonb_array_length(p_wanted -> 'folds') - 1 loop
            begin
                v_text := replace(v_text, convert_from(decode(p_wanted -> 'folds' -> i ->> 0, 'hex'), 'UTF8'),
                                  p_wanted -> 'folds' -> i ->> 1);
            exception when untranslatable_character then
                continue;  -- the encoding of the database lacks this letter, so no text has it
            end;
        end loop;
    end if;
    for i in 0 .. jsonb_array_length(p_wanted -> 'texts') - 1 loop
        if strpos(v_text, p_wanted -> 'texts' ->> i) > 0 then
            return true;
        end if;
    end loop;
    return false;
end
$fn$;

-- find_jobs: read the next jobs in the order of ids, and return those that match a filter. Every list and every command
-- finds its jobs here.
--
-- A filter that matches few jobs would have to read all of them. So one call reads at most p_window rows of each table,
-- and the next call goes on from the edge.
-- Params   p_filter: an object. status: the words that match, which also decide what tables are read. at: the second
--          since 1970 in which an operator was asked; jobs that have reached these statuses later do not match. Its other
--          keys are the conditions of control/selection.py, with lengths of time in seconds. Commands also use
--          is_gathered (a job waits for it in a gather), holds_order (it is dead and keeps its ordering_key) and
--          no_follow_ups (follows_up).
--          p_after: only ids above it, rising; null: falling. p_upto: no id above it; null: any.
--          p_among: read only these ids; null: all. p_most: the most ids returned; null: all that match.
-- Returns  ids, in the order of reading. edge: the last id that is dealt with; null: all is read. looked: rows read.
-- Locks    none. A command for these jobs changes those that are still there.
-- Index    job_pkey, dead_letter_pkey, history_id, each from the given id on, so the cost is the same at any depth.
--          For tags also job_tags, dead_letter_tags and history_tags. For a key, a kind or a queue those of 0048_filters.sql
--          and of index_day, and job_lane. Days that have no such index yet are read by id.
-- Plans    The statement is planned for each call, so conditions that are not given cost nothing. Its text is made of
--          constants only. It has the times of the done jobs that it reads, so it locks only their days (016_lookup.sql).
-- Rights   those of its owner, as retry_job.
create or replace function {schema}.find_jobs(
    p_filter jsonb, p_after bigint, p_upto bigint, p_among bigint[], p_window integer, p_most integer,
    out ids bigint[], out edge bigint, out looked bigint
) language plpgsql stable security definer
set search_path = pg_catalog, pg_temp {pinned_joins} set enable_sort = off as $fn$
declare
    v_known constant text[] := '{status, at, queue, kind, key, tags, waits_for, need, parent, is_gathered, holds_order,
                                 failure, older_than, within, payload_contains, error_contains, no_follow_ups}';
    v_fits  constant text := $fits$
        ($1 -> 'status' ? x.status
         or x.status = 'queued' and (
                $1 -> 'status' ? 'scheduled' and statement_timestamp() < coalesce(
                    (select g.due_at from {schema}.gated g where x.gated and g.job_id = x.id and g.gate is not null), x.run_at)
                -- A job at a gate that is due later is both scheduled and waiting. One in a step only waits.
                and (not {is_waiting} or exists (
                         select from {schema}.gated g where g.job_id = x.id and g.gate is not null and not {in_step} offset 0))
             or $1 -> 'status' ? 'waiting' and {is_waiting}))
        and (not $1 ? 'at' or $1 -> 'status' ? 'queued' or x.status = 'queued'
             or coalesce(x.finished_at, x.started_at, '-infinity') < to_timestamp(($1 ->> 'at')::bigint + 1))
        and (not $1 ? 'queue' or x.queue = $1 ->> 'queue')
        and (not $1 ? 'kind' or x.kind = $1 ->> 'kind')
        and (not $1 ? 'key' or x.unique_key = $1 ->> 'key'
             or x.id = (select h.job_id from {schema}.unique_hold h where h.unique_key = $1 ->> 'key') or x.gated and exists (
                 select from {schema}.gated g
                  where g.job_id = x.id and $1 ->> 'key' in (g.ordering_key, g.concurrency_key, g.rate_key) offset 0))
        and (not $1 ? 'tags' or x.tags @> array(select jsonb_array_elements_text($1 -> 'tags')))
        and (not $1 ? 'waits_for' or x.finished_at is null and x.gated and (
                 exists (select from {schema}.gated g where g.job_id = x.id and ({gate_names})[g.gate] = $1 ->> 'waits_for'
                            and not (g.gate in ({concurrency_gate}, {rate_gate}) and {in_step}) offset 0)
              or exists (select from {schema}.step s where s.job_id = x.id and s.kind = $1 ->> 'waits_for' and s.state || '' = 'waiting'
                            and (s.until is null or s.until > now()) offset 0)))
        and (not $1 ? 'need' or exists (
                 select from {schema}.need_job n where n.job_id = x.id and coalesce(n.waits, false) and n.need = $1 ->> 'need' offset 0))
        and (not $1 ? 'parent' or x.id = any ($9))
        and (not $1 ? 'is_gathered' or exists (
                 select from {schema}.job_after l where l.parent = x.id and l.failed = 'gather' offset 0))
        and (not $1 ? 'holds_order' or exists (
                 select from {schema}.gated g
                  where g.job_id = x.id and g.gate = {dead_gate} and coalesce(g.ordering_hold, false) and g.ordering_key is not null offset 0))
        and (not $1 ? 'no_follow_ups' or not x.headers ?| array[{follows_header}, {parent_header}] or not {schema}.follows_up(x.headers))
        and (not $1 ? 'failure' or $1 ->> 'failure' = (select f.failure from {schema}.failed_job f where f.job_id = x.id))
        and (not $1 ? 'older_than' or x.created_at < $6 - make_interval(secs => ($1 ->> 'older_than')::float8))
        and (not $1 ? 'within'
             or coalesce(x.finished_at, x.created_at) >= $6 - make_interval(secs => ($1 ->> 'within')::float8))
        and (not $1 ? 'error_contains' or {schema}.has_text(x.last_error, $1 -> 'error_contains'))
        and (not $1 ? 'payload_contains' or case
             when x.payload ->> 'encrypted' like 'gAAAAA%' and x.payload ? 'key_id' then $1 -> 'payload_contains' ? 'encrypted'
             else x.payload @> ($1 #>> '{payload_contains, json}')::jsonb
                  or $1 -> 'payload_contains' ? 'texts' and {schema}.has_text(x.payload::text, $1 -> 'payload_contains') end)
    $fits$;
    v_order constant text := case when p_after is null then ' order by id desc ' else ' order by id ' end;
    v_next  text := ' id > coalesce($2, -1) and id <= coalesce($3, 9223372036854775807) ' || v_order || ' limit $4 ';
    v_sign  constant integer := case when p_after is null then -1 else 1 end;
    v_tags  constant text[] := array(select jsonb_array_elements_text(p_filter -> 'tags'));
    v_now   constant timestamptz := coalesce(to_timestamp((p_filter ->> 'at')::bigint), clock_timestamp());
    v_table text;
    v_tagged text;
    v_rare  boolean;
    v_since timestamptz;
    v_until timestamptz;
    v_gathered bigint[];
    v_by    text;                        -- the condition whose indexes are read
    v_few   integer := p_window;         -- how many rows are read of each of them
    v_open  timestamptz := '-infinity';  -- from when on the history is read by id
    v_short boolean;                     -- whether that number has set the edge
    c_window constant integer := p_window;
    v_queued bigint[];
    v_job   text;
    v_dead  text;
begin
    -- A condition that is ignored would let a command reach more jobs.
    if p_filter - v_known <> '{}' then
        raise exception 'these functions do not know the filter %', p_filter - v_known using errcode = '42883';
    end if;
    -- If an index knows which jobs can match, only these are read.
    if p_filter ? 'parent' then  -- step_pkey, history_id
        v_gathered := array(
            select unnest(s.jobs) from {schema}.step s where s.job_id = (p_filter ->> 'parent')::bigint
             union
            select unnest(e.jobs) from {schema}.done_jobs(array[(p_filter ->> 'parent')::bigint]) h
             cross join lateral json_to_recordset(h.steps) as e (jobs bigint[]));
        if p_among is null then
            execute 'select array(select id from unnest($1) as id where ' || v_next || ')'
               into p_among using v_gathered, p_after, p_upto, p_window;
        end if;
    end if;
    if p_among is null and p_filter ? 'failure' then  -- failed_job_dead
        execute 'select array(select id from unnest($1) as d (dead) cross join lateral (
                     select id from (select f.job_id as id from {schema}.failed_job f where f.failure = $5 and f.dead = d.dead) f
                      where ' || v_next || ') f where ' || v_next || ')'
           into p_among
          using case when p_filter -> 'status' = '["dead"]' then array[true] else array[true, false] end,
                p_after, p_upto, p_window, p_filter ->> 'failure';
    end if;
    if p_among is null and not p_filter ? 'tags' and to_regclass('{schema}.history_by_key') is not null then
        v_by := case when p_filter ? 'key' then 'key' when p_filter ? 'kind' then 'kind' when p_filter ? 'queue' then 'queue' end;
    end if;
    if p_among is null and p_filter - coalesce(v_by, 'tags') - 'status' = '{}' and p_filter -> 'status' ?| '{queued, dead, done}' then
        v_few := least(p_window, p_most + 20::bigint);  -- most of what the index gives will match
    end if;
    if v_by = 'key' then
        execute (select 'select array(select id from (' || string_agg(format(
                            '(select id from (select %s + 0 as id from {schema}.%s where %s = $1) x where %s)', t.id, t.rows, t.key, v_next),
                            ' union ') || ') x where ' || v_next || ')'
                   from (values ('id', 'job', 'unique_key'), ('job_id', 'unique_hold', 'unique_key'),
                                ('id', 'dead_letter', $$unique_key || ''$$), ('job_id', 'gated', $$ordering_key || ''$$),
                                ('job_id', 'gated', $$concurrency_key || ''$$), ('job_id', 'gated', $$rate_key || ''$$),
                                ('id', $$done_by('key', $1, 'infinity', $2, $3, $4)$$, 'unique_key')) as t (id, rows, key)
                  where case t.rows when 'unique_hold' then true when 'gated' then p_filter -> 'status' <> '["done"]'
                                    when 'job' then p_filter -> 'status' ?| '{queued, scheduled, waiting, running}'
                                    when 'dead_letter' then p_filter -> 'status' ?| '{dead, cancelled}'
                                    else p_filter -> 'status' ? 'done' end)
           into p_among using p_filter ->> 'key', p_after, p_upto, v_few;
        p_window := v_few;
    elsif v_by is not null then
        v_dead := format($$ %1$I collate "POSIX" = $1 ->> %1$L and $$, v_by) || replace(replace(v_next, ' id ', ' id + 0 '), '$4', '$14');
        if v_by = 'kind' then
            v_job := v_dead;
        elsif p_filter -> 'status' ?| '{queued, scheduled, waiting, running}' then
            -- job_lane has another order, so it serves only if the whole queue fits into the window.
            v_queued := array(select j.id from {schema}.job j where j.queue = p_filter ->> 'queue'
                               order by j.priority, j.run_at, j.id + 0 limit p_window + 1);
            if cardinality(v_queued) <= p_window then
                execute 'select array(select id from unnest($1) as id where ' || v_next || ')'
                   into v_queued using v_queued, p_after, p_upto, v_few;
                v_job := ' id = any ($16) ';
            end if;
        end if;
        if p_filter -> 'status' ? 'done' then
            v_open := {schema}.indexed_until();
        end if;
    end if;
    if p_among is null and p_filter -> 'status' ? 'done' then
        select s.since, s.until into v_since, v_until
          from {schema}.done_span(p_after, p_upto, greatest(p_window, case when p_filter ? 'tags' then 1000 end),
                                  greatest(v_open, v_now - make_interval(secs => (p_filter ->> 'within')::float8))) s;
    end if;
    if p_among is null and p_filter ? 'tags' and to_regclass('{schema}.history_tags') is not null then
        -- The index of tags has no order, so each use of it reads all jobs that have them. That is quick for rare tags,
        -- and skips long stretches without them. Where one in a hundred of the next jobs has them, reading by id is quicker.
        p_among := '{}';
        for v_table, v_tagged in
            select t.rows, coalesce(t.tagged, '(select id from ' || t.rows || ' where tags @> $1 offset 0) x')
              from (values ('{queued, scheduled, waiting, running}'::text[], '{schema}.job', null),
                           ('{dead, cancelled}', '{schema}.dead_letter', null),
                           (array['done'], '(select * from {schema}.history where finished_at between $6 and $7) h',
                            '{schema}.done_with_tags($1) as id')) as t (words, rows, tagged)
             where p_filter -> 'status' ?| t.words
        loop
            execute 'select count(*) = $4 and count(*) filter (where tags @> $1) < $4 / 100
                       from (select tags from ' || v_table || ' where ' || v_next || ') x'
               into v_rare using v_tags, p_after, p_upto, 1000, p_among, v_since, v_until;
            perform set_config('enable_bitmapscan', v_rare::text, true);
            execute 'select array(select id from unnest($5 || array(select id from '
                    || case when v_rare then v_tagged else v_table end
                    || ' where ' || v_next || ')) as id where ' || v_next || ')'
               into p_among using v_tags, p_after, p_upto, p_window, p_among, v_since, v_until;
            perform set_config('enable_bitmapscan', 'off', true);
            v_few := case when v_rare then v_few else p_window end;
        end loop;
        p_window := v_few;
        p_among := p_among[1:v_few];
    end if;
    if p_among is not null then
        v_next := ' id = any ($5) ';
    end if;
    execute $read$
        with seen as materialized (
            select x.id, x.source, $read$ || v_fits || $read$ as fits
              from ((select 1 as source, case when lease is null then 'queued' else 'running' end as status, gated,
                            null::timestamptz as finished_at, started_at, {history_columns} from {schema}.job
                      where $1 -> 'status' ?| '{queued, scheduled, waiting, running}' and $read$ || coalesce(v_job, v_next) || $read$)
                    union all
                    (select 2, status, true, finished_at, started_at, {history_columns} from {schema}.dead_letter
                      where $1 -> 'status' ?| '{dead, cancelled}' and $read$ || coalesce(v_dead, v_next) || $read$)
                    union all
                    (select 3, 'done', false, finished_at, started_at, {history_columns} from {schema}.history
                      where case when $5 is null then finished_at between $10 and $11 else $12 <> '{}' and finished_at = any ($12) end
                        and $read$ || v_next || $read$)
                    union all
                    (select 4, 'done', false, finished_at, started_at, {history_columns}
                       from {schema}.done_by($13, $1 ->> $13, $15, $2, $3, $14) where $15 > '-infinity')) x),
        read as (  -- up to this id, all tables are read
            select coalesce($5[$4], $7 * min(t.last)) as edge,
                   $5[$4] is not null or min(t.last) = min(t.last) filter (where t.n = $14) as short
              from (select max($7 * id) as last, count(*) as n from seen where $5 is null group by source having count(*) in ($4, $14)) t)
        select array(select id from seen where fits and $7 * id <= $7 * coalesce(read.edge, id) $read$ || v_order || $read$ limit $8),
               read.edge, (select count(*) from seen), read.short
          from read
    $read$ into ids, edge, looked, v_short
    using p_filter, p_after, p_upto, p_window, p_among, v_now, v_sign, p_most, v_gathered,
          v_since, v_until, case when p_filter -> 'status' ? 'done' then {schema}.done_at(p_among) else '{}' end,
          v_by, v_few, v_open, v_queued;
    if v_short and v_few < c_window and cardinality(ids) < p_most then  -- too many had another status
        select f.ids[1:p_most], f.edge, f.looked into ids, edge, looked
          from {schema}.find_jobs(p_filter, p_after, p_upto, null, c_window, null) f;
    end if;
    if cardinality(ids) = p_most then
        edge := ids[p_most];
    end if;
end
$fn$;
