-- The SQL for the Celery layer that is pasted into core functions (core/db/schema/functions/seams.sql).


-- erase(ids): delete the stored states of these tasks. The jobs must still exist.
if exists (select from {schema}.celery_state s order by s.key) then  -- the label of a task: celery/message.py
    delete from {schema}.celery_state s where s.key = any (array(
        select 'celery-task-meta-' || substr(label, length('celery:') + 1)
          from {schema}.jobs_of($ids) j, unnest(j.tags || j.unique_key) label
         where starts_with(label, 'celery:')));
end if;


-- prune(now, limit): the retention task for expired task states.
when 'celery' then
    delete from {schema}.celery_state s where s.ctid = any (array(
        select x.ctid from {schema}.celery_state x where x.expires_at < $now order by x.expires_at limit $limit for update skip locked));
