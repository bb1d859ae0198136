-- 0055_published_roots: deletes from partitioned tables reach a subscriber with publish_via_partition_root.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

-- Such a publication announces the replica identity of the parent table, and not that of the partition.
alter table {schema}.history replica identity full;
alter table {schema}.outbox_sent replica identity full;
