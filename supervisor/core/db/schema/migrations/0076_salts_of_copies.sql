-- 0076_salts_of_copies: a copy of the database under another name gets its own salt, for later ticks only.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

-- In the row of version 1: the name of the database that has chosen the salt. Each of the earlier salts applies to the
-- ticks before the time at the same position, the oldest first.
alter table {schema}.migration
    add column salt_database text, add column earlier_salts uuid[], add column earlier_salts_until timestamptz[];
update {schema}.migration set salt_database = current_database() where salt is not null;
