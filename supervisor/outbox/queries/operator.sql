-- outbox_state: read the state of the outbox.
--
-- Params   most: the most pending events that are counted per part.
-- Returns  one row. pending: events that are not published yet. oldest_s: the age of the oldest one; null: there is
--          none. retrying: how many of the counted events were refused at least once. parked, parked_oldest_s: the same
--          for parked events. unled: parts that no running relay leads. relays: how many relays run. down: how many of
--          them cannot reach their broker. inbox_parked: parked events of the inbox.
--          If Debezium sends the events, oldest_s is at least the age of the last heartbeat that it has confirmed.
-- Index    outbox_pkey, for each part from its `low` on.
with pending as materialized (
    select p.part, o.created_at, o.attempts
      from {schema}.outbox_part p
     cross join lateral (
           select o.created_at, o.attempts from {schema}.outbox o
            where o.part = p.part and o.id >= p.low order by o.part, o.id limit %(most)s) o)
select (select count(*) from pending),
       extract(epoch from clock_timestamp() - least(
           (select min(created_at) from pending),
           (select min(c.confirmed_at) from {schema}.outbox_connector c
             where exists (select from {schema}.debezium_mode()))))::float8,
       (select count(*) from pending where attempts > 0),
       (select count(*) from (select 1 from {schema}.outbox_parked limit 10000) x),
       (select extract(epoch from clock_timestamp() - min(parked_at))::float8 from {schema}.outbox_parked),
       (select count(*) from {schema}.outbox_part p
         where not exists (select from {schema}.relay r where r.id = p.holder and r.expires_at > clock_timestamp())),
       (select count(*) from {schema}.relay r where r.expires_at > clock_timestamp()),
       (select count(*) from {schema}.relay r
         where r.expires_at > clock_timestamp() and r.detail ->> 'broker_error' is not null),
       (select count(*) from (select 1 from {schema}.inbox_parked limit 10000) x)


-- outbox_pending: list the first events that are not published yet, oldest first.
--
-- Index    outbox_pkey, for each part from its `low` on.
select o.id, o.topic, o.key, o.event_id, o.created_at, o.attempts, o.retry_at, o.last_error
  from {schema}.outbox_part p
 cross join lateral (
       select o.* from {schema}.outbox o
        where o.part = p.part and o.id >= greatest(p.low, %(after)s + 1)
          and (%(topic)s::text is null or o.topic = %(topic)s)
        order by o.part, o.id limit %(limit)s) o
 order by o.id limit %(limit)s


-- outbox_parked: list parked events, sorted by id.
select p.id, p.topic, p.key, p.event_id, p.created_at, p.attempts, p.parked_at, p.last_error
  from {schema}.outbox_parked p
 where p.id > %(after)s and (%(topic)s::text is null or p.topic = %(topic)s)
 order by p.id limit %(limit)s


-- outbox_sent: list published events that are still kept, the highest id first.
select s.id, s.topic, s.key, s.event_id, s.created_at, s.attempts, s.sent_at
  from {schema}.outbox_sent s
 where (%(topic)s::text is null or s.topic = %(topic)s)
 order by s.id desc limit %(limit)s


-- outbox_relays: list the relays that run, and how many parts each one leads.
select r.id, r.name, r.host, r.pid, r.version, r.broker, r.state, r.started_at,
       (select count(*) from {schema}.outbox_part p where p.holder = r.id) as parts,
       r.detail ->> 'broker_error' as broker_error,
       (r.detail ->> 'published')::bigint as published, (r.detail ->> 'refused')::bigint as refused,
       (r.detail ->> 'parked')::bigint as parked
  from {schema}.relay r
 where r.expires_at > clock_timestamp()
 order by r.started_at, r.id
