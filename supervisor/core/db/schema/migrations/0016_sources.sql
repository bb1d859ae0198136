-- 0016_sources: an event from a broker is known by its source and its id together, as CloudEvents defines it.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.
--
-- Two producers may both count their events from 1. A row without a source matches its id from every source. Such rows
-- are older than this migration, or come from `first_seen`. For `inbox` only catalogs change, because a new key would
-- build an index on a large table.
alter table {schema}.inbox add column source text collate "C";

-- The events that `receive` and `park_received` note. `select ... from inbox` shows these rows too.
create table {schema}.inbox_received (
    -- The source is empty if the event names none. A source that is too long for an index is stored as a digest.
    primary key (consumer, event_id, source),
    constraint inbox_received_source_check check (octet_length(source) <= 512)
) inherits ({schema}.inbox) with (
    -- As for inbox.
    autovacuum_vacuum_scale_factor = 0.05,
    autovacuum_vacuum_insert_scale_factor = 0.2,
    autovacuum_vacuum_cost_delay = 0
);
create index inbox_received_seen on {schema}.inbox_received (seen_at);
