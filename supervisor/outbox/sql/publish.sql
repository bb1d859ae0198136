-- The transactional outbox: adding events in the caller's transaction. A relay (relay.sql) or Debezium
-- (debezium.sql) sends them to the broker. Events are hashed by key into 64 parts, each led by one relay.

-- event_problem: an error text for an invalid event, otherwise null. Internal.
create or replace function {schema}.event_problem(p_topic text, p_payload jsonb, p_key text, p_headers jsonb) returns text
language sql stable as $fn$
    select coalesce(case
        when p_topic is null or octet_length(p_topic) not between 1 and 255
            then 'topic must be 1 to 255 bytes long, not ' || coalesce(octet_length(p_topic)::text, 'null')
        when octet_length(p_key) not between 1 and 1024
            then 'key must be 1 to 1024 bytes long, not ' || octet_length(p_key)
        when jsonb_typeof(p_payload) is distinct from 'object'
            then 'payload must be a JSON object, not ' || coalesce(jsonb_typeof(p_payload), 'null')
        when jsonb_typeof(p_headers) is distinct from 'object'
            then 'headers must be a JSON object, not ' || coalesce(jsonb_typeof(p_headers), 'null')
        when p_headers <> '{}' then (
            -- The same rule as Python's publish(): a header name must be an HTTP token, which every broker accepts.
            select case
                when bool_or(h.key !~ $re$^[!#$%&'*+.^_`|~0-9A-Za-z-]{1,100}$$re$ or lower(h.key collate "C") = 'ce-')
                    then 'the names of headers must be 1 to 100 letters, digits and !#$%&''*+-.^_`|~'
                when sum(octet_length(h.key) + octet_length(h.value)) > 65536
                    then 'headers must be at most 65536 bytes long, not ' || sum(octet_length(h.key) + octet_length(h.value))
            end from jsonb_each_text(p_headers) as h)
    end, {schema}.name_problem('topic', p_topic), {schema}.json_problem('payload', p_payload, {max_payload_bytes}))
$fn$;

-- publish: add one event to the outbox, in the caller's transaction.
--
-- Params   topic: the broker's topic. payload: a JSON object. key: events with the same key are published in the order
--          of their transactions. Events without a key are unordered. headers: a JSON object, whose values are sent as
--          text. event_id: the id that consumers use to detect duplicates. It is generated if you omit it.
-- Returns  one row with the outbox row's `id` and the event id, `event`.
-- Rights   those of its owner. A producer needs only EXECUTE, and no table privileges.
create or replace function {schema}.publish(
    topic    text,
    payload  jsonb default '{}',
    key      text  default null,
    headers  jsonb default '{}',
    event_id uuid  default null
) returns table (id bigint, event uuid)
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
#variable_conflict use_column
declare
    v_problem text := {schema}.event_problem(publish.topic, publish.payload, publish.key, publish.headers);
    v_event   uuid := coalesce(publish.event_id, gen_random_uuid());
begin
    if v_problem is not null then
        raise exception 'event refused: %', v_problem using errcode = '22023';
    end if;
    return query
    insert into {schema}.outbox as o (topic, payload, key, headers, event_id)
    values (publish.topic, publish.payload, publish.key, publish.headers, v_event)
    returning o.id, o.event_id;
    if not found then
        -- The event went to the log instead (debezium.sql).
        return query select currval(pg_get_serial_sequence('{schema}.outbox', 'id')), v_event;
    end if;
end
$fn$;

-- publish_many: add many events in the caller's transaction, all or none.
--
-- Params   events: a JSON array of objects with the names of publish's parameters.
-- Returns  one row per event, in the order of the array (ord from 1).
create or replace function {schema}.publish_many(events jsonb)
returns table (ord integer, id bigint, event uuid)
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
#variable_conflict use_column
declare
    v_invalid  record;
    v_sequence regclass := pg_get_serial_sequence(format('%I.outbox', {schema_literal}), 'id');
begin
    if jsonb_typeof(events) is distinct from 'array' then
        raise exception 'events must be a JSON array, not %', coalesce(jsonb_typeof(events), 'null') using errcode = '22023';
    end if;
    select e.ordinality as ord, p.problem into v_invalid
      from jsonb_array_elements(events) with ordinality as e (value, ordinality)
     cross join lateral jsonb_to_record(case when jsonb_typeof(e.value) = 'object' then e.value else '{}' end)
                     as x (topic text, payload jsonb, key text, headers jsonb)
     cross join lateral (
           select {schema}.event_problem(x.topic, coalesce(x.payload, '{}'), x.key, coalesce(x.headers, '{}'))) as p (problem)
     where p.problem is not null
     order by e.ordinality limit 1;
    if found then
        raise exception 'event refused: events[%]: %', v_invalid.ord - 1, v_invalid.problem using errcode = '22023';
    end if;
    return query
    with new_events as materialized (
        select e.ordinality::integer as ord, x.topic, coalesce(x.payload, '{}') as payload, x.key,
               coalesce(x.headers, '{}') as headers, coalesce(x.event_id, gen_random_uuid()) as event_id,
               -- Assign the transaction id first and then the row ids, in array order, as the table's defaults do.
               pg_current_xact_id() as xid,
               nextval(v_sequence) as id
          from jsonb_array_elements(events) with ordinality as e (value, ordinality)
         cross join lateral jsonb_to_record(e.value)
                         as x (topic text, payload jsonb, key text, headers jsonb, event_id uuid)
         order by e.ordinality),
    added as (
        insert into {schema}.outbox (id, topic, payload, key, headers, event_id)
        select w.id, w.topic, w.payload, w.key, w.headers, w.event_id from new_events w)
    select w.ord, w.id, w.event_id from new_events w order by w.ord;
end
$fn$;

-- outbox_added: send one wake-up per statement, but only if a relay is idle. NOTIFY takes a server-wide lock, and a
-- busy relay reads again anyway. It runs with its owner's rights, because a publisher may not be allowed to read
-- `relay`.
create or replace function {schema}.outbox_added() returns trigger
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
begin
    if exists (select from {schema}.relay r where r.waiting and r.expires_at > clock_timestamp())
       and current_setting('pg_supervisor.notify', true) is distinct from 'off' then
        perform pg_notify({schema_literal} || '.outbox', 'added');
    end if;
    return null;
end
$fn$;

-- Replacing the trigger would wait for every producer. To change it, drop it in a migration.
do $do$
begin
    if not exists (select from pg_catalog.pg_trigger where tgrelid = '{schema}.outbox'::regclass and tgname = 'outbox_added') then
        create trigger outbox_added
            after insert on {schema}.outbox
            for each statement execute function {schema}.outbox_added();
    end if;
end
$do$;

-- set_part: compute an event's part, also for raw inserts. A generated column would do this too, but in PostgreSQL 18 a
-- key must not contain one if a publication covers the table.
create or replace function {schema}.set_part() returns trigger
language plpgsql as $fn$
begin
    new.part := (coalesce(hashtextextended(new.key, 0), new.id) & 63)::smallint;
    return new;
end
$fn$;

-- Replacing the trigger would wait for every producer. To change it, drop it in a migration.
do $do$
begin
    if not exists (select from pg_catalog.pg_trigger where tgrelid = '{schema}.outbox'::regclass and tgname = 'outbox_set_part') then
        create trigger outbox_set_part
            before insert or update of key on {schema}.outbox
            for each row execute function {schema}.set_part();
    end if;
end
$do$;
