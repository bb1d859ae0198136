-- The SQL for stack traces that is pasted into core functions (core/db/schema/functions/seams.sql).


-- erase(ids): delete the stack traces of these jobs.
delete from {schema}.stack s where s.job_id = any ($ids);


-- prune(now): delete old requests and answers.
delete from {schema}.stack s where s.at < $now - interval '1 minute';
