-- Job results: storing a handler's return value, and waiting for a job to finish.

-- finish_with_results: acknowledge finished jobs and store their handlers' return values, in one commit.
--
-- It is separate from work so that jobs without results do not pay for it. It can also run in a handler's transaction.
--
-- Moves    running -> done for (ids, claims).
-- Params   p_session, p_ids, p_claims, p_took, p_keep: as in work. p_values: JSON texts; null: no result. p_for_s: how
--          many seconds each result is kept, or null. Both are parallel to p_ids. A value that the handler does not
--          store is null, and is kept for 0 seconds. Without a history, only those who are waiting learn of it.
-- Exact    A text may be followed by EXACT_RESULT_SEPARATOR (model/steps.py) and a form that jsonb would change: that
--          for a child job's workflow, or one with NUL. The note of its unset fields may follow after another separator.
-- Owed     An empty text means that a job is finishing before its result is known. The run then calls again, with
--          the result, or with the empty text if there is none.
-- Returns  the ids that were acknowledged. If an id is missing, the job's lease was lost, and its result is not stored.
-- Locks    rows of job, with the same locks and indexes as the acknowledgements in work.
create or replace function {schema}.finish_with_results(
    p_session bigint, p_ids bigint[], p_claims bigint[], p_took float8[], p_keep integer, p_values text[], p_for_s float8[]
) returns setof bigint
language plpgsql {pinned_joins} set enable_sort = off set enable_material = off as $fn$
declare
    v_now     timestamptz := clock_timestamp();
    v_acked   bigint[];
    v_gated   bigint[];
    v_started timestamptz[];
    v_admitted bigint[];
    v_tagged  {schema}.kept_tags[];
    v_has_child_workflow boolean;
begin
    if current_setting('transaction_isolation') <> 'read committed' then
        raise exception 'finish_with_results needs READ COMMITTED, not %', current_setting('transaction_isolation') using errcode = 'QS002';
    end if;
    select {failure_handlers.has_child_workflow(p_ids)} into v_has_child_workflow from {schema}.session s where s.id = p_session and s.closed_at is null;
    if not found then
        raise exception 'session % is closed', p_session using errcode = 'QS001';
    elsif v_has_child_workflow then  -- a child job always has a result, so it ends here
        perform {schema}.keep_sagas(p_session, p_ids, p_claims);
    end if;
    with gone as (
        delete from {schema}.job j
         where j.id = any (p_ids) and j.lease = p_session and j.claims = p_claims[array_position(p_ids, j.id)]
        returning {job_as_history}, j.gated, j.started_at, array_position(p_ids, j.id) as place),
    archived as (
        insert into {schema}.history (finished_at, started_at, result_until, steps, {history_columns})
        select v_now, v_now - make_interval(secs => p_took[g.place]), v_now + make_interval(secs => p_for_s[g.place]),
               {seam.steps_for_history(gone, g, p_ids, p_keep)},
               {g.history_columns}
          from gone g
         where p_keep > 0),
    stored_results as (
        insert into {schema}.result as r (job_id, value, exact, unset, stored_at, expires_at, owed_by, owed_claims)
        select g.id, {results.both_forms(p_values[g.place])},
               v_now, v_now + make_interval(secs => p_for_s[g.place]),
               case when p_values[g.place] = '' then p_session end, case when p_values[g.place] = '' then p_claims[g.place] end
          from gone g
         where p_values[g.place] is not null
            on conflict (job_id) do update
           set value = excluded.value, exact = excluded.exact, unset = excluded.unset, stored_at = excluded.stored_at, expires_at = excluded.expires_at)
    select coalesce(array_agg(g.id), '{}'), array_agg(g.id) filter (where g.gated), array_agg(g.started_at) filter (where g.gated),
           {core.tags_to_keep(g)}
      into v_acked, v_gated, v_started, v_tagged from gone g;
    {core.keep_tags(v_tagged)}
    if p_keep = 0 and 0 = any (p_for_s) then
        insert into {schema}.result (job_id, value, stored_at, expires_at, owed_by)
        select a.job_id, 'null', v_now, max(a.until), 0 from {schema}.awaited a
         where a.job_id = any (v_acked) and p_for_s[array_position(p_ids, a.job_id)] = 0 group by a.job_id
            on conflict do nothing;
    end if;
    {seam.done(v_acked, v_gated, v_started, v_now, false, v_admitted)}
    if cardinality(v_acked) < cardinality(p_ids) then
        return query
        update {schema}.result r
           set (value, exact, unset) = ({results.both_forms(o.value)}), owed_by = case when o.value = '' then 0 end
          from unnest(p_ids, p_claims, p_values) as o (id, claims, value)
         where r.job_id = o.id and r.owed_claims = o.claims and o.value is not null and o.id <> all (v_acked)
        returning r.job_id;
    end if;
    return query select unnest(v_acked);
end
$fn$;

-- mark_discarded: record that handlers without result_for returned values after their transactions had finished the jobs.
--
-- Params   p_ids, p_claims: the runs, as parallel arrays. A run that is not in the history is skipped.
-- Rights   those of its owner: a worker may only add to the history.
-- Index    history_id.
create or replace function {schema}.mark_discarded(p_ids bigint[], p_claims bigint[]) returns void
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
begin
    -- Planned with its values, so that it reads and locks only the days on which the jobs finished.
    execute 'update {schema}.history h set result_until = h.finished_at
              where h.id = any ($1) and h.finished_at = any ($3) and h.claims = $2[array_position($1, h.id)]
                and h.result_until is null'
      using p_ids, p_claims, {schema}.done_at(p_ids);
end
$fn$;

-- tell_awaited: notify the callers that are waiting for these jobs to finish. Internal.
--
-- Call it in the transaction that finishes the jobs, in a later statement than the delete, and only if anyone is
-- waiting. That check (`exists ... until > now`) is one probe of a usually empty index range.
-- Sends    one notification per waiter, on the waiter's channel, with the ids separated by commas.
create or replace function {schema}.tell_awaited(p_ids bigint[]) returns void
language plpgsql
set plan_cache_mode = force_generic_plan
as $fn$
begin
    perform pg_notify(w.waiter, string_agg(w.job_id::text, ','))
       from (select a.waiter, a.job_id, row_number() over (partition by a.waiter) / 300 as part  -- a payload has at most 8000 bytes
               from {schema}.awaited a
              where a.job_id = any (p_ids) and a.until > clock_timestamp()) w
      group by w.waiter, w.part;
end
$fn$;

-- await_results: read the status and results of jobs, and subscribe to a notification for each unfinished job. The call
-- itself never blocks.
--
-- Params   p_waiter: a channel on which you already `LISTEN`, or null to read without subscribing. p_for_s: how many
--          seconds the subscription lasts. Call again to renew it.
-- Returns  one row per id. `status` is null for an unknown job. If `busy` is true, the job is finishing and you may not
--          be notified, so call again immediately. A finished job also has `value` (JSON text, or null if no result is
--          stored), `kept_until` (if it has or had a result), `reason`, `last_error` and `attempts`. A done job has
--          a `reason` if its value was never stored: the remedy, result_for or set_result. A job whose result is owed
--          by a living worker counts as running.
-- Order    It subscribes, takes a lock that blocks finishing the job, and then reads the job. A transaction that
--          finishes the job later sees the subscription. If one is finishing it now, the lock is skipped and the row is
--          busy. No completion can therefore be missed. A run waits for at most this one statement, which commits
--          asynchronously.
-- Rights   those of its owner, so that producers and operators can wait without table privileges.
create or replace function {schema}.await_results(p_waiter text, p_ids bigint[], p_for_s float8)
returns table (id bigint, status text, busy boolean, value text, kept_until timestamptz, reason text, last_error text, attempts integer)
language plpgsql security definer
set search_path = pg_catalog, pg_temp {pinned_joins} as $fn$
#variable_conflict use_column
declare
    v_locked bigint[];
    v_ended  bigint[] := '{}';
begin
    if p_waiter is not null then
        -- An asynchronous commit is safe: a server crash that loses the subscription also drops the listener.
        perform set_config('synchronous_commit', 'off', true);
        insert into {schema}.awaited as a (job_id, waiter, until)
        select distinct i.id, p_waiter, clock_timestamp() + make_interval(secs => p_for_s) from unnest(p_ids) as i (id) order by 1
            on conflict (job_id, waiter) do update set until = excluded.until;
        select array_agg(l.id) into v_locked from (
            select j.id from {schema}.job j where j.id = any (p_ids) order by j.id for key share skip locked) l;
    end if;
    -- One statement reads all tables, because jobs move between them.
    for id, status, value, kept_until, reason, last_error, attempts in
        with known as materialized (
            select j.id, case when j.lease is null then 'queued' else 'running' end as status, null::text as value,
                   null::timestamptz as kept_until, null::text as reason, j.last_error, j.attempts, 1 as rank
              from {schema}.job j where j.id = any (p_ids)
            union all
            select d.id, d.status, null, null, d.reason, d.last_error, d.attempts, 2
              from {schema}.dead_letter d where d.id = any (p_ids)
            union all
            select r.job_id,
                   case when r.owed_by > 0 and (select s.closed_at is null from {schema}.session s where s.id = r.owed_by)
                        then 'running' else 'done' end,
                   case when r.owed_by is not null then null
                        when strpos(r.exact::text, chr(92) || 'u0000') > 0 then r.exact::text else r.value::text end,
                   case when r.owed_by is null then r.expires_at end,
                   case when r.owed_by is null then null when r.owed_claims is null then 'result_for' else 'set_result' end,
                   null, null, 3
              from {schema}.result r where r.job_id = any (p_ids) and r.expires_at > clock_timestamp())
        select distinct on (s.id) s.id, s.status, s.value, s.kept_until, s.reason, s.last_error, s.attempts
          from (table known
                union all
                select h.id, 'done', null, nullif(h.result_until, h.finished_at),
                       case when h.result_until = h.finished_at then 'result_for' end, h.last_error, h.attempts, 4
                  from {schema}.done_jobs(array(select unnest(p_ids) except select k.id from known k)) h
                union all  -- otherwise a caller that has seen the job would assume that it succeeded
                select x.id, 'cancelled', null, null, 'deleted', null, null, 5
                  from {schema}.deleted_job x where x.id = any (p_ids) and x.cancelled
                union all
                select unnest(p_ids), null, null, null, null, null, null, 6) s
         order by s.id, s.rank
    loop
        busy := false;
        if status in ('queued', 'running') then
            busy := p_waiter is not null and id <> all (coalesce(v_locked, '{}'));
        else
            v_ended := v_ended || id;
        end if;
        return next;
    end loop;
    if p_waiter is not null and v_ended <> '{}' then
        delete from {schema}.awaited a where a.job_id = any (v_ended) and a.waiter = p_waiter;
    end if;
end
$fn$;

-- result_note: the note of the unset fields in a job's result (core/model/unset_fields.py), or null. Internal.
--
-- It is volatile, so that it sees each result that await_results has returned in the same statement.
-- Rights   as await_results.
create or replace function {schema}.result_note(p_id bigint) returns text
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
begin
    return (select r.unset from {schema}.result r where r.job_id = p_id);
end
$fn$;

-- forget_awaited: stop waiting for jobs. Registrations that are left behind are removed when they are old.
create or replace function {schema}.forget_awaited(p_waiter text, p_ids bigint[]) returns void
language sql security definer set search_path = pg_catalog, pg_temp as $fn$
    select set_config('synchronous_commit', 'off', true);
    delete from {schema}.awaited a where a.job_id = any (p_ids) and a.waiter = p_waiter;
$fn$;
