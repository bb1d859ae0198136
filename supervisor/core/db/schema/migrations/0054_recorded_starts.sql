-- 0054_recorded_starts: let a worker prefetch jobs that must not run twice.
--
-- recorded_kinds: the kinds of which the worker starts no job before job.had_slot is set (functions/043_starts.sql).
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

alter table {schema}.session add column recorded_kinds text[];
