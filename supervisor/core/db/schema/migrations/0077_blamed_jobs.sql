-- 0077_blamed_jobs: the jobs whose success ends a quarantine that a SIGKILL from outside has begun.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

-- blamed_until is the expires_at of that kill. A later kill moves expires_at past it, also if release 0.11 writes the
-- row, and the jobs then no longer count. An earlier expires_at means that the quarantine was ended early.
alter table {schema}.quarantine add column blamed bigint[], add column blamed_until timestamptz;
