-- Operator commands on jobs by id: retry, cancel and reschedule.

-- retry_job: requeue dead or cancelled jobs, with their attempts and crashes reset.
--
-- Returns  the requeued ids. A missing job was not dead or cancelled, or has the reason 'committed' (bury_finished). If
--          another job now holds one of the unique keys, it raises 23505 and requeues nothing.
-- Choice   A workflow with work that may depend on a compensated step is returned, but stays dead with a question as its
--          error. A second call keeps that work, and retry_job_from repeats it.
-- Children A workflow retries its dead child jobs when it waits for them again. A child job stays dead if this call is
--          refused for its workflow. If you retry only the child job, a notice names the workflow.
-- Gates    The job passes its gates again, with its old id, and waits for a pending when_dead job
--          (features/failure_handlers/sql/when_dead.sql). If the holder of its unique_key is waiting for this job, through an
--          ordering_key or `after`, neither could ever run, so this job is requeued without the key.
-- Rights   those of its owner. An operator needs only EXECUTE, and no write privileges on tables.
create or replace function {schema}.retry_job(p_ids bigint[]) returns setof bigint
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
declare
    v_requeued  bigint[];
    v_gated     bigint[];
    v_undecided bigint[];
begin
    {seam.before_retry(p_ids, v_undecided)}
    with removed as (delete from {schema}.dead_letter d where d.id = any (p_ids) and d.reason <> 'committed' returning d.*),
    added as (
        insert into {schema}.job (run_at, gated, errors, {retried_columns})
        select case when g.job_id is null then clock_timestamp() else {schema}.parked_at() end,
               case when g.job_id is not null then true end,
               {schema}.append_event(b.errors, jsonb_build_object('at', clock_timestamp(), 'event', 'retried', 'by', session_user,
                                                           'status', b.status, 'attempt', b.attempts, 'claims', b.claims)),
               {b.retried_columns}
          from removed b
          left join lateral (select x.job_id from {schema}.gated x where x.job_id = b.id offset 0) g on true
         order by b.unique_key nulls first, b.id  -- the key order of bulk enqueues, to avoid deadlocks
        returning id, gated)
    select array_agg(a.id), array_agg(a.id) filter (where a.gated) into v_requeued, v_gated from added a;
    update {schema}.failed_job f set dead = false where f.job_id = any (v_requeued) and f.dead;
    {seam.retried(v_requeued, v_gated)}
    return query select unnest(v_requeued || v_undecided);
end
$fn$;

-- cancel_job: cancel queued jobs, and ask running jobs to stop. A job that was asked to stop is never requeued.
--
-- Params   p_kill_after: kill the worker if the handler has not stopped after this long; null: never. The worker's
--          other jobs are requeued without penalty. If the command is repeated, the earlier kill time applies.
-- Returns  each id with `cancelled`, `asked` for a running job, or `recorded` for a workflow that is dead until other
--          code is deployed, and that a retry then cancels. A missing job had already finished.
-- Locks    queued jobs first, in unique key order like bulk enqueues; then running jobs, in id order like workers. A
--          job that is claimed during the call can cause a deadlock (40P01). The worker retries, and so must the
--          caller. Dead jobs come before both, as in retry_job. A single job needs no order, so it is looked for in the
--          queue first: planning a statement on dead_letter would lock each of that table's indexes.
-- Rights   as retry_job.
create or replace function {schema}.cancel_job(p_ids bigint[], p_kill_after interval) returns table (id bigint, what text)
language plpgsql security definer
set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
#variable_conflict use_column
declare
    v_job         {schema}.job;
    v_kill_at     timestamptz;
    v_to_bury     bigint[];
    v_may_be_dead boolean := cardinality(p_ids) is distinct from 1;
begin
    if p_kill_after < interval '0' or p_kill_after > interval '1 day' then
        raise exception 'kill_after must be between 0 and 1 day' using errcode = '22023';
    end if;
    loop
        if v_may_be_dead then  -- wait for any retry, so that the next statement finds the jobs that it has requeued
            perform from {schema}.dead_letter d where d.id = any (p_ids) order by d.id for update;
        end if;
        for v_job in
            select j.* from {schema}.job j where j.id = any (p_ids)
             order by j.lease is not null, case when j.lease is null then {schema}.key_of(j.id, j.unique_key) end nulls first, j.id
               for update  -- a weaker lock is not enough: see db/README.md
        loop
            id := v_job.id;
            v_kill_at := least(v_job.kill_at, case when v_job.lease is not null then clock_timestamp() + p_kill_after end);
            if v_job.cancel_at is null or v_kill_at is distinct from v_job.kill_at then
                update {schema}.job j
                   set cancel_at = coalesce(j.cancel_at, clock_timestamp()),
                       kill_at = v_kill_at,
                       errors = case when j.cancel_at is null
                                     then {schema}.append_event(j.errors, jsonb_build_object(
                                              'at', clock_timestamp(), 'event', 'cancelled', 'by', session_user, 'claims', j.claims))
                                     else j.errors end
                 where j.id = v_job.id;
            end if;
            if v_job.lease is null then
                v_to_bury := v_to_bury || v_job.id;
                what := 'cancelled';
            else
                -- Sent even if no supervisor is idle, because the one that runs the job may be busy.
                perform pg_notify({channel}, json_strip_nulls(json_build_object(
                    'cancel', v_job.id, 'session', v_job.lease, 'claims', v_job.claims,
                    'kill', extract(epoch from v_kill_at - clock_timestamp())))::text);
                what := 'asked';
            end if;
            return next;
        end loop;
        exit when found or v_may_be_dead;
        v_may_be_dead := true;
    end loop;
    if v_may_be_dead then
        return query select r.id, 'recorded' from {seam.cancel_later(p_ids)} as r (id);
    end if;
    if v_to_bury is not null then
        perform {schema}.bury_jobs(v_to_bury, array_fill('cancelled'::text, array[cardinality(v_to_bury)]),
                                   array_fill('operator'::text, array[cardinality(v_to_bury)]), null, null, null, null);
    end if;
end
$fn$;

-- cancel_job without a time after which the worker is killed.
create or replace function {schema}.cancel_job(p_ids bigint[]) returns table (id bigint, what text)
language sql security definer set search_path = pg_catalog, pg_temp as $fn$
    select c.id, c.what from {schema}.cancel_job(p_ids, null) c
$fn$;

-- lock_jobs: keep these jobs as they are until the transaction ends, so that a confirmed command can compare them first.
--
-- Returns  how many jobs it has locked. Jobs that are done cannot change, and are not locked.
-- Locks    as cancel_job, and in the same order.
-- Rights   as retry_job.
create or replace function {schema}.lock_jobs(p_ids bigint[]) returns bigint
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
declare
    v_dead       bigint;
    v_unfinished bigint;
begin
    perform from {schema}.dead_letter d where d.id = any (p_ids) order by d.id for update;
    get diagnostics v_dead = row_count;
    perform from {schema}.job j where j.id = any (p_ids)
      order by j.lease is not null, case when j.lease is null then {schema}.key_of(j.id, j.unique_key) end nulls first, j.id
        for update;
    get diagnostics v_unfinished = row_count;
    return v_dead + v_unfinished;
end
$fn$;

-- cancels_of: find out which of these runs were cancelled. A supervisor asks this for its own running jobs, because it
-- may have missed a notification.
--
-- Params   ids, claims: the runs.
-- Returns  for each cancelled run: id, claims, and seconds until its worker may be killed for it (null: never).
-- Index    job_pkey.
create or replace function {schema}.cancels_of(p_ids bigint[], p_claims bigint[])
returns table (id bigint, claims bigint, kill_in_s float8)
language sql stable as $fn$
    select j.id, j.claims, extract(epoch from j.kill_at - clock_timestamp())::float8
      from unnest(p_ids, p_claims) as run (id, claims)
     cross join lateral (select x.* from {schema}.job x where x.id = run.id offset 0) j
     where j.claims = run.claims and j.lease is not null and j.cancel_at is not null
$fn$;

-- reschedule_job: change when queued jobs are due.
--
-- Params   p_at: a point in time, or p_delay: the time from now. Without either, or with a time in the past, the jobs
--          are due now.
-- Returns  the changed ids, with their new time. A missing job was not queued.
-- Gates    A blocked job stays at its gate. Once admitted, it is due at the new time.
-- Waits    Nothing wakes the job before the new time. A sleep or a step's backoff ends by then (move_waits). A job that
--          waits for a signal, child jobs or a dependency checks again at that time, and may resume waiting.
-- Locks    the queued jobs, in unique key order like bulk enqueues. Claims skip locked rows. If a claim locked a row
--          first, this waits and then leaves that job alone. It can deadlock like cancel_job.
-- Marks    The new time is never in the past, so every worker finds the job. After a late commit, the wake-up rewinds
--          the low-water marks, as for an enqueue.
-- Rights   as retry_job.
create or replace function {schema}.reschedule_job(p_ids bigint[], p_at timestamptz default null, p_delay interval default null)
returns table (id bigint, run_at timestamptz)
language plpgsql security definer
set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
#variable_conflict use_column
declare
    v_now           timestamptz := clock_timestamp();
    v_due_at        timestamptz := greatest(v_now, coalesce(p_at, v_now + coalesce(p_delay, '0')));
    v_job           {schema}.job;
    v_parked_due_at timestamptz;
    v_start_within  interval;
    v_lanes_to_wake jsonb := '[]';
begin
    if p_at is not null and p_delay is not null then
        raise exception 'give a point in time or a delay, not both' using errcode = '22023';
    end if;
    if {schema}.delay_problem(extract(epoch from p_delay)::float8) is not null then
        raise exception '%', {schema}.delay_problem(extract(epoch from p_delay)::float8) using errcode = '22023';
    end if;
    if v_due_at > {schema}.parked_at() then
        raise exception 'run_at must be before the year 10000' using errcode = '22023';
    end if;
    for v_job in
        select j.* from {schema}.job j
         where j.id = any (p_ids) and j.lease is null and isfinite(j.run_at)
         order by {schema}.key_of(j.id, j.unique_key) nulls first, j.id
           for update  -- a weaker lock is not enough: see db/README.md
    loop
        {seam.before_reschedule(v_job, v_due_at, v_start_within, v_parked_due_at)}
        update {schema}.job j
           set run_at = case when v_parked_due_at is null then v_due_at else j.run_at end,
               start_by = case when v_job.start_by is not null then least(v_due_at + v_start_within, {schema}.parked_at()) end,
               errors = {schema}.append_event(j.errors, jsonb_build_object(
                   'at', v_now, 'event', 'rescheduled', 'by', session_user, 'was', coalesce(v_parked_due_at, v_job.run_at), 'to', v_due_at))
         where j.id = v_job.id;
        {seam.rescheduled(v_job)}
        if v_parked_due_at is null then
            v_lanes_to_wake := v_lanes_to_wake || jsonb_build_object('queue', v_job.queue, 'priority', v_job.priority);
        end if;
        id := v_job.id;
        run_at := v_due_at;
        return next;
    end loop;
    perform {schema}.wake(b.queue, array_agg(distinct b.priority), v_due_at)
       from jsonb_to_recordset(v_lanes_to_wake) as b (queue text, priority smallint)
      group by b.queue;
end
$fn$;
