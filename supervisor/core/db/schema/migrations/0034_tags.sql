-- 0034_tags: labels by which jobs are found.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

-- Sorted, and each once. null: the job has none.
alter table {schema}.job add column tags text[] collate "C";
alter table {schema}.dead_letter add column tags text[] collate "C";
alter table {schema}.history add column tags text[] collate "C";

-- Only jobs with tags have entries, and no claim changes them. With fastupdate, one acknowledgement would have to
-- merge the entries of thousands of others. history_tags is built last, so find_jobs takes it as the sign for all three.
create index concurrently job_tags on {schema}.job using gin (tags) with (fastupdate = off) where tags is not null;
create index concurrently dead_letter_tags on {schema}.dead_letter using gin (tags) with (fastupdate = off) where tags is not null;
create index concurrently history_tags on {schema}.history using gin (tags) with (fastupdate = off) where tags is not null;
