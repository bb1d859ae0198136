-- 0066_unused_columns: remove the columns that only supervisors of release 0.10.0 and earlier read.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

alter table {schema}.migration drop column as_release, drop column skipped_0_6;

-- Nothing reads this column, but release 0.11.0 still writes it.
alter table {schema}.key_priority alter column until set default 'infinity';
