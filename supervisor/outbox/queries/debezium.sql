-- debezium_state: read which way events take, and the state of the connector.
--
-- Returns  one row, with the fields of DebeziumState; none if nothing is set up for Debezium.
select n.name, m.name is not null, h.slot is not null and m.name is null, m.max_bytes,
       {schema}.log_problem(n.name), s.wal_status, coalesce(s.active, false),
       case when not pg_is_in_recovery() then (pg_current_wal_lsn() - s.restart_lsn)::bigint end,
       extract(epoch from clock_timestamp() - c.beat_at)::float8,
       extract(epoch from clock_timestamp() - coalesce(c.confirmed_at, c.probe_at))::float8,
       c.confirmed_at is not null,
       exists (select from pg_catalog.pg_publication p join pg_catalog.pg_publication_rel r on r.prpubid = p.oid
                where p.pubname = n.name and p.pubupdate and r.prrelid = '{schema}.outbox_connector'::regclass),
       current_setting('wal_level')
  from coalesce((select m.name from {schema}.debezium_mode() m),
                (select min(h.slot) from {schema}.outbox_handover h),
                (select p.pubname::text
                   from pg_catalog.pg_publication p join pg_catalog.pg_publication_rel r on r.prpubid = p.oid
                  where r.prrelid = '{schema}.outbox_log'::regclass
                  order by p.pubname in (select c.name from {schema}.outbox_connector c) desc, p.oid limit 1),
                (select c.name from {schema}.outbox_connector c
                   join pg_catalog.pg_replication_slots s on s.slot_name = c.name)) as n (name)
  left join {schema}.debezium_mode() m on true
  left join {schema}.outbox_handover h on h.slot = n.name
  left join {schema}.outbox_connector c on c.name = n.name
  left join pg_catalog.pg_replication_slots s on s.slot_name = n.name and s.database = current_database()
 where n.name is not null


-- debezium_server: read what the connector's configuration depends on.
select current_database()::text, current_setting('wal_level')
