-- 0042_domains: the checks of job as domains. They refuse the same rows, under the same names.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.
--
-- The server parses the checks of a table in every statement that writes it, but keeps those of a domain. The columns
-- keep their types: the one check that is left only casts them, and a cast that fails raises the error. It is
-- `not valid` so that the table is not read while it is locked.
create domain {schema}.job_time as timestamptz
    constraint job_times_check check (value between '1970-01-01 00:00:00+00' and '9999-12-31 00:00:00+00');
create domain {schema}.job_name as text collate "C" constraint job_names_check check (octet_length(value) between 1 and 128);
create domain {schema}.job_unique_key as text collate "C"
    constraint job_unique_key_check check (octet_length(value) between 1 and 1024);
create domain {schema}.job_json_bytes as integer constraint job_size_check check (value <= 67108864);
create domain {schema}.job_priority as smallint
    constraint job_priority_check check (value between -100 and 100 or value between 900 and 1100);
create domain {schema}.job_timeout as interval constraint job_timeout_check check (value > interval '0');
create domain {schema}.job_count as integer constraint job_counts_check check (value between 0 and 1073741824);
create domain {schema}.job_max_attempts as integer constraint job_counts_check check (value >= 1);
create domain {schema}.job_max_crashes as integer constraint job_counts_check check (value >= 0);
create domain {schema}.job_claims as bigint constraint job_counts_check check (value between 0 and 4611686018427387904);

alter table {schema}.job
    drop constraint if exists job_times_check,
    drop constraint if exists job_names_check,
    drop constraint if exists job_unique_key_check,
    drop constraint if exists job_size_check,
    drop constraint if exists job_priority_check,
    drop constraint if exists job_timeout_check,
    drop constraint if exists job_counts_check,
    add constraint job_values_check check (num_nulls(
        run_at::{schema}.job_time, created_at::{schema}.job_time, started_at::{schema}.job_time,
        cancel_at::{schema}.job_time, unknown_since::{schema}.job_time,
        queue::{schema}.job_name, kind::{schema}.job_name, unique_key::{schema}.job_unique_key,
        (pg_column_size(payload) + pg_column_size(headers))::{schema}.job_json_bytes,
        priority::{schema}.job_priority, timeout::{schema}.job_timeout,
        attempts::{schema}.job_count, crashes::{schema}.job_count, max_attempts::{schema}.job_max_attempts,
        max_crashes::{schema}.job_max_crashes, claims::{schema}.job_claims) is not null) not valid;
