-- Reading due jobs without claiming them, while some kinds cannot start (service/worker/claiming/read_ahead.py).

-- read_ahead: find the first due jobs of some lanes, except those of skipped kinds.
--
-- `work` can skip kinds too, but it reads on until it has found enough jobs, however long the backlog is.
--
-- Params   The first eight are parallel arrays, with one entry for each scan: its lane and mark, as in work; the cursor
--          at which it begins, which is not before the mark; how many of the first kinds in p_skipped it skips; and how
--          many jobs it wants. p_lookback: as in work. p_most_rows: the most rows that one scan reads.
--          p_rewind: begin this many rows before each cursor. p_enough: begin no further scan once this many jobs have
--          been found in queues without a limit; null: do all scans.
-- Returns  one row for each scan that was done, in order. kinds, due, expiring: of each job; due is in epoch seconds, and
--          expiring means that a deadline is nearer than p_soon. They are empty if the queue is paused.
--          mark_at, mark_id: no wanted job is before this position. more: the scan has stopped at p_most_rows.
--          limited: the queue has a limit, so a claim may pass over these jobs.
-- Locks    none.
-- Index    job_lane from the cursor on. The settings pin the plan, as in work.
create or replace function {schema}.read_ahead(
    p_queues text[], p_priorities smallint[], p_mark_at timestamptz[], p_mark_id bigint[], p_cursor_at timestamptz[],
    p_cursor_id bigint[], p_skips integer[], p_wanted integer[], p_skipped text[], p_lookback interval,
    p_most_rows integer, p_rewind integer, p_enough integer, p_soon interval
) returns table (
    kinds text[], due float8[], expiring boolean[], mark_at text, mark_id bigint, more boolean, limited boolean
) language plpgsql stable {pinned_joins} set enable_sort = off set enable_material = off as $fn$
declare
    v_floor   timestamptz := statement_timestamp() - p_lookback;
    v_paused  boolean;
    v_skipped text[];
    v_at      timestamptz;
    v_id      bigint;
begin
    for i in 1 .. coalesce(cardinality(p_queues), 0) loop
        select q.paused_at is not null, num_nonnulls(q.max_running, q.rate_limit, q.max_per_worker) > 0
          into v_paused, limited from {schema}.queue q where q.name = p_queues[i];
        limited := limited is true;
        v_skipped := p_skipped[1:p_skips[i]];
        v_at := p_cursor_at[i];
        v_id := p_cursor_id[i];
        if p_rewind > 0 and v_paused is not true and (v_at, v_id) > (p_mark_at[i], p_mark_id[i]) then
            select coalesce(min(x.run_at), p_mark_at[i]), coalesce(min(x.id), p_mark_id[i]) into v_at, v_id
              from (select j.run_at, j.id from {schema}.job j
                     where j.queue = p_queues[i] and j.priority = p_priorities[i] and j.run_at >= p_mark_at[i]
                       and (j.run_at, j.id + 0) < (v_at, v_id)
                     order by j.run_at desc, j.id + 0 desc offset p_rewind limit 1) x;
        end if;
        select coalesce(array_agg(x.kind) filter (where x.wanted), '{}'),
               coalesce(array_agg(date_part('epoch', x.run_at)) filter (where x.wanted), '{}'),
               coalesce(array_agg((x.deadline < statement_timestamp() + p_soon) is true) filter (where x.wanted), '{}'),
               coalesce((array_agg(x.run_at))[1], case when v_paused then v_at else v_floor end),
               coalesce((array_agg(x.id))[1], case when v_paused then v_id else 0 end),
               bool_or(x.row_no = p_most_rows) is true
          into kinds, due, expiring, v_at, v_id, more
          from (select r.*
                  from (select j.*, j.kind <> all (v_skipped) as wanted, row_number() over () as row_no
                          from (select j.run_at, j.id, j.kind::text, least(j.start_by, j.finish_by) as deadline
                                  from {schema}.job j
                                 where v_paused is not true and j.queue = p_queues[i] and j.priority = p_priorities[i]
                                   and j.lease is null and j.run_at <= statement_timestamp()
                                   and (j.run_at, j.id + 0) >= (least(v_at, v_floor),
                                                                case when v_at < v_floor then v_id else 0 end)
                                 order by j.run_at, j.id + 0 limit p_most_rows) j) r
                 where r.wanted or r.row_no = p_most_rows
                 limit p_wanted[i]) x;
        mark_at := to_char(least(v_at, v_floor) at time zone 'UTC', 'YYYY-MM-DD HH24:MI:SS.US"+00"');
        mark_id := case when v_at < v_floor then v_id else 0 end;
        return next;
        p_enough := p_enough - case when limited then 0 else cardinality(kinds) end;
        exit when p_enough <= 0;
    end loop;
end
$fn$;
