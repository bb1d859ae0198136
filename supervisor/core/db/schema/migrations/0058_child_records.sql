-- 0058_child_records: a compensation can ask about a child job that the history no longer has.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

-- For a gather whose compensation needs it: the member as it was enqueued (record_children).
alter table {schema}.job_after add column member jsonb;
