-- 0063_backfill: the runs of a backfill that wait for their schedule's unique key, and when a timing changed.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

create table {schema}.backfill_turn (
    job_id     bigint primary key,
    unique_key text collate "C" not null,
    tick       timestamptz not null
);
create index backfill_turn_order on {schema}.backfill_turn (unique_key, tick, job_id);

-- When its cron expression or time zone was last changed.
alter table {schema}.schedule add column retimed_at timestamptz;
