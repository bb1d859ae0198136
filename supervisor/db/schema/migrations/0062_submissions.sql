-- 0062_submissions: the dashboard's forms that have been carried out, and the kinds of each failure.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

create table {schema}.submission (
    -- A digest of the page's random id and of the form's fields.
    key    text collate "C" primary key,
    at     timestamptz not null default clock_timestamp(),
    -- What the dashboard has answered. null: a command of several transactions has not finished.
    answer jsonb
);
create index submission_at on {schema}.submission (at);

create index concurrently failed_job_kinds on {schema}.failed_job (failure, kind);
