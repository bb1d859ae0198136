-- Finding jobs behind those that a worker cannot start now (worker/claiming/skipping.py).

-- look_past: find the first due jobs whose kinds are not skipped, without claiming them.
--
-- `work` can skip kinds too, but it reads on until it has found enough jobs, however long the backlog is.
--
-- Params   lanes and marks, p_foreign and p_lookback, as in work. p_skipped: further kinds to skip, except in lanes
--          with a priority number below p_urgent_below. p_most: stop after this many jobs. p_most_rows: the most rows
--          to read in each lane.
-- Returns  one row for each lane, up to the first one that has such jobs. lane: its position, from 1. jobs: how many
--          were found. mark_at, mark_id: the first of them, or else where to read on. more: rows were left unread.
-- Locks    none.
-- Index    job_lane from the mark on. The settings pin the plan, as in work.
create or replace function {schema}.look_past(
    p_queues text[], p_priorities smallint[], p_mark_at timestamptz[], p_mark_id bigint[], p_skipped text[],
    p_urgent_below integer, p_foreign text[], p_lookback interval, p_most integer, p_most_rows integer
) returns table (lane integer, mark_at text, mark_id bigint, jobs integer, more boolean)
language plpgsql stable {pinned_joins} set enable_sort = off set enable_material = off as $fn$
declare
    v_floor   timestamptz := statement_timestamp() - p_lookback;
    v_skipped text[];
    v_at      timestamptz;
begin
    for i in 1 .. coalesce(cardinality(p_queues), 0) loop
        v_skipped := case when p_priorities[i] < p_urgent_below then p_foreign else p_foreign || p_skipped end;
        select (array_agg(x.run_at))[1], (array_agg(x.id))[1], count(*) filter (where x.wanted), count(*) > 0
          into v_at, mark_id, jobs, more
          from (select r.*
                  from (select j.run_at, j.id, j.kind <> all (v_skipped) as wanted, row_number() over () as turn
                          from (select j.run_at, j.id, j.kind from {schema}.job j
                                 where j.queue = p_queues[i] and j.priority = p_priorities[i] and j.lease is null
                                   and j.run_at <= statement_timestamp()
                                   and (j.run_at, j.id + 0) >= (
                                       least(p_mark_at[i], v_floor),
                                       case when p_mark_at[i] < v_floor then p_mark_id[i] else 0 end)
                                 order by j.run_at, j.id + 0 limit p_most_rows) j) r
                 where r.wanted or r.turn = p_most_rows
                 limit p_most) x;
        lane := i;
        mark_at := to_char(coalesce(v_at, v_floor) at time zone 'UTC', 'YYYY-MM-DD HH24:MI:SS.US"+00"');
        mark_id := coalesce(mark_id, 0);
        return next;
        exit when jobs > 0;
    end loop;
end
$fn$;
