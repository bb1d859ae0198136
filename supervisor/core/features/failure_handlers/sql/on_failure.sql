-- on_failure handlers. The job that runs one is enqueued when another job is dead. Unlike when_dead, it blocks
-- nothing.
--
-- What must hold   Nothing in the dead job's data can make this enqueue fail, or that job could never finish.
--                  Nothing waits for it, so it does not get the header of a when_dead job (when_dead.sql).

-- add_alerts: enqueue the on_failure jobs of jobs that have just died. Internal; called by bury_jobs and bury_finished.
--
-- Headers  The new job inherits the dead job's tags and headers (passed_on). Each of the two jobs gets the other's id.
-- Rights   those of its owner: a worker may not add rows to job.
create or replace function {schema}.add_alerts(p_ids bigint[]) returns void
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_joins} as $fn$
declare
    v_dead_ids  bigint[];
    v_handlers  jsonb;
    v_added_ids bigint[];
begin
    select array_agg(d.id order by d.id), jsonb_agg(f.job -> 'on_failure' order by d.id) into v_dead_ids, v_handlers
      from {schema}.dead_letter d join {schema}.follow_up f on f.kind = d.kind and f.job ? 'on_failure'
     where d.id = any (p_ids) and d.status = 'dead' and not {failure_handlers.is_cleanup_skipped(d)};
    if v_dead_ids is null then
        return;
    end if;
    -- The payloads are written afterwards, because with the steps they may exceed the limit of an enqueue.
    v_added_ids := array(select a.id from {schema}.enqueue_many(jsonb_path_query_array(v_handlers, '$[*].job')) a order by a.ord);
    with filled as (
        update {schema}.job j
           set payload = jsonb_build_object(v_handlers -> (n.ord::integer - 1) ->> 'parameter', {schema}.as_ended(d)),
               tags = tsvector_to_array(array_to_tsvector(j.tags || d.tags)),
               headers = jsonb_build_object({on_failure_of_header}, d.id) || {schema}.passed_on(d.headers) || {failure_handlers.root_for_handler(d)}
          from unnest(v_dead_ids, v_added_ids) with ordinality as n (dead, added, ord)
          join {schema}.dead_letter d on d.id = n.dead
         where j.id = n.added
        returning d.id as dead, j.id as added)
    update {schema}.dead_letter d
       set headers = coalesce(d.headers, '{}') || jsonb_build_object({on_failure_header}, jsonb_build_object('id', f.added, 'claims', d.claims))
      from filled f where d.id = f.dead;
    perform {schema}.record_failures('on_failure', v_dead_ids, v_added_ids);
end
$fn$;
