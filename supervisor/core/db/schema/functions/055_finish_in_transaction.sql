-- Acknowledging a job in its handler's transaction, so that the handler's writes and the job's success commit together.

-- finish_job: acknowledge one job without a result, in its handler's transaction.
--
-- This is the single-job form of finish_with_results, whose array handling takes twice as long.
-- Moves    running -> done.
-- Params   as in work, for one job.
-- Raises   QS004 if the job's lease was lost, or the session is closed.
-- Locks    the job's row, until the handler's transaction ends.
-- Index    job_pkey, session_pkey.
create or replace function {schema}.finish_job(p_session bigint, p_id bigint, p_claims bigint, p_took float8, p_keep integer)
returns void
language plpgsql {pinned_scans} as $fn$
declare
    v_now timestamptz := clock_timestamp();
    g     record;
begin
    if current_setting('transaction_isolation') <> 'read committed' then
        raise exception 'finish_job needs READ COMMITTED, not %', current_setting('transaction_isolation') using errcode = 'QS002';
    end if;
    delete from {schema}.job j
     where j.id = p_id and j.lease = p_session and j.claims = p_claims
       and exists (select from {schema}.session s where s.id = p_session and s.closed_at is null)
    returning {job_as_history}, j.gated, j.started_at into g;
    if not found then
        perform {schema}.refuse_commit();
    end if;
    if p_keep > 0 then
        insert into {schema}.history (finished_at, started_at, {history_columns})
        values (v_now, v_now - make_interval(secs => p_took), {g.history_columns});
    end if;
    if g.tags is not null then
        perform {schema}.keep_tags(array[row(g.id, null, g.tags, g.unique_key)::{schema}.kept_tags], p_keep = 0);
    end if;
    {seam.done_in_transaction(p_id, g.gated, g.started_at)}
end
$fn$;

-- has_written: whether the current transaction has run a writing statement, outside of savepoints that were rolled back.
--
-- A transaction id does not tell. A row lock or such a savepoint leaves one, and a write through Citus or a foreign table
-- does not. But a writing statement keeps its table locked, even if it changes no row. `nextval` locks a sequence in the
-- same mode, and keeps that lock after a rollback.
-- Statements such as GRANT release their locks at once, so their rows are looked up in the catalogs. The counters
-- only select the catalogs to read, because they include the session's last few transactions.
create or replace function {schema}.has_written() returns boolean
language plpgsql as $fn$
declare
    v_catalog regclass;
    v_has_row boolean;
begin
    if exists (select from pg_catalog.pg_lock_status() l
                where l.pid = pg_backend_pid() and l.locktype in ('relation', 'object')
                  and l.mode not in ('AccessShareLock', 'RowShareLock', 'SIReadLock')
                  and (select c.relkind from pg_catalog.pg_class c where c.oid = l.relation) is distinct from 'S') then
        return true;
    elsif pg_current_xact_id_if_assigned() is null then
        return false;
    end if;
    for v_catalog in
        select c.oid from pg_catalog.pg_class c
         where c.oid < 16384 and c.relkind = 'r'
           and pg_stat_get_xact_tuples_inserted(c.oid) + pg_stat_get_xact_tuples_updated(c.oid) > 0
    loop
        if not has_table_privilege(v_catalog, 'select') then
            return true;
        end if;
        execute format('select exists (select from %s where age(xmin) <= 0)', v_catalog) into v_has_row;
        if v_has_row then
            return true;
        end if;
    end loop;
    return false;
end
$fn$;

-- finishes_jobs: whether the handler's transaction is to finish these jobs, which it does if it has written.
--
-- Params   p_session, p_ids, p_claims: as in work.
-- Raises   QS004 if the transaction has only read, and a lease was lost. Otherwise finishing the jobs checks that.
-- Index    job_pkey, session_pkey.
create or replace function {schema}.finishes_jobs(p_session bigint, p_ids bigint[], p_claims bigint[]) returns boolean
language plpgsql {pinned_scans} as $fn$
begin
    if {schema}.has_written() then
        return true;
    end if;
    if (select count(*) from {schema}.job j
         where j.id = any (p_ids) and j.lease = p_session and j.claims = p_claims[array_position(p_ids, j.id)]
           and exists (select from {schema}.session s where s.id = p_session and s.closed_at is null)) < cardinality(p_ids) then
        perform {schema}.refuse_commit();
    end if;
    return false;
end
$fn$;

-- bury_finished: mark a job dead after its handler's transaction finished it, because the handler then raised or was
-- interrupted.
--
-- Moves    done -> dead, with the reason 'committed'. The job gets no when_dead job and cannot be retried, because
--          either would compensate or repeat the committed transaction. The call is idempotent.
-- Params   p_job: the columns of dead_letter that the run, or the parent of its dead worker, knows. p_keep: as in work.
-- Rights   those of its owner: a worker may only add to the history.
create or replace function {schema}.bury_finished(p_job jsonb, p_keep integer) returns void
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
declare
    v_id   constant bigint := p_job ->> 'id';
    v_done jsonb;
begin
    delete from {schema}.history h where h.id = v_id and h.claims = (p_job ->> 'claims')::bigint
    returning jsonb_strip_nulls(to_jsonb(h)) into v_done;
    insert into {schema}.dead_letter
    select * from jsonb_populate_record(null::{schema}.dead_letter,
        jsonb_build_object('run_at', now(), 'created_at', now(), 'max_crashes', 0, 'errors', '[]'::jsonb,
                           'payload', '{}'::jsonb, 'headers', '{}'::jsonb,
                           'tags', (select k.tags from {schema}.kept_tags k where k.job_id = v_id)) || coalesce(v_done, '{}')
        || p_job || jsonb_build_object('status', 'dead', 'reason', 'committed', 'finished_at', clock_timestamp()))
     where v_done is not null or p_keep = 0
        on conflict do nothing;
    if found then
        delete from {schema}.result r where r.job_id = v_id;
        perform {schema}.note_failures(array[v_id], array[coalesce(p_job ->> 'kind', v_done ->> 'kind')], array[p_job ->> 'last_error'], true);
        perform {schema}.add_alerts(array[v_id]);
    end if;
end
$fn$;

-- refuse_commit: raise QS004, because a run has lost its lease.
--
-- The COMMIT of a handler's transaction is sent together with the statement that finishes the job or step, so only an
-- error can stop it.
create or replace function {schema}.refuse_commit() returns void
language plpgsql as $fn$
begin
    raise exception 'the run has lost the lease on its job, so the transaction of its handler is rolled back' using errcode = 'QS004';
end
$fn$;
