-- Finding jobs by filter, for every job list and bulk command.

-- has_text: whether a text contains any of the wanted texts, ignoring case under any locale. Internal.
--
-- Params   p_wanted: from control/text_search.py. `texts` are case-folded, and `folds` pairs each letter (UTF-8, in
--          hex) with its folded form.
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

-- has_arguments: whether a task has the wanted arguments, by name. Each value is compared as `@>` does. Internal.
--
-- Params   p_search: from core/control/selection.py. `json` has the wanted arguments. `tasks` has the parameters of the
--          tasks that the caller has imported (model/task_parameters.py), for kinds that no supervisor has declared.
-- Returns  null for a task that may match: a wanted value is among its positional arguments, whose names are unknown,
--          or the payload does not show its arguments (celery/message.py).
create or replace function {schema}.has_arguments(p_kind text, p_payload jsonb, p_search jsonb) returns boolean
language plpgsql stable as $fn$
declare
    c_wanted constant jsonb := (p_search ->> 'json')::jsonb;
    c_args   constant jsonb := coalesce(p_payload -> 'args', '[]');
    c_kwargs constant jsonb := coalesce(p_payload -> 'kwargs', '{}');
    v_task   jsonb;
    v_named  jsonb;
begin
    if jsonb_typeof(p_payload) <> 'object' or jsonb_typeof(c_args) <> 'array' or jsonb_typeof(c_kwargs) <> 'object' then
        return false;
    elsif p_payload - '{args,kwargs,celery}'::text[] <> '{}' then  -- a handler has parameters with these names
        return false;
    elsif c_kwargs @> c_wanted then
        return true;
    elsif c_args = '[]' and c_kwargs = '{}' and p_payload ->> 'celery' like '%"bytes"%' and p_payload ->> 'celery' not like '%"digests"%' then
        return null;
    elsif exists (select from jsonb_each(c_wanted) w
                   where not case when c_kwargs ? w.key then c_kwargs @> jsonb_build_object(w.key, w.value)
                                  else c_args @> jsonb_build_array(w.value) end) then
        return false;
    end if;
    v_task := coalesce((select p.parameters #> '{args, task}' from {schema}.handler_parameters p where p.kind = p_kind),
                       p_search -> 'tasks' -> p_kind);
    select coalesce(jsonb_object_agg(p.key, c_args -> p.value::integer), '{}') || c_kwargs into v_named
      from jsonb_each_text(v_task -> 'positions') p where p.value::integer < jsonb_array_length(c_args);
    if v_task is null or not v_named ?& array(select jsonb_array_elements_text(v_task -> 'required')) then
        return null;
    end if;
    return v_named @> c_wanted;
end
$fn$;

-- fits_filter: the SQL condition that row x matches the filter, as a part of the statement of read_jobs. Internal.
create or replace function {schema}.fits_filter() returns text
language sql immutable as $fn$
    select $fits$
        ({p_filter} -> 'status' ? x.status
         or x.status = 'queued' and (
                {p_filter} -> 'status' ? 'scheduled' and statement_timestamp() < coalesce(
                    (select g.due_at from {schema}.gated g where x.gated and g.job_id = x.id and g.gate is not null), x.run_at)
                -- A blocked job that is due later is both scheduled and waiting. A job that waits in a step is only
                -- waiting.
                and (not {is_waiting} or exists (
                         select from {schema}.gated g where g.job_id = x.id and g.gate is not null and not {in_step} offset 0))
             or {p_filter} -> 'status' ? 'due' and x.run_at <= least(statement_timestamp(), to_timestamp(({p_filter} ->> 'at')::bigint + 1))
             or {p_filter} -> 'status' ? 'waiting' and {is_waiting}))
        and (not {p_filter} ? 'at' or {p_filter} -> 'status' ? 'queued' or x.status = 'queued'
             or coalesce(x.finished_at, x.started_at, '-infinity') < to_timestamp(({p_filter} ->> 'at')::bigint + 1))
        and (not {p_filter} ? 'queue' or x.queue = {p_filter} ->> 'queue')
        and (not {p_filter} ? 'kind' or x.kind = {p_filter} ->> 'kind')
        and (not {p_filter} ? 'key' or x.unique_key = {p_filter} ->> 'key'
             or x.id = (select h.job_id from {schema}.unique_hold h where h.unique_key = {p_filter} ->> 'key') or x.gated and exists (
                 select from {schema}.gated g
                  where g.job_id = x.id and {p_filter} ->> 'key' in (g.ordering_key, g.concurrency_key, g.rate_key) offset 0))
        and (not {p_filter} ? 'tags' or x.tags @> array(select jsonb_array_elements_text({p_filter} -> 'tags')))
        {seam.filter_conditions()}
        and (not {p_filter} ? 'failure'
             or {p_filter} ->> 'failure' = (select f.failure from {schema}.failed_job f where f.job_id = x.id))
        and (not {p_filter} ? 'older_than' or x.created_at < {p_now} - make_interval(secs => ({p_filter} ->> 'older_than')::float8))
        and (not {p_filter} ? 'within'
             or coalesce(x.finished_at, x.created_at) >= {p_now} - make_interval(secs => ({p_filter} ->> 'within')::float8))
        and (not {p_filter} ? 'error_contains' or {schema}.has_text(x.last_error, {p_filter} -> 'error_contains'))
        and (not {p_filter} ? 'payload_contains' or case
             when x.payload ->> 'encrypted' like 'gAAAAA%' and x.payload ? 'key_id' then {p_filter} -> 'payload_contains' ? 'encrypted'
             else x.payload @> ({p_filter} #>> '{payload_contains, json}')::jsonb
                  or {p_filter} -> 'payload_contains' ? 'texts'
                     and {schema}.has_text(x.payload::text, {p_filter} -> 'payload_contains') end)
        -- `only` selects the tasks that a filter leaves out (core/control/missed_tasks.py).
        and (not {p_filter} ? 'arguments' or case
             when x.payload ->> 'encrypted' like 'gAAAAA%' and x.payload ? 'key_id' then false
             when x.payload @> ({p_filter} #>> '{arguments, json}')::jsonb then not {p_filter} -> 'arguments' ? 'only'
             when x.payload ?| '{args, kwargs}' then case {p_filter} #>> '{arguments, only}'
                  when 'unknown' then {schema}.has_arguments(x.kind, x.payload, {p_filter} -> 'arguments') is null
                  when 'tasks' then {schema}.has_arguments(x.kind, x.payload, {p_filter} -> 'arguments') is not false
                  else {schema}.has_arguments(x.kind, x.payload, {p_filter} -> 'arguments') end end)
    $fits$
$fn$;

-- read_jobs: read the next rows of each table, and test them against the filter. Internal; called by find_jobs.
--
-- Params   as in find_jobs. p_by: kind or queue, to use that index of 0048_filters.sql. p_few: how many rows to read
--          from an index. p_from: jobs that finished earlier cannot match. p_gathered: the jobs that match
--          `parent` and `descendants_of`.
-- Returns  as find_jobs. short: whether the limit on an index determined the edge.
-- Index    job_pkey, dead_letter_pkey, history_id, each from the given id, so every page costs the same. Partitions
--          that index_day has not indexed yet are read by id.
-- Plans    The statement is planned on each call, so unused conditions cost nothing. Its text is built from constants
--          only. It includes the finish times of the done jobs, so it locks only their partitions (016_lookup.sql).
create or replace function {schema}.read_jobs(
    p_filter jsonb, p_after bigint, p_upto bigint, p_among bigint[], p_window integer, p_most integer,
    p_by text, p_few integer, p_now timestamptz, p_from timestamptz, p_gathered bigint[],
    out ids bigint[], out edge bigint, out looked bigint, out short boolean
) language plpgsql stable as $fn$
declare
    c_next_by_id    constant text := case when p_among is null then {schema}.next_by_id(p_after, 'id') else ' id = any ({p_among}) ' end;
    c_next_by_name  constant text := p_by || $$ collate "POSIX" = {p_filter} ->> {p_by} and $$
                              || replace({schema}.next_by_id(p_after, 'id + 0'), '{p_window}', '{p_few}');
    v_sign          constant integer := case when p_after is null then -1 else 1 end;  -- the direction of reading
    v_done_times    timestamptz[] := '{}';       -- when the done jobs of p_among finished
    v_indexed_until timestamptz := '-infinity';  -- from when on the history is read by id
    v_since         timestamptz;
    v_until         timestamptz;
    v_queued        bigint[];
    v_dead          bigint[];
begin
    if p_among is null then
        v_queued := {schema}.next_of({schema}.few_queued(p_filter, p_window), p_after, p_upto, p_few);
        if to_regclass('{schema}.dead_letter_status') is not null then
            v_dead := {schema}.next_of({schema}.few_dead(p_filter, p_from, p_window), p_after, p_upto, p_few);
        end if;
        if p_filter -> 'status' ? 'done' then
            v_indexed_until := case when p_by is null then v_indexed_until else {schema}.indexed_until() end;
            select s.since, s.until into v_since, v_until from {schema}.done_span(p_after, p_upto, p_window, greatest(v_indexed_until, p_from)) s;
        end if;
    end if;
    if p_filter -> 'status' ? 'done' then
        v_done_times := {schema}.done_at(p_among);
    end if;
    -- A variable's name in braces stands for its position in the using list (READ_JOBS_VALUES in constants.py).
    execute format($read$
        with scanned as materialized (
            select x.id, x.source, %s as fits
              from ((select 1 as source, case when lease is null then 'queued' else 'running' end as status, gated,
                            null::timestamptz as finished_at, started_at, {history_columns} from {schema}.job
                      where {p_filter} -> 'status' ?| '{queued, due, scheduled, waiting, running}' and %s)
                    union all
                    (select 2, status, true, finished_at, started_at, {history_columns} from {schema}.dead_letter
                      where {p_filter} -> 'status' ?| '{dead, cancelled}' and %s)
                    union all
                    (select 3, 'done', false, finished_at, started_at, {history_columns} from {schema}.history
                      where case when {p_among} is null then finished_at between {v_since} and {v_until}
                                 else {v_done_times} <> '{}' and finished_at = any ({v_done_times}) end
                        and %s)
                    union all
                    (select 4, 'done', false, finished_at, started_at, {history_columns}
                       from {schema}.done_by({p_by}, {p_filter} ->> {p_by}, {p_from}, {v_indexed_until}, {p_after}, {p_upto}, {p_few})
                      where {v_indexed_until} > {p_from})) x),
        read as (  -- up to this id, all tables are read
            select coalesce({p_among}[{p_window}], {v_sign} * min(t.last)) as edge,
                   {p_among}[{p_window}] is not null or min(t.last) = min(t.last) filter (where t.n = {p_few}) as short
              from (select max({v_sign} * id) as last, count(*) as n from scanned
                     where {p_among} is null group by source having count(*) in ({p_window}, {p_few})
                    union all
                    select {v_sign} * {v_queued}[{p_few}], {p_few}) t)  -- a feature's row may name a job that has ended
        select array(select id from scanned where fits and {v_sign} * id <= {v_sign} * coalesce(read.edge, id)
                      order by {v_sign} * id limit {p_most}),
               read.edge, (select count(*) from scanned), read.short
          from read
        $read$, {schema}.fits_filter(),
        case when v_queued is not null then ' id = any ({v_queued}) ' when p_by = 'kind' then c_next_by_name else c_next_by_id end,
        case when v_dead is not null then ' id = any ({v_dead}) ' else coalesce(c_next_by_name, c_next_by_id) end, c_next_by_id)
    into ids, edge, looked, short
    using {read_jobs_values};
end
$fn$;

-- find_jobs: read the next jobs in id order, and return those that match a filter.
--
-- A selective filter could otherwise scan every job, so one call reads at most p_window rows per table. It returns a
-- cursor, the edge, from which the next call continues.
-- Params   p_filter: an object. status: the statuses that match, which also select the tables. at: the epoch second at
--          which an operator was asked to confirm; jobs that reached their status later do not match. The other keys
--          are the conditions of core/control/selection.py, with durations in seconds. Commands also use is_gathered (a
--          workflow waits for the job), holds_order (dead, and keeping its ordering_key), no_follow_ups (see
--          follows_up), no_rejected, no_committed, no_replaced (see was_replaced), no_compensated (see
--          blame_children) and with_held (of the dead jobs, only those that can be cancelled).
--          with_blamed lets `failure` match the workflows of its child jobs too, as `kind` does. Release 0.11 expects none.
--          with_gone also finds, as done, the jobs of which only data with the filter's tags is left (092_kept_tags.sql).
--          p_after: read ascending from above this id; null: descending. p_upto: the highest id, or null.
--          p_among: read only these ids; null: all. p_most: the most ids to return; null: all that match.
-- Returns  ids, in reading order. edge: the last id covered; null at the end. looked: how many rows were read.
-- Locks    none. A command on these jobs affects only those that are still there.
-- Index    If an index can narrow down the candidates, only those are read (078_filter_indexes.sql).
-- Rights   those of its owner, as retry_job.
create or replace function {schema}.find_jobs(
    p_filter jsonb, p_after bigint, p_upto bigint, p_among bigint[], p_window integer, p_most integer,
    out ids bigint[], out edge bigint, out looked bigint
) language plpgsql stable security definer
set search_path = pg_catalog, pg_temp {pinned_joins} set enable_sort = off as $fn$
declare
    c_known_keys  constant text[] := '{status, at, queue, kind, key, tags, waits_for, need, parent, is_gathered, holds_order, descendants_of,
                                  failure, older_than, within, payload_contains, error_contains, no_follow_ups,
                                  arguments, compensation, no_rejected, no_committed, no_replaced, no_compensated, with_held, with_gone,
                                  with_blamed, step}';
    c_now         constant timestamptz := coalesce(to_timestamp((p_filter ->> 'at')::bigint), clock_timestamp());
    c_from        constant timestamptz := coalesce(c_now - make_interval(secs => (p_filter ->> 'within')::float8), '-infinity');
    v_relatives   bigint[] := case when p_filter ? 'parent' then {schema}.ids_by_parent((p_filter ->> 'parent')::bigint) end;
    -- The condition whose indexes are read.
    c_index_key   constant text := case
        when p_among is not null then null
        when p_filter ? 'parent' then 'parent'
        when p_filter ? 'descendants_of' then 'descendants_of'
        when p_filter ? 'failure' then 'failure'
        when p_filter ? 'tags' then case when to_regclass('{schema}.history_tags') is not null then 'tags' end
        when to_regclass('{schema}.history_by_key') is null then null
        when p_filter ? 'key' then 'key' when p_filter ? 'kind' then 'kind' when p_filter ? 'queue' then 'queue' end;
    v_index_limit integer := p_window;
    v_hit_limit   boolean;
begin
    -- Ignoring an unknown condition would let a command affect more jobs than intended.
    if p_filter - c_known_keys <> '{}' then
        raise exception 'these functions do not know the filter %', p_filter - c_known_keys using errcode = '42883';
    end if;
    if p_filter ? 'descendants_of' then
        v_relatives := array(select d.id from unnest({seam.descendants((p_filter ->> 'descendants_of')::bigint)}) as d (id)
                              where v_relatives is null or d.id = any (v_relatives));
    end if;
    if p_filter ?| '{waits_for, need}' then  -- a job that has ended waits for nothing
        p_filter := jsonb_set(p_filter, array['status'], (p_filter -> 'status') - '{done, dead, cancelled}'::text[]);
    elsif p_filter ? 'step' then
        p_filter := jsonb_set(p_filter, array['status'], (p_filter -> 'status') - '{done, cancelled}'::text[]);
    end if;
    if p_filter - c_index_key - 'status' - 'with_blamed' = '{}' and p_filter -> 'status' ?| '{queued, dead, done}' then
        v_index_limit := least(p_window, p_most + 20::bigint);  -- most of what the index gives will match
    end if;
    loop
        case c_index_key
            when 'parent', 'descendants_of' then p_among := {schema}.next_of(v_relatives, p_after, p_upto, v_index_limit);
            when 'failure' then p_among := {schema}.ids_by_failure(p_filter, p_after, p_upto, v_index_limit);
            when 'key' then p_among := {schema}.ids_by_key(p_filter, p_after, p_upto, v_index_limit);
            when 'tags' then
                select t.ids, case when t.tagged then v_index_limit else p_window end into p_among, v_index_limit
                  from {schema}.ids_by_tags(p_filter, p_after, p_upto, p_window, c_from) t;
                p_among := p_among[1:v_index_limit];
            else null;
        end case;
        select r.* into ids, edge, looked, v_hit_limit
          from {schema}.read_jobs(p_filter, p_after, p_upto, p_among, case when p_among is null then p_window else v_index_limit end, p_most,
                                  case when p_among is null then c_index_key end, v_index_limit, c_now, c_from, v_relatives) r;
        if p_filter ? 'with_gone' and p_filter -> 'status' ? 'done' then
            ids := {schema}.next_of(ids || {schema}.gone_with_tags(p_among, array(select jsonb_array_elements_text(p_filter -> 'tags'))),
                                    p_after, p_upto, p_most);
        end if;
        exit when (v_hit_limit and v_index_limit < p_window and cardinality(ids) < p_most) is not true;
        v_index_limit := p_window;  -- too many had another status
    end loop;
    if cardinality(ids) = p_most then
        edge := ids[p_most];
    end if;
end
$fn$;
