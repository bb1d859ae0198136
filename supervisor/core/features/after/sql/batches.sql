-- Batches: a group of jobs, and a callback job that has all of them as prerequisites.

-- enqueue_batch: enqueue a group of jobs, and a callback job that runs when all of them have finished.
--
-- Params   jobs: as in `enqueue_many`, and may be empty. callback: the job that runs last, in the same format. Its
--          `after_failed` defaults to `run`, and it also waits for the jobs in its own `after`. parents: the ids of any
--          number of already enqueued jobs that belong to the group.
-- Returns  one row per element of `jobs`, as `enqueue_many` does, and a row with `ord` 0 for the callback.
-- Rights   as enqueue.
create or replace function {schema}.enqueue_batch(jobs jsonb, callback jsonb, parents bigint[] default '{}')
returns table (ord integer, id bigint, created boolean)
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
#variable_conflict use_column
declare
    v_problem  text;
    v_after    bigint[] := coalesce(enqueue_batch.parents, '{}');
    v_callback record;
    c_caller   constant text := enqueue_batch.callback #>> array['headers', {caller_header}];
begin
    if jsonb_typeof(enqueue_batch.callback) is distinct from 'object' then
        raise exception 'callback must be a JSON object, not %', coalesce(jsonb_typeof(enqueue_batch.callback), 'null') using errcode = '22023';
    end if;
    if c_caller is not null then
        enqueue_batch.callback := enqueue_batch.callback #- array['headers', {caller_header}];
    end if;
    enqueue_batch.callback := {schema}.completed_one(enqueue_batch.callback, 'callback: ');
    perform {schema}.reject_unknown(jsonb_build_array(enqueue_batch.callback));
    v_problem := {schema}.type_problem(enqueue_batch.callback);
    if v_problem is null then
        v_problem := {schema}.problem(enqueue_batch.callback);
    end if;
    if v_problem is null then
        select n.*, {x.unique_and_extra_values} into v_callback
          from {schema}.new_job(enqueue_batch.callback, clock_timestamp()) n, jsonb_to_record(enqueue_batch.callback) as x ({unique_and_extra_record});
        v_problem := {schema}.parents_problem(v_callback.after);
    end if;
    if v_problem is not null then
        raise exception 'callback: %', v_problem using errcode = '22023';
    end if;
    v_problem := case when array_position(v_after, null) is not null then 'parents must not hold null'
                      else replace({schema}.parents_problem(v_after), 'after:', 'parents:') end;
    if v_problem is not null then
        raise exception '%', v_problem using errcode = '22023';
    end if;
    if v_callback.unique_key is not null and v_callback.on_conflict = any ({replacing}) then
        -- Serialize the transactions that give existing jobs new prerequisites.
        perform {schema}.order_links();
    end if;

    v_after := v_after || coalesce(v_callback.after, '{}');
    for ord, id, created in select m.ord, m.id, m.created from {schema}.enqueue_many(enqueue_batch.jobs) m loop
        v_after := v_after || id;
        return next;
    end loop;
    v_callback.after := v_after;
    v_callback.after_failed := coalesce(v_callback.after_failed, 'run');
    select 0, a.id, a.created into ord, id, created from {schema}.add_job(null, v_callback) a;
    if created and c_caller is not null then
        perform {schema}.record_enqueue(array[id], c_caller);
    end if;
    if c_caller is not null and v_callback.on_conflict = any ({replacing}) then
        perform {schema}.mark_own_successors(array[id], c_caller);
    end if;
    return next;
end
$fn$;
