-- 0021_added_schedules: schedules that an application adds while the service runs.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

-- When an application added the entry; null: a handler declares it. For an added entry, `options` has all options of
-- its jobs, and the columns from queue to unique_key are for display only.
alter table {schema}.schedule add column added_at timestamptz;

-- There may be thousands of entries, and each supervisor looks for due ones every second.
create index schedule_next on {schema}.schedule (next_at) where retired_at is null and paused_at is null;
