-- Reading the kinds of due jobs without claiming them, for jobs that need an extra worker (supervisor/README.md).

-- next_kinds: the kinds of the jobs that a claim would find.
--
-- Params   lanes and marks, p_foreign, p_lookback and p_limit, as in work.
-- Returns  one row for each lane with due jobs, in order, without paused queues. limited: its queue has a limit, so the
--          claim may pass over these jobs. They do not count towards p_limit.
-- Locks    none.
-- Index    job_lane from the mark on. The settings pin the plan, as in work.
create or replace function {schema}.next_kinds(
    p_queues text[], p_priorities smallint[], p_mark_at timestamptz[], p_mark_id bigint[], p_foreign text[],
    p_lookback interval, p_limit integer
) returns table (kinds text[], limited boolean)
language plpgsql stable {pinned_joins} set enable_sort = off set enable_material = off as $fn$
declare
    v_floor  timestamptz := statement_timestamp() - p_lookback;
    v_count  integer;
    v_paused boolean;
begin
    for i in 1 .. coalesce(cardinality(p_queues), 0) loop
        select q.paused_at is not null, num_nonnulls(q.max_running, q.rate_limit, q.max_per_worker) > 0
          into v_paused, limited from {schema}.queue q where q.name = p_queues[i];
        continue when v_paused;
        select array_agg(x.kind), count(*) into kinds, v_count
          from (select j.kind from {schema}.job j
                 where j.queue = p_queues[i] and j.priority = p_priorities[i] and j.lease is null
                   and j.run_at <= statement_timestamp() and j.kind <> all (p_foreign)
                   and (j.run_at, j.id + 0) >= (least(p_mark_at[i], v_floor),
                                                case when p_mark_at[i] < v_floor then p_mark_id[i] else 0 end)
                 order by j.run_at, j.id + 0 limit p_limit) x;
        continue when v_count = 0;
        limited := limited is true;
        return next;
        p_limit := p_limit - case when limited then 0 else v_count end;
        exit when p_limit = 0;
    end loop;
end
$fn$;

-- waiting_kinds: which of p_kinds have due jobs among the first p_rows of a lane. Paused queues are left out.
--
-- Returns  one row for each lane and kind. run_at, id: of its first job. limited: its queue has a limit.
-- Locks    none.
-- Index    job_lane from the mark on.
create or replace function {schema}.waiting_kinds(
    p_queues text[], p_priorities smallint[], p_mark_at timestamptz[], p_mark_id bigint[], p_kinds text[], p_rows integer
) returns table (priority smallint, run_at timestamptz, id bigint, kind text, jobs bigint, limited boolean)
language plpgsql stable {pinned_joins} set enable_sort = off set enable_material = off as $fn$
declare
    v_paused  boolean;
    v_limited boolean;
begin
    for i in 1 .. coalesce(cardinality(p_queues), 0) loop
        select q.paused_at is not null, num_nonnulls(q.max_running, q.rate_limit, q.max_per_worker) > 0
          into v_paused, v_limited from {schema}.queue q where q.name = p_queues[i];
        continue when v_paused;
        return query
        select {schema}.own_priority(p_priorities[i]), min(x.run_at), min(x.id), x.kind::text, count(*), v_limited is true
          from (select j.kind, j.run_at, j.id from {schema}.job j
                 where j.queue = p_queues[i] and j.priority = p_priorities[i] and j.lease is null
                   and j.run_at <= statement_timestamp() and (j.run_at, j.id + 0) >= (p_mark_at[i], p_mark_id[i])
                 order by j.run_at, j.id + 0 limit p_rows) x
         where x.kind = any (p_kinds)
         group by x.kind;
    end loop;
end
$fn$;
