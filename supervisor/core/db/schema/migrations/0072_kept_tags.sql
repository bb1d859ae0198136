-- 0072_kept_tags: the tags of data that outlives its job, the tags of signals, and what inherited fair keys wait behind.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

create table {schema}.kept_tags (
    job_id     bigint primary key,
    -- When retention next checks whether any data of the job is left.
    check_at   timestamptz not null,
    tags       text[] collate "C" not null,
    -- What names the stored state of a Celery task.
    task_label text
);

create index kept_tags_check on {schema}.kept_tags (check_at);
create index kept_tags_tags on {schema}.kept_tags using gin (tags) with (fastupdate = off);

create table {schema}.lane_scan (
    queue      text not null,
    priority   smallint not null,
    -- The run_at of the lane's last due job without a fair_key. null: there was none.
    unkeyed_at timestamptz,
    -- The lane was read up to this run_at.
    read_to    timestamptz not null,
    -- When the whole lane has to be read again.
    expires_at timestamptz not null,
    primary key (queue, priority)
);

alter table {schema}.signal add column tags text[] collate "C";
create index concurrently signal_tags on {schema}.signal using gin (tags) with (fastupdate = off) where tags is not null;
