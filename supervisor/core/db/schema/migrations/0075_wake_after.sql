-- 0075_wake_after: a large workflow is not replayed for each signal, message or child job that arrives.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

-- Until then, arrivals do not wake the job while it has another open wait (wake_delay in signals_and_waking.sql).
alter table {schema}.job add column wake_after timestamptz;
