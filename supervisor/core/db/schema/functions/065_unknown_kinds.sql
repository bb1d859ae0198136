-- Jobs of unknown kinds: postponing them while no handler exists, and making them due again when one appears.

-- put_back: postpone due jobs that the caller has no handler for, in bulk and without claiming them.
--
-- In a lane full of such jobs, claiming and settling each one would delay the jobs behind them. The delays grow, as
-- they do for the event `unknown` in settle.
--
-- Moves    queued -> queued, later, without counting an attempt. A job gives up its concurrency permit and its rate
--          limit admission, so that other jobs with its keys do not wait for a job that cannot run here.
-- Params   lanes and marks, as in work. p_known: the kinds to leave alone. p_due_s: only jobs that have been due for
--          this many seconds, which gives other supervisors time to claim them. p_limit_s: jobs whose kind has been
--          unknown for longer are left for a claim, which marks them dead. p_limit: the most rows to read.
-- Skips    queues with settings, whose jobs may be overdue because of a pause or a limit rather than an unknown kind.
-- Returns  how many jobs were moved, and whether there are rows that were not read.
-- Locks    the rows that it changes, with SKIP LOCKED.
-- Index    job_lane from the mark on, then rows by ctid. The settings pin the plan, as in work.
create or replace function {schema}.put_back(
    p_queues text[], p_priorities smallint[], p_mark_at timestamptz[], p_mark_id bigint[], p_known text[], p_due_s float8,
    p_limit_s float8, p_limit integer
) returns table (moved integer, more boolean)
language plpgsql {pinned_joins} set enable_sort = off set enable_material = off as $fn$
#variable_conflict use_column
declare
    v_now       timestamptz := clock_timestamp();
    v_rows_read integer;
    v_moved     integer;
    v_rows_left integer := p_limit;
    v_gated     bigint[];
    v_run_ats   timestamptz[];
begin
    moved := 0;
    for i in 1 .. coalesce(cardinality(p_queues), 0) loop
        exit when v_rows_left <= 0;
        continue when exists (select from {schema}.queue q where q.name = p_queues[i]);
        with scanned as materialized (
            select j.ctid as tid, j.kind from {schema}.job j
             where j.queue = p_queues[i] and j.priority = p_priorities[i] and j.lease is null
               and j.run_at <= v_now - make_interval(secs => p_due_s)
               and (j.run_at, j.id + 0) >= (p_mark_at[i], p_mark_id[i])
             order by j.run_at, j.id + 0 limit v_rows_left),
        unhandled as materialized (
            select j.ctid as tid from scanned a join {schema}.job j on j.ctid = a.tid
             where a.kind <> all (p_known) and j.lease is null and j.cancel_at is null
               and (j.unknown_since is null or j.unknown_since > v_now - make_interval(secs => p_limit_s))
               for no key update of j skip locked),
        postponed_jobs as (
            update {schema}.job j
               set run_at = v_now + make_interval(secs =>
                       least(300, greatest(1, coalesce(extract(epoch from v_now - j.unknown_since), 0))) * {jitter}),
                   unknown_since = coalesce(j.unknown_since, v_now),
                   last_error = case when j.unknown_since is null
                                     then format('no handler for kind %L in the worker that found it: postponed for a worker that has one', j.kind)
                                     else j.last_error end
              from unhandled s
             where j.ctid = s.tid
            returning j.id, j.run_at, j.gated)
        select (select count(*) from scanned), count(*), array_agg(p.id order by p.id) filter (where p.gated),
               array_agg(p.run_at order by p.id) filter (where p.gated)
          into v_rows_read, v_moved, v_gated, v_run_ats from postponed_jobs p;
        for n in 1 .. coalesce(cardinality(v_gated), 0) loop
            {seam.postponed(v_gated[n], v_run_ats[n])}
        end loop;
        v_rows_left := v_rows_left - v_rows_read;
        moved := moved + v_moved;
    end loop;
    more := v_rows_left <= 0;
    return next;
end
$fn$;

-- call_back: make postponed jobs due now, because a handler for their kinds has appeared.
--
-- Moves    queued -> queued, now, and unknown_since is cleared. Blocked jobs stay at their gates, and admitted jobs
--          with a rate_key keep their time.
-- Params   p_kinds: the kinds that a new supervisor has brought.
-- Returns  how many jobs there were.
-- Locks    the rows that it changes, with SKIP LOCKED.
-- Index    job_lane, from now on up to the latest time to which put_back and settle move a job.
create or replace function {schema}.call_back(p_kinds text[]) returns integer
language plpgsql {pinned_joins} set enable_sort = off set enable_material = off as $fn$
declare
    v_now   timestamptz := clock_timestamp();
    v_lane  record;
    v_moved integer;
    v_total integer := 0;
begin
    for v_lane in select l.queue, l.priority from {schema}.lane l loop
        with postponed_jobs as materialized (
            select j.ctid as tid from {schema}.job j
             where j.queue = v_lane.queue and j.priority = v_lane.priority and j.lease is null
               and j.run_at > v_now and j.run_at <= v_now + interval '450 s'
               and j.unknown_since is not null and j.kind = any (p_kinds)
               and not exists (select from {schema}.gated g where j.gated and g.job_id = j.id and g.rate_key is not null offset 0)
             order by j.run_at, j.id + 0
               for no key update skip locked)
        update {schema}.job j set run_at = v_now, unknown_since = null from postponed_jobs a where j.ctid = a.tid;
        get diagnostics v_moved = row_count;
        if v_moved > 0 then
            perform {schema}.wake(v_lane.queue, array[v_lane.priority], v_now);
            v_total := v_total + v_moved;
        end if;
    end loop;
    return v_total;
end
$fn$;
