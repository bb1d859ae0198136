-- The inbox, which deduplicates events that a consumer receives, and the maintenance of the inbox and the outbox.

-- first_seen: record that a consumer is handling an event, in the transaction that handles it.
--
-- Returns  true the first time. false if the event was handled before, or was received with this id from any source. If
--          another transaction is handling the same event through this function, the call waits for it, and returns
--          true if that transaction rolls back.
create or replace function {schema}.first_seen(p_consumer text, p_event_id text) returns boolean
language plpgsql security definer
set search_path = pg_catalog, pg_temp set enable_seqscan = off {pinned_scans} as $fn$
begin
    if (octet_length(p_consumer) between 1 and 128 and octet_length(p_event_id) between 1 and 512) is not true then
        raise exception 'consumer must be 1 to 128 bytes long, and event_id 1 to 512' using errcode = '22023';
    end if;
    if exists (select from {schema}.inbox_received r where r.consumer = p_consumer and r.event_id = p_event_id) then
        return false;
    end if;
    insert into {schema}.inbox (consumer, event_id) values (p_consumer, p_event_id) on conflict do nothing;
    return found;
end
$fn$;

-- note_received: record events that a consumer has received, identified by source and id. Internal.
--
-- Params   event_ids, sources: parallel arrays. A source is null if the event has none.
-- Returns  the positions, from 1, of the new events. An id that first_seen has recorded is a duplicate for every
--          source.
create or replace function {schema}.note_received(p_consumer text, p_event_ids text[], p_sources text[])
returns table (ord bigint)
language sql
set plan_cache_mode = force_generic_plan
set enable_seqscan = off
set enable_nestloop = off as $fn$
    with candidates as materialized (
        select u.event_id, s.source, min(u.ord) as ord
          from unnest(p_event_ids, p_sources) with ordinality as u (event_id, source, ord)
         cross join lateral (
               select case when octet_length(u.source) > 512
                           then 'sha256:' || encode({schema}.key_digest(u.source), 'hex')
                           else coalesce(u.source, '') end) as s (source)
         -- This is a subselect and not a join, so that the server always looks up the rows one by one.
         where (select true from only {schema}.inbox i where i.consumer = p_consumer and i.event_id = u.event_id) is null
         group by u.event_id, s.source),
    inserted as (
        -- The rows are inserted in a fixed order, so that two consumers of the same events cannot deadlock.
        insert into {schema}.inbox_received (consumer, event_id, source)
        select p_consumer, w.event_id, w.source from candidates w order by w.event_id collate "C", w.source collate "C"
            on conflict do nothing
        returning event_id, source)
    select w.ord from inserted join candidates w on w.event_id = inserted.event_id and w.source = inserted.source
$fn$;

-- note_overtaken: record that parked events can no longer become jobs in the order of their keys. Internal.
--
-- Params   p_keys: the ordering keys of new jobs. p_before: only events with a lower id; null: all.
-- Locks    those events. Call it before the enqueue, so that a concurrent replay of one gets the lower job id.
create or replace function {schema}.note_overtaken(p_consumer text, p_keys text[], p_before bigint) returns void
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
begin
    update {schema}.inbox_parked p set in_order_of = null
     where p.consumer = p_consumer and p.in_order_of = any (p_keys) and (p.id >= p_before) is not true;
end
$fn$;

-- receive: enqueue a job for each event that is new to this consumer, all in this transaction.
--
-- Params   p_event_ids, p_jobs: parallel arrays, with jobs in the format of enqueue_many. The event's source is in the
--          job's header `event`.
-- Returns  how many events were new. The others are duplicates, for which nothing is done.
create or replace function {schema}.receive(p_consumer text, p_event_ids text[], p_jobs jsonb) returns integer
language plpgsql {pinned_scans} as $fn$
declare
    v_sources   text[] := array(
        select j.value -> 'headers' -> 'event' ->> 'source'
          from jsonb_array_elements(p_jobs) with ordinality as j (value, ord) order by j.ord);
    v_jobs      jsonb;
    v_new_count integer;
begin
    select jsonb_agg((p_jobs -> (n.ord - 1)::integer) || '{"on_conflict": "skip"}' order by n.ord), count(*) into v_jobs, v_new_count
      from {schema}.note_received(p_consumer, p_event_ids, v_sources) as n;
    if v_new_count > 0 then
        if v_jobs @? '$[*].ordering_key' then
            perform {schema}.note_overtaken(p_consumer, array(select jsonb_array_elements(v_jobs) ->> 'ordering_key'), null);
        end if;
        perform from {schema}.enqueue_many(v_jobs);
    end if;
    return v_new_count;
end
$fn$;

-- park_received: store an event that cannot become a job, so that the broker can drop it. It is stored once, even if it
-- is delivered several times. Its headers have its source.
create or replace function {schema}.park_received(
    p_consumer text, p_topic text, p_event_id text, p_reason text, p_body bytea, p_headers jsonb, p_delivery jsonb, p_in_order_of text
) returns void
language plpgsql as $fn$
begin
    if exists (select from {schema}.note_received(p_consumer, array[p_event_id], array[p_headers ->> 'source'])) then
        insert into {schema}.inbox_parked (consumer, topic, event_id, reason, body, headers, delivery, in_order_of)
        values (p_consumer, p_topic, p_event_id, p_reason, p_body, p_headers, p_delivery, p_in_order_of);
    end if;
end
$fn$;

-- replay_received: replace a parked event with its job.
--
-- Params   p_event_id, p_job: as in receive. p_keep_order: do nothing if the job would run after that of a later event.
-- Returns  whether this call removed the event.
create or replace function {schema}.replay_received(p_id bigint, p_event_id text, p_job jsonb, p_keep_order boolean) returns boolean
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
declare
    c_key    constant text := p_job ->> 'ordering_key';
    c_source constant text := p_job -> 'headers' -> 'event' ->> 'source';
    v_event  record;
begin
    delete from {schema}.inbox_parked p where p.id = p_id and (not p_keep_order or p.in_order_of is not null)
    returning p.consumer, p.event_id, p.headers ->> 'source' as source into v_event;
    if not found then
        return false;
    end if;
    -- A structured event was parked under the broker's id, so only now can it turn out to be a duplicate.
    if exists (select from {schema}.note_received(v_event.consumer, array[p_event_id], array[c_source]))
       or v_event.event_id = p_event_id and (c_source is null or c_source = v_event.source) then
        perform {schema}.note_overtaken(v_event.consumer, array[c_key], p_id);
        perform from {schema}.enqueue_many(jsonb_build_array({schema}.unattended(p_job)));
    end if;
    return true;
end
$fn$;

-- note_subscriptions: record a consumer's topics, when it starts and every few minutes afterwards.
--
-- A subscription outlasts restarts. It ends when a consumer starts without its topic, or after an hour without a call.
-- Returns  every topic that the name has ever had, and when its current subscription began.
create or replace function {schema}.note_subscriptions(p_consumer text, p_topics text[], p_starting boolean)
returns table (topic text, since timestamptz)
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
#variable_conflict use_column
begin
    perform pg_advisory_xact_lock(hashtextextended('pg-supervisor subscriptions ' || {schema_literal} || ' ' || p_consumer, 0));
    update {schema}.subscription s set since = null
     where p_starting and s.consumer = p_consumer and (s.topic <> all (p_topics) or s.seen_at < now() - interval '1 hour');
    insert into {schema}.subscription as s (consumer, topic, since, seen_at)
    select distinct p_consumer, unnest(p_topics), now(), now()
        on conflict (consumer, topic) do update set seen_at = now(), since = coalesce(s.since, case when p_starting then now() end);
    return query select s.topic, s.since from {schema}.subscription s where s.consumer = p_consumer;
end
$fn$;

-- tidy_outbox: create and drop partitions for published events, remove old entries of the inbox, and remove relays that
-- stopped long ago.
--
-- Params   p_ddl: false creates and drops nothing, and empties the expired partitions instead.
-- Returns  how many rows were removed; -1: another process does this now. The caller repeats this at once while it
--          returns p_limit.
-- Rights   those of its owner. A worker does not own these tables and may not delete from them.
create or replace function {schema}.tidy_outbox(
    p_keep_sent interval, p_keep_inbox interval, p_keep_parked interval, p_limit integer, p_ddl boolean
) returns integer
language plpgsql security definer
set search_path = pg_catalog, pg_temp set timezone = 'UTC' set lock_timeout = '200ms' {pinned_joins} as $fn$
declare
    v_day   date := (clock_timestamp() at time zone 'UTC')::date;
    v_name  text;
    v_total integer := 0;
    v_count integer;
begin
    if not pg_try_advisory_xact_lock(hashtextextended('pg-supervisor tidy ' || {schema_literal}, 0)) then
        return -1;
    end if;
    -- Create the partitions ahead of time. It may be impossible for a day, because its rows already lie in the default
    -- partition, or because a session reads the table for long. Then its rows stay in the default partition, where old
    -- rows are deleted one by one.
    for i in 0 .. 2 loop
        exit when not p_ddl;
        v_name := 'outbox_sent_' || to_char(v_day + i, 'YYYYMMDD');
        continue when exists (select from pg_catalog.pg_class c join pg_catalog.pg_namespace n on n.oid = c.relnamespace
                               where n.nspname = {schema_literal} and c.relname = v_name);
        begin
            execute format('create table %I.%I partition of %I.outbox_sent for values from (%L) to (%L)',
                           {schema_literal}, v_name, {schema_literal}, (v_day + i)::timestamptz, (v_day + i + 1)::timestamptz);
            -- Like history, the table has no primary key.
            execute format('alter table %I.%I replica identity full', {schema_literal}, v_name);
        exception
            when duplicate_table or check_violation then null;
            when lock_not_available then exit;
        end;
    end loop;
    begin
        for v_name in
            select c.relname from pg_catalog.pg_inherits i
              join pg_catalog.pg_class c on c.oid = i.inhrelid
             where p_ddl and i.inhparent = format('%I.outbox_sent', {schema_literal})::regclass
               and c.relname ~ '^outbox_sent_[0-9]{8}$'
               and to_date(substr(c.relname, length('outbox_sent_') + 1), 'YYYYMMDD') + 1 < clock_timestamp() - greatest(p_keep_sent, '0')
             order by 1 limit 1
        loop
            execute format('drop table %I.%I', {schema_literal}, v_name);
        end loop;
    exception
        when lock_not_available then null;  -- a session reads the partition: the next call tries again
    end;
    if not p_ddl then
        v_total := {schema}.empty_expired_days('{schema}.outbox_sent', p_keep_sent, p_limit);
    end if;
    delete from {schema}.outbox_sent_default s where s.ctid = any (array(
        select x.ctid from {schema}.outbox_sent_default x where x.sent_at < statement_timestamp() - p_keep_sent limit p_limit));
    get diagnostics v_count = row_count;
    v_total := v_total + v_count;
    delete from only {schema}.inbox i where i.ctid = any (array(
        select x.ctid from only {schema}.inbox x
         where x.seen_at < statement_timestamp() - p_keep_inbox order by x.seen_at limit p_limit));
    get diagnostics v_count = row_count;
    v_total := v_total + v_count;
    delete from {schema}.inbox_received i where i.ctid = any (array(
        select x.ctid from {schema}.inbox_received x
         where x.seen_at < statement_timestamp() - p_keep_inbox order by x.seen_at limit p_limit));
    get diagnostics v_count = row_count;
    v_total := v_total + v_count;
    delete from {schema}.inbox_parked i where i.id = any (array(
        select x.id from {schema}.inbox_parked x where x.parked_at < statement_timestamp() - p_keep_parked
         order by x.parked_at limit p_limit));
    get diagnostics v_count = row_count;
    v_total := v_total + v_count;
    delete from {schema}.relay r where r.expires_at < statement_timestamp() - interval '1 hour';
    return v_total;
end
$fn$;
