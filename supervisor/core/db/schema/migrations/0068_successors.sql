-- 0068_successors: whether a successor supersedes the job that it waits for.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

-- true: another caller has replaced the parent. false: the parent has enqueued its own successor.
-- null: the child is no successor, or its caller is unknown.
alter table {schema}.job_after add column supersedes boolean;
