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
    with wanted as materialized (
        select u.event_id, s.source, min(u.ord) as ord
          from unnest(p_event_ids, p_sources) with ordinality as u (event_id, source, ord)
         cross join lateral (
               select case when octet_length(u.source) > 512
                           then 'sha256:' || encode(sha256(convert_to(u.source, 'UTF8')), 'hex')
                           else coalesce(u.source, '') end) as s (source)
         -- This is a subselect and not a join, so that the server always looks up the rows one by one.
         where (select true from only {schema}.inbox i where i.consumer = p_consumer and i.event_id = u.event_id) is null
         group by u.event_id, s.source),
    fresh as (
        -- The rows are inserted in a fixed order, so that two consumers of the same events cannot deadlock.
        insert into {schema}.inbox_received (consumer, event_id, source)
        select p_consumer, w.event_id, w.source from wanted w order by w.event_id collate "C", w.source collate "C"
            on conflict do nothing
        returning event_id, source)
    select w.ord from fresh join wanted w on w.event_id = fresh.event_id and w.source = fresh.source
$fn$;

-- receive: enqueue a job for each event that is new to this consumer, all in this transaction.
--
-- Params   p_event_ids, p_jobs: parallel arrays, with jobs in the format of enqueue_many. The event's source is in the
--          job's header `event`.
-- Returns  how many events were new. The others are duplicates, for which nothing is done.
create or replace function {schema}.receive(p_consumer text, p_event_ids text[], p_jobs jsonb) returns integer
language plpgsql {pinned_scans} as $fn$
declare
    v_sources text[] := array(
        select j.value -> 'headers' -> 'event' ->> 'source'
          from jsonb_array_elements(p_jobs) with ordinality as j (value, ord) order by j.ord);
    v_jobs    jsonb;
    v_fresh   integer;
begin
    select jsonb_agg(p_jobs -> (n.ord - 1)::integer order by n.ord), count(*) into v_jobs, v_fresh
      from {schema}.note_received(p_consumer, p_event_ids, v_sources) as n;
    if v_fresh > 0 then
        perform from {schema}.enqueue_many(v_jobs);
    end if;
    return v_fresh;
end
$fn$;

-- park_received: store an event that cannot become a job, so that the broker can drop it. It is stored once, even if it
-- is delivered several times. Its headers have its source.
create or replace function {schema}.park_received(
    p_consumer text, p_topic text, p_event_id text, p_reason text, p_body bytea, p_headers jsonb
) returns void
language plpgsql as $fn$
begin
    if exists (select from {schema}.note_received(p_consumer, array[p_event_id], array[p_headers ->> 'source'])) then
        insert into {schema}.inbox_parked (consumer, topic, event_id, reason, body, headers)
        values (p_consumer, p_topic, p_event_id, p_reason, p_body, p_headers);
    end if;
end
$fn$;

-- tidy_outbox: create and drop partitions for published events, remove old entries of the inbox, and remove relays that
-- stopped long ago.
--
-- Returns  how many rows were removed; -1: another process does this now. The caller repeats this at once while it
--          returns p_limit.
-- Rights   those of its owner. A worker does not own these tables and may not delete from them.
create or replace function {schema}.tidy_outbox(
    p_keep_sent interval, p_keep_inbox interval, p_keep_parked interval, p_limit integer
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
             where i.inhparent = format('%I.outbox_sent', {schema_literal})::regclass
               and c.relname ~ '^outbox_sent_[0-9]{8}$'
               and to_date(substr(c.relname, 13), 'YYYYMMDD') + 1 < clock_timestamp() - greatest(p_keep_sent, '0')
             order by 1 limit 1
        loop
            execute format('drop table %I.%I', {schema_literal}, v_name);
        end loop;
    exception
        when lock_not_available then null;  -- a session reads the partition: the next call tries again
    end;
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
