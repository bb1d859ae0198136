-- Deleting jobs. A feature with per-job rows erases them in the seam `deleted`. tests/db/test_delete.py searches all
-- tables for what is left.

-- forget_notes: delete the timers that mention deleted jobs, or keys that only they had. Internal; called by
-- delete_job.
--
-- Params   p_gates: the rows that the jobs had in gated.
-- Keys     A concurrently enqueued job may have its gate checked before this commits, while the deleted job still holds
--          the key. A due timer is therefore deleted only under its key's lock, which postpones that check. The
--          server's lock table has a fixed size, so only a few keys are locked. Supervisors soon consume the remaining
--          timers.
-- Index    none: all timers are read.
create or replace function {schema}.forget_notes(p_ids bigint[], p_gates {schema}.gated[]) returns void
language plpgsql set plan_cache_mode = force_custom_plan as $fn$
declare
    c_max_locks   constant integer := 200;
    v_locks_left  integer := c_max_locks - (select count(*) from pg_locks l where l.pid = pg_backend_pid() and l.locktype = 'advisory');
    v_locked_keys text[];
    v_keys        text[];
begin
    with keys as materialized (
        select distinct k.gate, k.key from unnest(p_gates) g
         cross join lateral (values ({order_gate}, g.ordering_key), ({concurrency_gate}, g.concurrency_key),
                                    ({rate_gate}, g.rate_key)) as k (gate, key)
         where k.key is not null)
    select array(select k.gate || ':' || k.key from keys k),
           array(select k.gate || ':' || unnest({schema}.lock_keys(k.gate, array[k.key]))
                   from (select * from keys limit greatest(v_locks_left, 0)) k)
      into v_keys, v_locked_keys;
    delete from {schema}.gate_note n where n.ctid = any (array(
        select x.ctid from {schema}.gate_note x
         where case when x.gate in ({parents_gate}, {start_gate}, {turn_gate}) then split_part(x.key, ':', 1) = any (p_ids::text[])
                    when x.gate = {step_gate} then left(x.key, length({signal_prefix})) <> {signal_prefix}
                                                   and substr(x.key, length({job_prefix}) + 1) = any (p_ids::text[])
                    when x.gate || ':' || x.key <> all (v_keys) then false
                    when x.at <= clock_timestamp() and x.gate || ':' || x.key <> all (v_locked_keys) then false
                    when x.gate = {order_gate}
                    then not exists (select from {schema}.gated g where g.gate = {order_gate} and g.ordering_key = x.key offset 0)
                    when x.gate = {concurrency_gate}
                    then not exists (select from {schema}.gated g where g.gate = {concurrency_gate} and g.concurrency_key = x.key offset 0)
                    else not exists (select from {schema}.gated g where g.gate = {rate_gate} and g.rate_key = x.key offset 0) end
           for update skip locked));
end
$fn$;

-- delete_job: permanently delete jobs that are not running, with their steps, messages, streams, logs, results and
-- errors.
--
-- A queued job is cancelled first, with the usual effects of a cancellation. Only the id is kept, in `deleted_job`.
-- Returns  one row for each id that had any data. `deleted` is false if the job is running or was retried during the
--          call, in which case it is left unchanged.
-- Locks    those of the seam lock_for_delete, then queued jobs as in cancel_job, and then rows of dead_letter. It can
--          deadlock like cancel_job.
-- Rights   as retry_job.
create or replace function {schema}.delete_job(p_ids bigint[]) returns table (id bigint, deleted boolean)
language plpgsql security definer
set search_path = pg_catalog, pg_temp {pinned_joins} as $fn$
#variable_conflict use_column
declare
    v_queued     bigint[];
    v_buried     bigint[];
    v_busy       bigint[];
    v_ids        bigint[];
    v_gates      {schema}.gated[];
    v_has_timers boolean;
    v_errors     text[];
begin
    if current_setting('transaction_isolation') <> 'read committed' then
        raise exception 'delete_job needs READ COMMITTED, not %: it must see all that a job has written',
                        current_setting('transaction_isolation') using errcode = 'QS002';
    end if;
    {seam.lock_for_delete()}
    select coalesce(array_agg(q.id), '{}'), bool_or(q.gated or num_nonnulls(q.start_by, q.finish_by) > 0 or q.fair_key is not null)
      into v_queued, v_has_timers
      from (select j.id, j.gated, j.start_by, j.finish_by, j.fair_key from {schema}.job j where j.id = any (p_ids) and j.lease is null
             order by {schema}.key_of(j.id, j.unique_key) nulls first, j.id for update) q;
    v_buried := array(select d.id from {schema}.dead_letter d where d.id = any (p_ids) order by d.id for update);
    -- One statement reads all tables, because jobs that are not locked may move between them.
    with not_done as (
        select j.id from {schema}.job j where j.id = any (p_ids)
         union all select d.id from {schema}.dead_letter d where d.id = any (p_ids)),
    busy as (select l.id from not_done l except select unnest(v_queued || v_buried))
    select array(select b.id from busy b),
           array(select l.id from not_done l
                  union select h.id from {schema}.done_jobs(p_ids) h
                  union select x.job_id from {schema}.data_of(p_ids) x
                  union select k.job_id from {schema}.kept_tags k where k.job_id = any (p_ids)
                 except select b.id from busy b)
      into v_busy, v_ids;
    v_gates := array(select g from {schema}.gated g where g.job_id = any (v_ids));

    {seam.before_delete(v_ids, v_queued || v_buried)}
    perform {schema}.cancel_job(v_queued, null);
    execute 'with done as (delete from {schema}.history h
                            where h.id = any ($1) and cardinality($2) > 0 and h.finished_at = any ($2) returning h.last_error)
             select array(table done)'
       into v_errors using v_ids, {schema}.done_at(v_ids);
    with buried as (delete from {schema}.dead_letter d where d.id = any (v_ids) returning d.last_error)
    select v_errors || array(table buried) into v_errors;
    {seam.deleted(v_ids, v_errors)}
    delete from {schema}.failed_job f where f.job_id = any (v_ids);
    delete from {schema}.unique_hold u where u.job_id = any (v_ids);
    delete from {schema}.kept_tags k where k.job_id = any (v_ids);
    if v_has_timers or v_gates <> '{}' then
        perform {schema}.forget_notes(v_ids, v_gates);
    end if;

    delete from {schema}.deleted_job x where x.id = any (array(
        select o.id from {schema}.deleted_job o where o.at < now() - interval '7 days' order by o.at limit 10000));
    insert into {schema}.deleted_job (id, cancelled)
    select i.id, i.id = any (v_queued) or exists (select from {schema}.awaited a where a.job_id = i.id offset 0)
      from unnest(v_ids) as i (id)
        on conflict do nothing;
    return query select i.id, true from unnest(v_ids) as i (id) union all select i.id, false from unnest(v_busy) as i (id) order by 1;
end
$fn$;
