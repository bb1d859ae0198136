-- The low-latency claim of an idle worker.

-- claim_one: claim the job whose id came in a wake-up, without reading any lane (050_work.sql).
--
-- Moves    queued -> running for p_id, if it is due and no other transaction holds it.
-- Params   p_session: the worker's session. If it is closed, the error QS001 is raised and nothing happens. The worker
--          has a free slot.
-- Returns  the job and the database's clock (now), or no row, in which case the worker falls back to `work`. This
--          function never claims from a queue that has settings, because only `work` enforces them.
-- Locks    only the row that it takes. The shared claims lock is taken before the settings are read, as in `work`.
-- Index    job_pkey. The settings below keep a plan that was made while the table was empty from scanning it later.
create or replace function {schema}.claim_one(p_session bigint, p_id bigint)
returns table (
    id bigint, claims bigint, kind text, queue text, priority smallint, payload text, headers text, attempts integer,
    max_attempts integer, crashes integer, timeout_s float8, created_at timestamptz, run_at timestamptz, tid tid,
    now timestamptz
) language plpgsql
set plan_cache_mode = force_generic_plan
set enable_seqscan = off
as $fn$
#variable_conflict use_column
declare
    v_now timestamptz := clock_timestamp();
begin
    if current_setting('transaction_isolation') <> 'read committed' then
        raise exception 'claim_one needs READ COMMITTED, not %', current_setting('transaction_isolation') using errcode = 'QS002';
    end if;
    perform pg_advisory_xact_lock_shared({schema}.claims_key())
       from {schema}.session s where s.id = p_session and s.closed_at is null;
    if not found then
        raise exception 'session % is closed', p_session using errcode = 'QS001';
    end if;
    return query
    update {schema}.job j
       set lease = p_session, claims = j.claims + 1, attempts = j.attempts + 1, started_at = v_now, had_slot = true
     where j.ctid = (select p.ctid from {schema}.job p
                      where p.id = p_id and p.lease is null and p.run_at <= v_now and p.priority <= {suspects} / 2
                        and not exists (select from {schema}.queue q where q.name = p.queue offset 0)
                        and not {seam.is_paused(p.kind)}
                        for no key update skip locked)
    returning j.id, j.claims, j.kind, j.queue, j.priority, j.payload::text, j.headers::text, j.attempts::integer,
              j.max_attempts::integer, j.crashes::integer,
              case when least(j.start_by, j.finish_by) < v_now then 0 else extract(epoch from j.timeout)::float8 end, j.created_at, j.run_at,
              j.ctid, v_now;
end
$fn$;

-- is_taken: whether claim_one has returned nothing only because another transaction holds the job, or has finished it.
--
-- `work` would not find the job either, so the workers that lose the race for it need not search.
create or replace function {schema}.is_taken(p_id bigint) returns boolean
language plpgsql {pinned_scans} as $fn$
begin
    return not exists (
        select from {schema}.job j
         where j.id = p_id and j.lease is null
           and (j.xmax = 0 or j.run_at > statement_timestamp() or j.priority > {suspects} / 2
                or exists (select from {schema}.queue q where q.name = j.queue offset 0)));
end
$fn$;

-- unclaimed_jobs: those of p_ids that no worker holds, except jobs that have run and now wait for a later time.
--
-- A supervisor asks this about the new jobs that it has left to other supervisors. One that is not quite due, because
-- the supervisor's clock is off, still needs a worker to note its time.
-- Locks    none. A job whose claim has not committed yet is returned, because that claim may still fail.
-- Index    job_pkey.
create or replace function {schema}.unclaimed_jobs(p_ids bigint[]) returns bigint[]
language plpgsql stable {pinned_scans} as $fn$
begin
    return array(select j.id
                   from (select x.id, x.lease, x.run_at, x.claims from {schema}.job x where x.id = any (p_ids) offset 0) j
                  where j.lease is null and (j.claims = 0 or j.run_at <= statement_timestamp()));
end
$fn$;
