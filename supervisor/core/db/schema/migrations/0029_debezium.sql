-- 0029_debezium: events can leave through the write-ahead log, which Debezium reads (functions/105_debezium.sql).
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

-- What Debezium captures. The statement that inserts a row also deletes it, so only the log keeps the event.
create table {schema}.outbox_log (
    -- The key keeps the delete small in the log, and allows it under a publication for all tables.
    id      bigint primary key,
    topic   text   not null,
    -- JSON text; see kafka_message.
    message text   not null
) with (
    autovacuum_vacuum_scale_factor = 0,
    autovacuum_vacuum_threshold = 5000,
    autovacuum_vacuum_cost_delay = 0
);

-- What the connector's heartbeat writes: one row, or none if no connector has run.
create table {schema}.outbox_connector (
    only_row     boolean     primary key default true check (only_row),
    -- The name of its replication slot, and of its publication.
    name         text        not null,
    beat_at      timestamptz not null,
    -- Where the log ended at probe_at. When the slot has confirmed this place, probe_at becomes confirmed_at.
    probe_lsn    pg_lsn      not null,
    probe_at     timestamptz not null,
    -- The broker has all that was committed before this time. Null until the first confirmation.
    confirmed_at timestamptz
) with (fillfactor = 20, autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 500);

-- While a row is here, relays read nothing: their events would overtake those that the slot has yet to deliver.
create table {schema}.outbox_handover (
    slot text primary key,
    -- The place that the slot must confirm. A later transaction sets it, so it lies after the commit of this row.
    lsn  pg_lsn
);
