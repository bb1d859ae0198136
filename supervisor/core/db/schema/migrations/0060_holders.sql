-- 0060_holders: the kind of a finished job that holds a unique key, and how long a job has lacked a dependency.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

-- null: an earlier release has stored the row.
alter table {schema}.unique_hold add column kind text;

alter table {schema}.need_job
    -- When the job first lacked the need, counted from the need's last success. null: it has only been held.
    add column first_at timestamptz,
    -- Whether it has lacked the need again although other jobs had succeeded meanwhile.
    add column works_for_others boolean not null default false;
