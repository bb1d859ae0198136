-- 0043_as_release: the release whose behaviour the programs of this database expect (expected_release.py).
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

alter table {schema}.migration add column as_release text;
update {schema}.migration set as_release = nullif(current_setting('pg_supervisor.as_release', true), '');
