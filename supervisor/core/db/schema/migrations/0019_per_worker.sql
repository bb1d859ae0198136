-- 0019_per_worker: a limit of a queue within each worker.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

-- The most jobs of the queue that one worker runs at a time; null: no limit.
alter table {schema}.queue
    add column max_per_worker integer,
    add constraint queue_max_per_worker_check check (max_per_worker between 1 and 1000);
