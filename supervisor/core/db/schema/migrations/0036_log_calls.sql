-- 0036_log_calls: which logs are copies of each other, so that they are erased together.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

-- The same number for all jobs of one call of a batch handler. null: the job ran alone.
alter table {schema}.run_log add column call_id bigint;
create index concurrently run_log_call on {schema}.run_log (call_id) where call_id is not null;
