-- Cancelling and retrying jobs by filter, from SQL.

-- matching: a wrapper of find_jobs for the functions below, and for the previous release, which calls this signature.
--
-- Params   p_statuses: queued, running; or dead, cancelled. p_scheduled: if true, only queued jobs that are due later.
--          p_living is unused. The others are as in find_jobs, and a null condition matches any job.
-- Returns  the ids, and p_after for the next call, which is null at the end.
-- Rights   as retry_job.
create or replace function {schema}.matching(
    p_living boolean, p_statuses text[], p_scheduled boolean, p_kind text, p_queue text, p_older_than interval, p_key text,
    p_after bigint, p_upto bigint, p_most integer, p_window integer, out ids bigint[], out edge bigint
) language sql stable security definer set search_path = pg_catalog, pg_temp as $fn$
    select f.ids, f.edge
      from {schema}.find_jobs(jsonb_strip_nulls(jsonb_build_object(
               'status', case when p_scheduled then array['scheduled'] else p_statuses end, 'kind', p_kind, 'queue', p_queue,
               'older_than', extract(epoch from now() - (now() - p_older_than)), 'key', p_key)),
           p_after, p_upto, null, p_window, p_most) f
     where p_after is not null
$fn$;

-- cancel_jobs: cancel one batch of the jobs that match a filter.
--
--     select * from supervisor.cancel_jobs(queue => 'bulk', older_than => '1 day');
--
-- You must filter by at least one of `kind`, `queue`, `statuses`, `older_than` and `key`. Failure handlers
-- (`when_dead`) are skipped unless you filter by their kind. `key` also finds held workflows, which count as `asked`.
--
-- Params   statuses: `queued`, `running` or both. older_than: only jobs that were enqueued longer ago than this. key: a
--          unique, ordering, concurrency or rate key. after: continue after this id. upto: the highest id to cancel.
--          most: the batch size, at most 10,000. kill_after: how long a running job has to stop before its worker is
--          killed. dry_run: count the jobs without cancelling them.
-- Returns  the number of queued jobs that were `cancelled`, the number of running jobs that were `asked` to stop, and a
--          cursor, `edge`. Call again with `after => edge` until `edge` is null. A call reads at most 20,000 rows, so
--          it can return a cursor even if it found no jobs.
-- Rights   as retry_job.
create or replace function {schema}.cancel_jobs(
    kind text default null, queue text default null, statuses text[] default '{queued,running}', older_than interval default null,
    key text default null, after bigint default 0, upto bigint default null, most integer default 1000,
    kill_after interval default null, dry_run boolean default false
) returns table (cancelled integer, asked integer, edge bigint)
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
declare
    v_with_held constant boolean := key is not null and statuses @> '{queued,running}';
    v_ids       bigint[];
begin
    if kind is null and queue is null and older_than is null and key is null and statuses @> '{queued,running}' then
        raise exception 'cancel_jobs needs a filter: kind, queue, statuses, older_than or key' using errcode = '22023';
    end if;
    if not statuses <@ '{queued,running}' or statuses = '{}' then
        raise exception 'statuses must be one or more of queued, running' using errcode = '22023';
    end if;
    if most not between 1 and 10000 then
        raise exception 'most must be between 1 and 10000' using errcode = '22023';
    end if;
    select f.ids, f.edge into v_ids, edge
      from {schema}.find_jobs(jsonb_strip_nulls(jsonb_build_object(
               'status', statuses || case when v_with_held then array['dead'] end, 'with_held', nullif(v_with_held, false), 'kind', kind,
               'queue', queue, 'older_than', extract(epoch from now() - (now() - older_than)), 'key', key)),
           after, coalesce(upto, 9223372036854775807), null, 20000, most) f
     where after is not null;
    if kind is null then
        v_ids := array(select unnest(v_ids) except select j.id from {schema}.job j where j.id = any (v_ids) and {schema}.follows_up(j.headers));
    end if;
    if dry_run then
        select count(*) filter (where j.lease is null), count(*) filter (where j.lease is not null)
          into cancelled, asked from {schema}.job j where j.id = any (v_ids);
        asked := asked + (select count(*) from {schema}.dead_letter d where d.id = any (v_ids) and v_with_held);
    else
        select count(*) filter (where c.what = 'cancelled'), count(*) filter (where c.what <> 'cancelled')
          into cancelled, asked from {schema}.cancel_job(v_ids, kill_after) c;
    end if;
    return next;
end
$fn$;

-- retry_jobs: retry one batch of the dead or cancelled jobs that match a filter. The parameters are those of
-- `cancel_jobs`, except that `statuses` takes `dead` and `cancelled`. The filter is optional: without one, every dead
-- job matches. Jobs that were rejected (`Reject`) never match, nor do child jobs that their workflow has replaced.
-- The child jobs of a compensated workflow are skipped, unless the same call resumes that workflow.
--
-- Returns  the number of jobs that were `retried`, the number that were skipped because their unique key is `taken` by
--          a queued or running job, and the cursor `edge`, as in `cancel_jobs`.
create or replace function {schema}.retry_jobs(
    kind text default null, queue text default null, statuses text[] default array['dead'], older_than interval default null,
    key text default null, after bigint default 0, upto bigint default null, most integer default 1000,
    dry_run boolean default false
) returns table (retried integer, taken integer, edge bigint)
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
declare
    v_ids bigint[];
    v_id  bigint;
begin
    if not statuses <@ '{dead,cancelled}' or statuses = '{}' then
        raise exception 'statuses must be one or more of dead, cancelled' using errcode = '22023';
    end if;
    if most not between 1 and 10000 then
        raise exception 'most must be between 1 and 10000' using errcode = '22023';
    end if;
    select m.ids, m.edge into v_ids, edge
      from {schema}.matching(false, statuses, null, kind, queue, older_than, key, after,
                             coalesce(upto, 9223372036854775807), most, 20000) m;
    v_ids := array(select d.id from {schema}.dead_letter d where d.id = any (v_ids) and d.reason not in ('rejected', 'committed')
                      and not {seam.is_replaced(d)});
    v_ids := array(select unnest(v_ids) except {seam.orphans(v_ids)} order by 1);
    retried := 0;
    taken := 0;
    if dry_run then
        retried := cardinality(v_ids);
    else
        begin
            select count(*) into retried from {schema}.retry_job(v_ids);
        exception when unique_violation then
            foreach v_id in array v_ids loop
                continue when {seam.is_below_failed(v_id, v_ids)};
                begin
                    perform {schema}.retry_job(array[v_id]);
                    retried := retried + 1;
                exception when unique_violation then
                    taken := taken + 1;
                end;
            end loop;
        end;
    end if;
    return next;
end
$fn$;
