-- Alerts (on_failure): a job that is added when another one is dead. Unlike a follow-up, it holds nothing up.
--
-- What must hold   Adding an alert cannot fail over what the dead job holds, because that job could not end then.
--                  Nothing waits for an alert, so it lacks the header of a follow-up.

-- add_alerts: add the alerts of jobs that have just entered the dead letters. Internal; called by bury_jobs and bury_finished.
--
-- Headers  The alert gets those of the job, apart from the queue's own, and its tags. The two name each other.
-- Rights   those of its owner: a worker may not add rows to job.
create or replace function {schema}.add_alerts(p_ids bigint[]) returns void
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_joins} as $fn$
declare
    v_dead   bigint[];
    v_alerts jsonb;
    v_added  bigint[];
begin
    select array_agg(d.id order by d.id), jsonb_agg(f.job -> 'on_failure' order by d.id) into v_dead, v_alerts
      from {schema}.dead_letter d join {schema}.follow_up f on f.kind = d.kind and f.job ? 'on_failure'
     where d.id = any (p_ids) and d.status = 'dead';
    if v_dead is null then
        return;
    end if;
    -- The payloads are written afterwards: with the steps, they may be larger than a producer's.
    v_added := array(select a.id from {schema}.enqueue_many(jsonb_path_query_array(v_alerts, '$[*].job')) a order by a.ord);
    with filled as (
        update {schema}.job j
           set payload = jsonb_build_object(v_alerts -> (n.ord::integer - 1) ->> 'parameter', {schema}.as_ended(d)),
               tags = tsvector_to_array(array_to_tsvector(j.tags || d.tags)),
               headers = jsonb_build_object({alert_of_header}, d.id) || {schema}.passed_on(d.headers)
          from unnest(v_dead, v_added) with ordinality as n (dead, added, ord)
          join {schema}.dead_letter d on d.id = n.dead
         where j.id = n.added
        returning d.id as dead, j.id as added)
    update {schema}.dead_letter d
       set headers = coalesce(d.headers, '{}') || jsonb_build_object({alert_header}, jsonb_build_object('id', f.added, 'claims', d.claims))
      from filled f where d.id = f.dead;
end
$fn$;
