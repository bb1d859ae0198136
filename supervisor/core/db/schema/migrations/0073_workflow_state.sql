-- 0073_workflow_state: the value that a workflow last passed to `job.set_state`.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

-- It is not called `state`, which would be ambiguous in queries that join the view jobs with a table of their own.
alter table {schema}.job add column workflow_state jsonb;
alter table {schema}.dead_letter add column workflow_state jsonb;
alter table {schema}.history add column workflow_state jsonb;
