-- on_failure handlers. An "alert" is the job that runs one when another job is dead. Unlike when_dead, it blocks
-- nothing.
--
-- What must hold   Nothing in the dead job's data can make this enqueue fail, or that job could never finish.
--                  Nothing waits for an alert, so it does not get the header of a follow-up (when_dead.sql).

-- add_alerts: enqueue the alerts of jobs that have just become dead. Internal; called by bury_jobs and bury_finished.
--
-- Headers  The alert inherits the job's tags and its headers (passed_on). Each of the two jobs gets the other's id.
-- Rights   those of its owner: a worker may not add rows to job.
create or replace function {schema}.add_alerts(p_ids bigint[]) returns void
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_joins} as $fn$
declare
    v_dead_ids  bigint[];
    v_alerts    jsonb;
    v_alert_ids bigint[];
begin
    select array_agg(d.id order by d.id), jsonb_agg(f.job -> 'on_failure' order by d.id) into v_dead_ids, v_alerts
      from {schema}.dead_letter d join {schema}.follow_up f on f.kind = d.kind and f.job ? 'on_failure'
     where d.id = any (p_ids) and d.status = 'dead' and not {failure_handlers.is_cleanup_skipped(d)};
    if v_dead_ids is null then
        return;
    end if;
    -- The payloads are written afterwards, because with the steps they may exceed the limit of an enqueue.
    v_alert_ids := array(select a.id from {schema}.enqueue_many(jsonb_path_query_array(v_alerts, '$[*].job')) a order by a.ord);
    with filled as (
        update {schema}.job j
           set payload = jsonb_build_object(v_alerts -> (n.ord::integer - 1) ->> 'parameter', {schema}.as_ended(d)),
               tags = tsvector_to_array(array_to_tsvector(j.tags || d.tags)),
               headers = jsonb_build_object({alert_of_header}, d.id) || {schema}.passed_on(d.headers)
          from unnest(v_dead_ids, v_alert_ids) with ordinality as n (dead, added, ord)
          join {schema}.dead_letter d on d.id = n.dead
         where j.id = n.added
        returning d.id as dead, j.id as added)
    update {schema}.dead_letter d
       set headers = coalesce(d.headers, '{}') || jsonb_build_object({alert_header}, jsonb_build_object('id', f.added, 'claims', d.claims))
      from filled f where d.id = f.dead;
    perform {schema}.record_failures('on_failure', v_dead_ids, v_alert_ids);
end
$fn$;
