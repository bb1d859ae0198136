-- 0059_inferred_replay: record until when supervisors with inferred replay may have run jobs (note_release).
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

insert into {schema}.past_release values ('0.10', clock_timestamp());
