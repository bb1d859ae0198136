-- lead_parts: renew a relay's lease, and take free parts. See outbox/sql/relay.sql.
--
-- Returns  the parts, each with the seconds until the next lease of any relay expires.
select part, token, low, share,
       (select least(extract(epoch from min(r.expires_at) - statement_timestamp())::float8, %(lease_s)s::float8)
          from {schema}.relay r where r.id <> %(relay)s::bigint and r.expires_at > statement_timestamp())
  from {schema}.lead_parts(%(relay)s::bigint, %(name)s::text, %(host)s::text, %(pid)s::integer, %(version)s::text,
                           %(broker)s::text, %(state)s::text, %(waiting)s::boolean, %(detail)s::jsonb, %(lease_s)s::float8)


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
