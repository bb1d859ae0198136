-- The SQL for the Celery layer that is pasted into core functions (core/db/schema/functions/seams.sql).


-- erase(ids): delete the stored states of these tasks. The jobs, or their kept tags, must still exist.
if exists (select from {schema}.celery_state s order by s.key) then  -- the label of a task: celery/message.py
    delete from {schema}.celery_state s where s.key = any (array(
        select {celery.state_key(l.label)}
          from (select unnest(j.tags || j.unique_key) from {schema}.jobs_of($ids) j
                 union all select k.task_label from {schema}.kept_tags k where k.job_id = any ($ids)) as l (label)
         where starts_with(l.label, 'celery:')));
end if;


-- state_key(label): the key of the stored state of the task with this label.
'celery-task-meta-' || substr($label, length('celery:') + 1)


-- label(key, tags): the label of a task, or null for any other job. The condition saves most jobs a call.
case when strpos(concat($key, $tags), 'celery:') > 0 then {schema}.celery_label($key, $tags) end


-- kept_states(ids): those of these jobs in kept_tags whose tasks have a stored state, and when it expires.
select k.job_id, s.expires_at from {schema}.kept_tags k
 cross join lateral (select x.expires_at from {schema}.celery_state x where x.key = {celery.state_key(k.task_label)} offset 0) s
 where k.job_id = any ($ids)


-- prune(now, limit): the retention task for expired task states.
when 'celery' then
    delete from {schema}.celery_state s where s.ctid = any (array(
        select x.ctid from {schema}.celery_state x where x.expires_at < $now order by x.expires_at limit $limit for update skip locked));
