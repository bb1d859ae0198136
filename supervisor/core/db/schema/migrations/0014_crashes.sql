-- 0014_crashes: which claimed jobs had a slot; jobs that never start again after a crash.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.
--
-- had_slot: the worker had a free slot when it claimed the job. It has a meaning only while the job is leased. Most
-- claims in a busy queue leave it false. That is cheaper, because a change in a row's last column makes the WAL record
-- longer.
--
-- The new check allows max_crashes = 0. It is `not valid` so that the table is not read while it is locked; its rows
-- have passed a stricter check.
alter table {schema}.job
    add column had_slot boolean not null default false,
    drop constraint if exists job_counts_check,
    add constraint job_counts_check check (
        max_attempts >= 1 and least(max_crashes, attempts, crashes) >= 0 and greatest(attempts, crashes) <= 1073741824
        and claims between 0 and 4611686018427387904) not valid;
