-- 0035_deleted: the ids of jobs that were deleted lately. Late log lines of them are dropped, and callers that wait for
-- them get an answer.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

create table {schema}.deleted_job (
    id        bigint primary key,
    at        timestamptz not null default clock_timestamp(),
    cancelled boolean not null  -- it had not ended, or a caller still waited for its end
);
create index deleted_job_at on {schema}.deleted_job (at);
