-- 0067_own_delay: a delay that a provider has asked of one job only.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

-- Whether not_before is from a response's Retry-After, and so is no report of an outage.
alter table {schema}.need_job add column is_own_delay boolean not null default false;
