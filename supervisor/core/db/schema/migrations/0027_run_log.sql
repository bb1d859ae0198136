-- 0027_run_log: what handlers have logged.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

-- One row for each run that has logged something. The worker replaces it while the run goes on. It refers to no other
-- table, so writing it never waits for a job, and no job waits for it.
create table {schema}.run_log (
    job_id     bigint      not null,
    -- The token of the run. The attempt cannot identify a run: snoozes and retries repeat that number.
    claims     bigint      not null,
    expires_at timestamptz not null,
    -- How many lines the run has logged, also those that are left out.
    logged     bigint      not null,
    attempt    integer     not null,
    worker     text        not null,
    -- A JSON array, perhaps encrypted. It is text, because lines may contain what jsonb refuses.
    lines      text        not null,
    primary key (job_id, claims)
) with (autovacuum_vacuum_scale_factor = 0.02, autovacuum_vacuum_threshold = 1000);
create index run_log_expires on {schema}.run_log (expires_at);
