-- Index lookups that narrow down the candidates for a job filter. All are internal, for find_jobs (079_filter.sql).
--
-- What must hold   They may return a job that does not match, but never omit one that does.
-- Params           as in find_jobs, whose planner settings also apply here.

-- next_by_id: the SQL tail of a statement that reads the next $4 rows above $2 and up to $3, ordered by p_id.
create or replace function {schema}.next_by_id(p_after bigint, p_id text) returns text
language sql stable as $fn$
    select format(' %1$s > coalesce($2, -1) and %1$s <= coalesce($3, 9223372036854775807) order by %1$s %2$s limit $4 ',
                  p_id, case when p_after is null then 'desc' end)
$fn$;

-- next_of: the next page of these ids, in reading order. Null if p_ids is null.
create or replace function {schema}.next_of(p_ids bigint[], p_after bigint, p_upto bigint, p_most integer) returns bigint[]
language plpgsql immutable as $fn$
begin
    return case when p_ids is not null then array(
        select id from unnest(p_ids) as id where id > coalesce(p_after, -1) and id <= coalesce(p_upto, id)
         group by id order by case when p_after is null then -id else id end limit p_most) end;
end
$fn$;

-- ids_by_parent: all child jobs of a workflow.
--
-- Index    step_pkey, history_id.
create or replace function {schema}.ids_by_parent(p_parent bigint) returns bigint[]
language plpgsql stable as $fn$
begin
    return array(select unnest(s.jobs) from {schema}.step s where s.job_id = p_parent
                  union
                 select unnest(e.jobs) from {schema}.done_jobs(array[p_parent]) h
                  cross join lateral json_to_recordset(h.steps) as e (jobs bigint[]));
end
$fn$;

-- ids_by_failure: the next jobs with the filter's failure.
--
-- Index    failed_job_dead.
create or replace function {schema}.ids_by_failure(p_filter jsonb, p_after bigint, p_upto bigint, p_most integer, out ids bigint[])
language plpgsql stable as $fn$
begin
    execute 'select array(select f.job_id from unnest($1) as d (dead) cross join lateral (
                 select job_id from {schema}.failed_job f where f.failure = $5 and f.dead = d.dead and '
            || {schema}.next_by_id(p_after, 'job_id') || ') f)'
       into ids
      using case when p_filter -> 'status' = '["dead"]' then array[true] else array[true, false] end,
            p_after, p_upto, p_most, p_filter ->> 'failure';
    ids := {schema}.next_of(ids, p_after, p_upto, p_most);
end
$fn$;

-- ids_by_key: the next jobs with the filter's key.
--
-- Index    job_unique, unique_hold_pkey, and those of 0048_filters.sql.
create or replace function {schema}.ids_by_key(p_filter jsonb, p_after bigint, p_upto bigint, p_most integer, out ids bigint[])
language plpgsql stable as $fn$
begin
    execute (select 'select array(' || string_agg(format(
                        '(select id from (select %s + 0 as id from {schema}.%s where %s = $1) x where %s)',
                        t.id, t.rows, t.key, {schema}.next_by_id(p_after, 'id')), ' union all ') || ')'
               from (values ('id', 'job', 'unique_key'), ('job_id', 'unique_hold', 'unique_key'),
                            ('id', 'dead_letter', $$unique_key || ''$$), ('job_id', 'gated', $$ordering_key || ''$$),
                            ('job_id', 'gated', $$concurrency_key || ''$$), ('job_id', 'gated', $$rate_key || ''$$),
                            ('id', $$done_by('key', $1, '-infinity', 'infinity', $2, $3, $4)$$, 'unique_key')) as t (id, rows, key)
              where case t.rows when 'unique_hold' then true when 'gated' then p_filter -> 'status' <> '["done"]'
                                when 'job' then p_filter -> 'status' ?| '{queued, due, scheduled, waiting, running}'
                                when 'dead_letter' then p_filter -> 'status' ?| '{dead, cancelled}'
                                else p_filter -> 'status' ? 'done' end)
       into ids using p_filter ->> 'key', p_after, p_upto, p_most;
    ids := {schema}.next_of(ids, p_after, p_upto, p_most);
end
$fn$;

-- ids_by_tags: the next jobs that may have the filter's tags.
--
-- The tag index is unordered, so each use reads every job with the tags. That is fast for rare tags. If at least one in
-- a hundred of the next jobs has them, reading by id is faster.
-- Params   p_from: jobs that finished earlier cannot match.
-- Returns  tagged: whether all returned jobs are known to have the tags.
-- Index    job_tags, dead_letter_tags, history_tags, kept_tags_tags.
create or replace function {schema}.ids_by_tags(p_filter jsonb, p_after bigint, p_upto bigint, p_most integer, p_from timestamptz,
                                                out ids bigint[], out tagged boolean)
language plpgsql stable set enable_bitmapscan = off as $fn$
declare
    c_sample_size constant integer := 1000;
    c_tags        constant text[] := array(select jsonb_array_elements_text(p_filter -> 'tags'));
    c_next_page   constant text := {schema}.next_by_id(p_after, 'id');
    v_since       timestamptz;
    v_until       timestamptz;
    v_table       text;
    v_tag_source  text;
    v_is_rare     boolean;
    v_page_ids    bigint[];
begin
    ids := '{}';
    tagged := true;
    if p_filter -> 'status' ? 'done' then
        select s.since, s.until into v_since, v_until from {schema}.done_span(p_after, p_upto, greatest(p_most, c_sample_size), p_from) s;
    end if;
    for v_table, v_tag_source in
        select t.rows, coalesce(t.tagged, '(select id from ' || t.rows || ' where tags @> $1 offset 0) x')
          from (values ('{queued, due, scheduled, waiting, running}'::text[], '{schema}.job', null),
                       ('{dead, cancelled}', '{schema}.dead_letter', null),
                       (array['done'], '(select * from {schema}.history where finished_at between $5 and $6) h',
                        '{schema}.done_with_tags($1) as id'),
                       (case when p_filter ? 'with_gone' then array['done'] end, '(select job_id as id, tags from {schema}.kept_tags) k',
                        null)) as t (statuses, rows, tagged)
         where p_filter -> 'status' ?| t.statuses
    loop
        execute 'select count(*) = $4 and count(*) filter (where tags @> $1) < $4 / 100
                   from (select tags from ' || v_table || ' where ' || c_next_page || ') x'
           into v_is_rare using c_tags, p_after, p_upto, c_sample_size, v_since, v_until;
        perform set_config('enable_bitmapscan', v_is_rare::text, true);
        execute 'select array(select id from ' || case when v_is_rare then v_tag_source else v_table end || ' where ' || c_next_page || ')'
           into v_page_ids using c_tags, p_after, p_upto, p_most, v_since, v_until;
        perform set_config('enable_bitmapscan', 'off', true);
        ids := ids || v_page_ids;
        tagged := tagged and v_is_rare;
    end loop;
    ids := {schema}.next_of(ids, p_after, p_upto, p_most);
end
$fn$;

-- few_queued: all rows of `job` that may match, from an index that is not ordered by id.
--
-- Returns  null if there are more than p_most, or if no such index fits.
-- Index    job_lane, and those of the seam.
create or replace function {schema}.few_queued(p_filter jsonb, p_most integer) returns bigint[]
language plpgsql stable as $fn$
declare
    v_ids bigint[];
begin
    if not p_filter -> 'status' ?| '{queued, due, scheduled, waiting, running}' then
        return null;
    end if;
    {seam.find_waiting(p_filter, p_most, v_ids)}
    if p_filter ? 'queue' and not p_filter ? 'kind' and (v_ids is null or cardinality(v_ids) > p_most) then  -- job_by_kind is in order
        v_ids := array(select j.id from {schema}.job j where j.queue = p_filter ->> 'queue'
                        order by j.priority, j.run_at, j.id + 0 limit p_most + 1);
    end if;
    return case when cardinality(v_ids) <= p_most then v_ids end;
end
$fn$;

-- few_dead: the same for dead and cancelled jobs, of those that have ended since p_from.
--
-- Index    dead_letter_status.
create or replace function {schema}.few_dead(p_filter jsonb, p_from timestamptz, p_most integer) returns bigint[]
language plpgsql stable as $fn$
declare
    v_ids bigint[];
begin
    if p_filter ? 'within' or not (p_filter -> 'status' ?& '{dead, cancelled}' or p_filter ?| '{kind, queue}') then
        v_ids := array(
            select d.id from unnest('{dead, cancelled}'::text[]) as s (status)
             cross join lateral (select x.id from {schema}.dead_letter x where x.status || '' = s.status and x.finished_at >= p_from
                                  order by x.finished_at limit p_most + 1) d
             where p_filter -> 'status' ? s.status limit p_most + 1);
    end if;
    return case when cardinality(v_ids) <= p_most then v_ids end;
end
$fn$;
