-- 0057_child_jobs: a child job's result reaches its workflow unchanged, and a saga can compensate its child jobs.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

-- The result as a step would record it, if `value` may lose something, such as the order of keys. Only for child jobs.
alter table {schema}.result add column exact json;

-- For a gather: the member already held the unique key, so the workflow has not enqueued it.
alter table {schema}.job_after add column joined boolean;
