-- 0065_scan_positions: where two scans continue, so that they do not read the dead rows that an old snapshot keeps.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

-- Of an offered message: the ids of the next messages of its topic, in order.
alter table {schema}.message add column next_ids bigint[];
create index concurrently message_latest_offer on {schema}.message (job_id, topic, step) where not taken and step is not null;

-- Of a row with the gate -1: how far key_mark and key_bound have been pruned.
alter table {schema}.key_mark add column marks_to tid, add column bounds_to tid;
