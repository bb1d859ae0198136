-- 0048_filters: indexes that give the jobs of a kind, a queue or a key in the order of ids.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

-- Each has a collation or an expression that only find_jobs uses, so no other statement chooses it. The order of (id + 0)
-- keeps find_jobs from the primary key. In the history the condition does that: a partial index gives no statistics.
create index concurrently job_by_kind on {schema}.job (kind collate "POSIX", (id + 0));
create index concurrently dead_letter_by_kind on {schema}.dead_letter (kind collate "POSIX", (id + 0));
create index concurrently dead_letter_by_queue on {schema}.dead_letter (queue collate "POSIX", (id + 0));
create index concurrently dead_letter_by_key on {schema}.dead_letter ((unique_key || ''), (id + 0)) where unique_key || '' is not null;
create index concurrently gated_by_order on {schema}.gated ((ordering_key || ''), (job_id + 0)) where ordering_key || '' is not null;
create index concurrently gated_by_concurrency on {schema}.gated ((concurrency_key || ''), (job_id + 0)) where concurrency_key || '' is not null;
create index concurrently gated_by_rate on {schema}.gated ((rate_key || ''), (job_id + 0)) where rate_key || '' is not null;
-- The other partitions get these two when their day is over (index_day), so that no acknowledgement pays for them.
create index concurrently history_default_by_kind on {schema}.history_default ((kind || ''), id) where kind || '' is not null;
create index concurrently history_default_by_queue on {schema}.history_default ((queue || ''), id) where queue || '' is not null;
-- It is built last, so find_jobs takes it as the sign for all.
create index concurrently history_by_key on {schema}.history ((unique_key || ''), id) where unique_key || '' is not null;
