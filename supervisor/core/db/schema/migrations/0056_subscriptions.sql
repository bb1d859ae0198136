-- 0056_subscriptions: consumers remember their topics, and parked events can become jobs later.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

-- Every topic or pattern that the consumers of a name have subscribed to.
create table {schema}.subscription (
    consumer text collate "C" not null,
    topic    text collate "C" not null,
    -- When the current subscription began. null: a consumer has started without the topic since.
    since    timestamptz,
    seen_at  timestamptz not null,
    primary key (consumer, topic)
);

alter table {schema}.inbox_parked
    -- The event's key, its queue, and which of its headers are attributes. null: an earlier release has parked it.
    add column delivery jsonb,
    -- The ordering key that its job would have, until a later event with that key becomes a job.
    add column in_order_of text collate "C";
create index concurrently inbox_parked_in_order on {schema}.inbox_parked (consumer, in_order_of) where in_order_of is not null;
