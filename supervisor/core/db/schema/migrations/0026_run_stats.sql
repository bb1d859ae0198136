-- 0026_run_stats: how many runs ended in which way, how long they took and how long they waited, by queue and kind.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

-- Supervisors add what their workers have counted to one row of each period. So a chart of a month reads about as many
-- rows as a chart of two hours, and none reads a job.
create table {schema}.run_stats (
    -- The row covers period_s seconds from `at` on.
    period_s integer          not null,
    at       timestamptz      not null,
    queue    text collate "C" not null,
    kind     text collate "C" not null,
    done     bigint           not null,
    failed   bigint           not null,
    crashed  bigint           not null,
    dead     bigint           not null,
    -- The seconds of all runs together, and the runs in each bucket of the metric job_run_seconds.
    run_s    float8           not null,
    runs     bigint[]         not null,
    -- The same for job_wait_seconds.
    wait_s   float8           not null,
    waits    bigint[]         not null,
    primary key (period_s, at, queue, kind)
) with (fillfactor = 50, autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000);
