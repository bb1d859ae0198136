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

-- look_ahead: do what look_past does, but only in the most urgent lane of each queue that has due jobs.
--
-- Params   those of look_past; the lanes of a queue are adjacent, the most urgent first. p_cursor_at, p_cursor_id: where
--          look_past reads on. p_free: the caller's free slots. p_soon: how near a deadline has to be to count.
-- Returns  one row for each queue with due jobs, as look_past does. expiring: how many of the queue's first p_free jobs
--          must start, up to the last one that has a near deadline.
create or replace function {schema}.look_ahead(
    p_queues text[], p_priorities smallint[], p_mark_at timestamptz[], p_mark_id bigint[], p_cursor_at timestamptz[],
    p_cursor_id bigint[], p_skipped text[], p_urgent_below integer, p_foreign text[], p_lookback interval, p_most integer,
    p_most_rows integer, p_free integer, p_soon interval
) returns table (lane integer, mark_at text, mark_id bigint, jobs integer, more boolean, expiring integer)
language plpgsql stable {pinned_joins} set enable_sort = off set enable_material = off as $fn$
declare
    v_floor timestamptz := statement_timestamp() - p_lookback;
    v_ahead integer := 0;  -- due jobs in the more urgent lanes of this queue
    v_due   integer;
begin
    for i in 1 .. coalesce(cardinality(p_queues), 0) loop
        select count(*), coalesce(v_ahead + max(x.turn) filter (where x.deadline < statement_timestamp() + p_soon), expiring, 0)
          into v_due, expiring
          from (select j.deadline, row_number() over () as turn
                  from (select j.kind, least(j.start_by, j.finish_by) as deadline from {schema}.job j
                         where j.queue = p_queues[i] and j.priority = p_priorities[i] and j.lease is null
                           and j.run_at <= statement_timestamp()
                           and (j.run_at, j.id + 0) >= (least(p_mark_at[i], v_floor),
                                                        case when p_mark_at[i] < v_floor then p_mark_id[i] else 0 end)
                         order by j.run_at, j.id + 0 limit p_most_rows) j
                 where j.kind <> all (p_foreign)
                 limit p_free - v_ahead) x;
        if v_due > 0 and v_ahead = 0 then
            select i, p.mark_at, p.mark_id, p.jobs, p.more into lane, mark_at, mark_id, jobs, more
              from {schema}.look_past(p_queues[i:i], p_priorities[i:i], p_cursor_at[i:i], p_cursor_id[i:i], p_skipped,
                                      p_urgent_below, p_foreign, p_lookback, p_most, p_most_rows) p;
        end if;
        v_ahead := v_ahead + v_due;
        if v_ahead > 0 and p_queues[i + 1] is distinct from p_queues[i] then
            return next;
            v_ahead := 0;
            expiring := 0;
        end if;
    end loop;
end
$fn$;
