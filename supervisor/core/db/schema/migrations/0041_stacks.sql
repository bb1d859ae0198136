-- 0041_stacks: questions where a running job is, and their answers.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

create table {schema}.stack (
    job_id bigint      not null,
    claims bigint      not null,
    at     timestamptz not null default clock_timestamp(),
    -- null: this row is a question. An answer is JSON with files and source lines, and has nothing of the job's data.
    answer text
);
create index stack_job on {schema}.stack (job_id, at);
alter table {schema}.stack replica identity full;  -- without a key, a publication of all tables would refuse deletes
