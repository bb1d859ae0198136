-- make_partitions: create the partitions of history for today (UTC) and the days ahead.
--
-- Params   p_days_ahead: at most 31 are created.
-- Returns  how many were created. If another supervisor is creating a partition, this call leaves it to that one. If
--          rows of a day already lie in the default partition, that day cannot get a partition of its own, and its rows
--          stay there.
-- Rights   those of its owner, as for the next two functions. A worker does not own the history and may not delete from
--          it.
create or replace function {schema}.make_partitions(p_days_ahead integer) returns integer
language plpgsql security definer set search_path = pg_catalog, pg_temp set timezone = 'UTC' set lock_timeout = '200ms' as $fn$
declare
    v_day  date;
    v_name text;
    v_made integer := 0;
begin
    for i in 0 .. least(p_days_ahead, 31) loop
        v_day := (clock_timestamp() at time zone 'UTC')::date + i;
        v_name := 'history_' || to_char(v_day, 'YYYYMMDD');
        continue when exists (select from pg_catalog.pg_class c join pg_catalog.pg_namespace n on n.oid = c.relnamespace
                               where n.nspname = {schema_literal} and c.relname = v_name);
        begin
            execute format('create table %I.%I partition of %I.history for values from (%L) to (%L)',
                           {schema_literal}, v_name, {schema_literal}, v_day::timestamptz, (v_day + 1)::timestamptz);
            -- The table has no primary key. Without this setting, a publication for all tables would forbid deletes.
            execute format('alter table %I.%I replica identity full', {schema_literal}, v_name);
            v_made := v_made + 1;
        exception
            when duplicate_table or check_violation then null;
            -- Acknowledgements wait behind each try, so there is only one. Later calls have days to succeed.
            when lock_not_available then exit;
        end;
    end loop;
    return v_made;
end
$fn$;

-- drop_partitions: drop the oldest partition of history that ended more than p_keep ago. A partition whose day has not
-- ended is never dropped.
--
-- Returns  the name of the partition; no row if there is none to drop. Dropping needs a lock, and a session that reads
--          the history may hold it up for long. So a call gives up after 200 ms (55P03), so that no acknowledgement
--          waits behind it, and the next call tries again. Each call drops only one partition, so that it stays dropped
--          if a later one fails.
create or replace function {schema}.drop_partitions(p_keep interval) returns setof text
language plpgsql security definer set search_path = pg_catalog, pg_temp set timezone = 'UTC' set lock_timeout = '200ms' as $fn$
declare
    v_name text;
begin
    for v_name in
        select c.relname from pg_catalog.pg_inherits i
          join pg_catalog.pg_class c on c.oid = i.inhrelid
         where i.inhparent = format('%I.history', {schema_literal})::regclass
           and c.relname ~ '^history_[0-9]{8}$'
           and to_date(substr(c.relname, 9), 'YYYYMMDD') + 1 < clock_timestamp() - greatest(p_keep, '0')
         order by 1 limit 1
    loop
        execute format('drop table %I.%I', {schema_literal}, v_name);
        return next v_name;
    end loop;
end
$fn$;

-- prune_dead: remove a batch of dead or cancelled jobs, and what belongs to them. Internal; called by prune.
--
-- Params   p_status: dead or cancelled; null: both. p_since: only jobs that ended at this time or later; null: all. p_before:
--          only jobs that ended before.
-- Returns  how many rows were removed.
-- Index    dead_letter_finished.
create or replace function {schema}.prune_dead(p_status text, p_since timestamptz, p_before timestamptz, p_limit integer)
returns bigint
language plpgsql as $fn$
declare
    v_gone bigint[];
begin
    perform {schema}.cancel_waiting(p_status, p_since, p_before, p_limit);
    with gone as (
        delete from {schema}.dead_letter d where d.id = any (array(
            select x.id from {schema}.dead_letter x
             where x.finished_at < p_before and (p_since is null or x.finished_at >= p_since)
               and (p_status is null or x.status = p_status)
               and not exists (select from {schema}.job_after l where l.parent = x.id)
             order by x.finished_at limit p_limit for update skip locked))
        returning d.id)
    select coalesce(array_agg(gone.id), '{}') into v_gone from gone;
    delete from {schema}.failed_job f where f.job_id = any (v_gone);
    delete from {schema}.message m where m.job_id = any (v_gone);
    update {schema}.stream_part p set expires_at = now() where p.job_id = any (v_gone);
    return cardinality(v_gone) + {schema}.prune_gates(v_gone, p_limit);
end
$fn$;

-- prune: remove rows that are too old from every helper table, in short batches.
--
-- Params   p_reach: applies if dead and cancelled jobs are kept for different times. For the status with the shorter
--          time, only jobs that expired within the last p_reach are read. Older ones are gone already, and this avoids
--          reading the jobs of the other status each time. null: all are read.
-- Returns  how many rows were removed. The caller repeats this while it returns p_limit or more.
create or replace function {schema}.prune(
    p_keep_history interval, p_keep_dead interval, p_keep_cancelled interval, p_reach interval, p_limit integer
) returns bigint
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
declare
    v_now   constant timestamptz := clock_timestamp();
    v_total bigint := 0;
    v_count bigint;
begin
    delete from {schema}.history_default h where h.ctid = any (array(
        select x.ctid from {schema}.history_default x where x.finished_at < clock_timestamp() - p_keep_history limit p_limit));
    get diagnostics v_count = row_count;
    v_total := v_total + v_count;
    v_total := v_total + {schema}.prune_dead(null, null, v_now - greatest(p_keep_dead, p_keep_cancelled), p_limit);
    if p_keep_dead <> p_keep_cancelled then
        v_total := v_total + {schema}.prune_dead(
            case when p_keep_dead < p_keep_cancelled then 'dead' else 'cancelled' end,
            v_now - least(p_keep_dead, p_keep_cancelled) - p_reach, v_now - least(p_keep_dead, p_keep_cancelled), p_limit);
    end if;
    v_total := v_total + {schema}.prune_holds(p_limit);
    delete from {schema}.session s where s.id = any (array(
        select x.id from {schema}.session x where x.closed_at < clock_timestamp() - interval '1 hour' limit p_limit));
    get diagnostics v_count = row_count;
    v_total := v_total + v_count;
    delete from {schema}.tally t where (t.minute, t.queue, t.event) in (
        select x.minute, x.queue, x.event from {schema}.tally x where x.minute < clock_timestamp() - interval '7 days'
         order by x.minute, x.queue, x.event limit p_limit);
    get diagnostics v_count = row_count;
    v_total := v_total + v_count;
    -- 144 rows of each period stay: 2.4 hours of minutes, 36 hours of quarters, 36 days of six hours.
    delete from {schema}.run_stats s where s.ctid = any (array(
        select x.ctid from unnest(array[60, 900, 21600]) as p (period_s)
         cross join lateral (select r.ctid from {schema}.run_stats r
                              where r.period_s = p.period_s and r.at < v_now - make_interval(secs => 144 * p.period_s)
                              order by r.at limit p_limit for update skip locked) x
         limit p_limit));
    get diagnostics v_count = row_count;
    v_total := v_total + v_count;
    delete from {schema}.failed_job f where f.job_id = any (array(
        select x.job_id from {schema}.failed_job x where not x.dead and x.at < clock_timestamp() - interval '7 days'
         order by x.at limit p_limit for update skip locked));
    get diagnostics v_count = row_count;
    v_total := v_total + v_count;
    delete from {schema}.result r where r.job_id = any (array(
        select x.job_id from {schema}.result x
         where x.expires_at < v_now
           and not exists (select from {schema}.job_after l where l.parent = x.job_id and l.failed = 'gather' offset 0)
         order by x.expires_at limit p_limit));
    get diagnostics v_count = row_count;
    v_total := v_total + v_count;
    -- Every run may leave a log, so these go in larger batches.
    delete from {schema}.run_log l where l.ctid = any (array(
        select x.ctid from {schema}.run_log x where x.expires_at < v_now
         order by x.expires_at limit 10 * p_limit for update skip locked));
    get diagnostics v_count = row_count;
    v_total := v_total + v_count;
    v_total := v_total + {schema}.prune_signals(p_limit) + {schema}.prune_messages(p_limit) + {schema}.prune_streams(p_limit);
    perform {schema}.prune_sites(p_limit);
    delete from {schema}.stack s where s.at < clock_timestamp() - interval '1 minute';
    delete from {schema}.awaited a where a.until < clock_timestamp();
    delete from {schema}.waiting w where not exists (
        select from {schema}.parent p where p.id = w.parent and p.expires_at > clock_timestamp());
    delete from {schema}.parent p where p.expires_at < clock_timestamp() - interval '1 hour';
    return v_total;
end
$fn$;

-- prune in the form that the published release calls. It keeps dead and cancelled jobs for the same time.
create or replace function {schema}.prune(p_keep_history interval, p_keep_dead interval, p_limit integer) returns bigint
language sql security definer set search_path = pg_catalog, pg_temp as $fn$
    select {schema}.prune(p_keep_history, p_keep_dead, p_keep_dead, null, p_limit)
$fn$;
