-- 0052_isolation: the quarantined kinds, and whether this schema has skipped release 0.6.0.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

create table {schema}.quarantine (
    kind       text collate "C" primary key,
    -- why a worker was last killed: timeout or crash
    cause      text        not null,
    period_s   float8      not null,
    -- Every kill moves it, so it also identifies the last kill.
    expires_at timestamptz not null,
    -- whether a run has ended normally since that kill
    has_run    boolean     not null default false
);

-- Only the row of version 1 has a value (expected_release.py).
alter table {schema}.migration add column skipped_0_6 boolean;
update {schema}.migration set skipped_0_6 = current_setting('pg_supervisor.skipped_0_6', true) = 'true' where version = 1;
