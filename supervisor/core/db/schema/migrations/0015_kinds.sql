-- 0015_kinds: which kinds the running supervisors have handlers for, and what these declare for their jobs.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

-- The kinds of one set of handlers, each with its options, valid until expires_at. During a deploy there are two rows.
-- functions/025_kinds.sql decides which one applies.
create table {schema}.handler_version (
    digest     text        primary key,
    kinds      jsonb       not null,
    first_seen timestamptz not null,
    expires_at timestamptz not null
) with (fillfactor = 50, autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 500);

-- The options for jobs that are added by the name of their kind. A kind has a row only if its handler declares options.
-- The rows stay while no supervisor runs.
create table {schema}.handler (
    kind    text  collate "C" primary key,
    options jsonb not null
) with (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 500);
