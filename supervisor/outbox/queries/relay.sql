-- read_outbox: read the pending events that were not read before. See outbox/sql/relay.sql.
select snapshot, late, id, part, topic, key, event_id, payload, headers, created_at, attempts, wait_s
  from {schema}.read_outbox(%(parts)s::smallint[], %(pos)s::bigint[], %(each)s, %(limit)s, %(open)s::text::xid8[],
                            %(since)s::text::xid8, %(most_late)s)


-- confirm_events: remove events from the outbox that the broker has confirmed. See outbox/sql/relay.sql.
--
-- Returns  how many were removed.
select count(*)
  from {schema}.confirm_events(%(relay)s, %(parts)s::smallint[], %(tokens)s::bigint[], %(ids)s::bigint[], %(keep)s,
                               %(keep_payload)s)
