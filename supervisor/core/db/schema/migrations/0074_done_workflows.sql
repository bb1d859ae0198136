-- 0074_done_workflows: an index that gives the latest done workflows of a kind, for their summary.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

-- A job without steps gets no entry.
create index concurrently history_workflows on {schema}.history (kind, finished_at) where steps is not null;
