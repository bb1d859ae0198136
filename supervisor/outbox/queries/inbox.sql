-- receive: add a job for each event that is new to this consumer. See outbox/sql/inbox.sql.
select {schema}.receive(%s::text, %s::text[], %s::jsonb)


-- park_received: store an event that cannot become a job. See outbox/sql/inbox.sql.
select {schema}.park_received(%s::text, %s::text, %s::text, %s::text, %s::bytea, %s::jsonb, %s::jsonb, %s::text)


-- parked_received: list a consumer's parked events without their content, in the order in which they were parked.
--
-- Params   at, after: continue behind this time and id.
-- Index    inbox_parked_at.
select p.id, p.parked_at, p.topic, p.delivery ->> 'queue', p.reason from {schema}.inbox_parked p
 where p.parked_at >= %(at)s::timestamptz and (p.parked_at > %(at)s::timestamptz or p.id > %(after)s) and p.consumer = %(consumer)s
 order by p.parked_at, p.id limit %(limit)s


-- parked_in_order: the same columns for the events of these ordering keys that no job has overtaken.
--
-- Index    inbox_parked_in_order.
select p.id, p.parked_at, p.topic, p.delivery ->> 'queue', p.reason from {schema}.inbox_parked p
 where p.consumer = %(consumer)s and p.in_order_of = any (%(keys)s::text[])
 order by p.id + 0 limit %(limit)s


-- parked_content: read one parked event.
select p.topic, coalesce(p.event_id, ''), p.reason, p.body, p.headers::text, p.delivery::text, p.in_order_of
  from {schema}.inbox_parked p where p.id = %(id)s


-- parking_time: the parked_at that an event would get now.
select clock_timestamp()
