-- Publishing outbox events through the write-ahead log, for Debezium.
--
--     insert into outbox --+--> outbox --> relay                      without the trigger outbox_to_log
--                          '--> outbox_log --> log --> Debezium       with it
--
-- The trigger's existence selects the mode, and its arguments are the settings. The mode therefore applies to every
-- producer, even one with a snapshot from before the switch, and costs nothing when relays are used. Creating or
-- dropping the trigger waits for all transactions that have published, so no transaction straddles a switch.

-- debezium_mode: the arguments of the trigger; no row if events go to relays.
--
-- Returns  name: of the slot and of the publication.
create or replace function {schema}.debezium_mode() returns table (name text, max_bytes integer)
language sql stable security definer set search_path = pg_catalog, pg_temp as $fn$
    select a.args[1], a.args[2]::integer
      from pg_catalog.pg_trigger t, string_to_array(encode(t.tgargs, 'escape'), E'\\000') as a (args)
     where t.tgrelid = format('%I.outbox', {schema_literal})::regclass and t.tgname = 'outbox_to_log'
$fn$;

-- log_problem: describe why an event in the log would never reach the connector; null if it would.
create or replace function {schema}.log_problem(p_name text) returns text
language plpgsql stable security definer set search_path = pg_catalog, pg_temp as $fn$
declare
    v_status text;
begin
    select s.wal_status into v_status from pg_catalog.pg_replication_slots s
     where s.slot_name = p_name and s.database = current_database() and s.confirmed_flush_lsn is not null;
    if not found then
        return format('this database has no replication slot %s', p_name);
    elsif v_status = 'lost' then
        return format('replication slot %s has lost its write-ahead log', p_name);
    elsif not exists (
        select from pg_catalog.pg_publication p join pg_catalog.pg_publication_rel r on r.prpubid = p.oid
         where p.pubname = p_name and p.pubinsert and r.prqual is null and r.prattrs is null
           and r.prrelid = '{schema}.outbox_log'::regclass
    ) then
        return format('there is no publication %s with all inserts into %s.outbox_log', p_name, {schema_literal});
    end if;
    return null;
end
$fn$;

-- kafka_headers: the headers of an event, as a relay sends them to Kafka (outbox/event.py). Internal.
--
-- A connector sends only the headers listed in its configuration. Headers outside the standard list
-- (outbox/debezium.py) are therefore also packed into one header, supervisor-headers.
create or replace function {schema}.kafka_headers(p_event {schema}.outbox, p_source text) returns jsonb
language plpgsql stable as $fn$
declare
    v_headers     jsonb := '{}';
    v_nonstandard jsonb;
begin
    if p_event.headers <> '{}' then
        select jsonb_object_agg(
                   case when n.lowered = 'ce-datacontenttype' then 'content-type'
                        when n.lowered like 'ce-%' then 'ce_' || substr(n.lowered, length('ce-') + 1)
                        else h.key end,
                   regexp_replace(coalesce(h.value, 'null'), '[[:cntrl:]]', ' ', 'g'))
          into v_headers
          from jsonb_each_text(p_event.headers) as h, lower(h.key collate "C") as n (lowered)
         where h.key not in ('content-type', 'ce_type', 'ce_source', 'ce_time', 'ce_partitionkey');
        v_nonstandard := nullif(v_headers - array[
            'content-type', 'ce_specversion', 'ce_id', 'ce_type', 'ce_source', 'ce_time', 'ce_partitionkey',
            'ce_subject', 'ce_dataschema', 'traceparent', 'tracestate', 'baggage'], '{}');
    end if;
    return jsonb_strip_nulls(
        jsonb_build_object(
            'content-type', 'application/json', 'ce_type', p_event.topic, 'ce_source', p_source,
            'ce_time', to_char(p_event.created_at at time zone 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.US"Z"'),
            'ce_partitionkey', regexp_replace(p_event.key, '[[:cntrl:]]', ' ', 'g'))
        || coalesce(v_headers, '{}')
        || jsonb_build_object('ce_specversion', '1.0', 'ce_id', p_event.event_id, 'supervisor-headers', v_nonstandard::text));
end
$fn$;

-- kafka_message: an event in the format that the connector unpacks (outbox/debezium.py). Internal.
--
-- Raises   22023 if Kafka would reject the event. It could never be removed from the log, and would block the
--          connector.
create or replace function {schema}.kafka_message(p_event {schema}.outbox, p_source text, p_max_bytes integer)
returns text
language plpgsql stable as $fn$
declare
    v_payload text := p_event.payload::text;
    v_headers jsonb;
    v_bytes   bigint;
begin
    if p_event.topic !~ '^[A-Za-z0-9._-]+$' or length(p_event.topic) > 249 or p_event.topic in ('.', '..') then
        raise exception 'event refused: % is not a valid Kafka topic: 1 to 249 characters of A-Z a-z 0-9 . _ -',
            quote_literal(p_event.topic) using errcode = '22023';
    end if;
    select jsonb_object_agg('h_' || h.key, h.value) into v_headers
      from jsonb_each({schema}.kafka_headers(p_event, p_source)) as h;
    v_bytes := octet_length(convert_to(concat(v_payload, p_event.key, v_headers), 'UTF8'));
    if v_bytes > p_max_bytes then
        raise exception 'event refused: it has % bytes with key and headers, and the limit is % '
            '(supervisor outbox switch debezium --max-bytes)', v_bytes, p_max_bytes using errcode = '22023';
    end if;
    return jsonb_build_object(
        'op', 'c', 'ts_ms', (extract(epoch from statement_timestamp()) * 1000)::bigint,
        'source', jsonb_build_object('connector', 'postgresql'),
        'after', v_headers || jsonb_build_object('topic', p_event.topic, 'key', p_event.key, 'payload', v_payload));
end
$fn$;

-- log_event: write one message of kafka_message to the log, and leave no row. Internal.
--
-- Index    none. A search in an index would make serializable publishers conflict with each other.
create or replace function {schema}.log_event(p_id bigint, p_topic text, p_message text) returns void
language plpgsql set enable_seqscan = off set enable_tidscan = on as $fn$
declare
    v_row tid;
begin
    insert into {schema}.outbox_log (id, topic, message) values (p_id, p_topic, p_message) returning ctid into v_row;
    delete from {schema}.outbox_log where ctid = v_row;
end
$fn$;

-- to_log: write a new event to the log instead of the outbox.
--
-- The event stays in the outbox if the log would lose it, as after a failover without the slot. Later events of its
-- part then stay there too, until a relay has sent it or use_debezium has moved it.
--
-- Params   trigger arguments: the slot's name, the maximum event size, the last id before the switch, and the source.
--          Rows up to that id were moved by the switch, although an older snapshot still sees them.
create or replace function {schema}.to_log() returns trigger
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
declare
    v_message text := {schema}.kafka_message(new, tg_argv[3], tg_argv[1]::integer);
begin
    if {schema}.log_problem(tg_argv[0]) is not null or {schema}.part_waits(new.part, tg_argv[2]::bigint) then
        return new;
    end if;
    perform {schema}.log_event(new.id, new.topic, v_message);
    return null;
end
$fn$;

-- part_waits: whether the outbox has an event of this part above an id. Internal.
create or replace function {schema}.part_waits(p_part smallint, p_above bigint) returns boolean
language plpgsql stable
set plan_cache_mode = force_generic_plan
set enable_seqscan = off
set enable_bitmapscan = off
as $fn$
begin
    return exists (select from {schema}.outbox o where o.part = p_part and o.id > p_above);
end
$fn$;

-- begin_handover: pause relays until the slot has delivered everything committed up to this transaction.
create or replace function {schema}.begin_handover(p_slot text) returns void
language sql as $fn$
    insert into {schema}.outbox_handover (slot) values (p_slot) on conflict (slot) do update set lsn = null
$fn$;

-- end_handover: resume relays if the slot has delivered its events, or never will. Every relay or connector heartbeat
-- calls this.
create or replace function {schema}.end_handover() returns void
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
declare
    v_row {schema}.outbox_handover;
begin
    for v_row in select * from {schema}.outbox_handover for update skip locked loop
        if not exists (select from pg_replication_slots s
                        where s.slot_name = v_row.slot and s.database = current_database() and s.wal_status <> 'lost'
                          and (s.confirmed_flush_lsn >= v_row.lsn) is not true) then
            delete from {schema}.outbox_handover h where h.slot = v_row.slot;
            perform pg_notify({schema_literal} || '.outbox', 'added');
        elsif v_row.lsn is null then
            update {schema}.outbox_handover h set lsn = pg_current_wal_insert_lsn() where h.slot = v_row.slot;
        end if;
    end loop;
end
$fn$;

-- debezium_beat: the connector's heartbeat. It writes a published row, so that the slot advances and the server can
-- recycle WAL even when there are no events.
--
-- Raises   55000 if events go to a connector of another name.
create or replace function {schema}.debezium_beat(p_name text) returns void
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
declare
    v_active_connector text := (select m.name from {schema}.debezium_mode() m);
begin
    if v_active_connector <> p_name then
        raise exception 'events go to connector %, not to %: run `supervisor outbox switch relay` first', v_active_connector, p_name
            using errcode = '55000';
    end if;
    delete from {schema}.outbox_connector c where c.name <> p_name;
    insert into {schema}.outbox_connector (name, beat_at, probe_lsn, probe_at)
    values (p_name, now(), pg_current_wal_insert_lsn(), now())
        on conflict (only_row) do update set beat_at = excluded.beat_at;
    update {schema}.outbox_connector c
       set confirmed_at = c.probe_at, probe_lsn = pg_current_wal_insert_lsn(), probe_at = now()
      from pg_replication_slots s
     where s.slot_name = c.name and s.confirmed_flush_lsn >= c.probe_lsn and c.probe_at < now();
    -- After a restore into another server, the stored LSN may be far ahead of that server's WAL.
    update {schema}.outbox_connector c set probe_lsn = pg_current_wal_insert_lsn()
     where c.probe_lsn > pg_current_wal_insert_lsn();
    perform {schema}.end_handover();
end
$fn$;

-- use_debezium: move up to p_most waiting events to the log. If none is left, send new events there too.
--
-- A relay may still send the moved events that it has read. Those are duplicates, and it sends them in order.
--
-- Returns  moved: how many. done: false if the caller must commit and call again.
-- Raises   55000 if events could be lost or overtaken; the message says what to do.
-- Locks    the outbox, against all writes. The transaction must be read committed, to see what it has waited for.
-- Rights   only the owner.
create or replace function {schema}.use_debezium(p_source text, p_max_bytes integer, p_most integer)
returns table (moved integer, done boolean)
language plpgsql as $fn$
declare
    v_connector {schema}.outbox_connector;
    v_event     {schema}.outbox;
    v_problem   text;
begin
    lock table {schema}.outbox in share row exclusive mode;
    select * into v_connector from {schema}.outbox_connector;
    done := not exists (select from {schema}.outbox offset p_most);
    v_problem := case
        when v_connector.name is null
            then 'no connector has sent a heartbeat: start the one that `supervisor outbox debezium` prints'
        when {schema}.log_problem(v_connector.name) is not null
            then {schema}.log_problem(v_connector.name) || ': see `supervisor doctor`'
        when (v_connector.confirmed_at > now() - interval '5 minutes') is not true
            then format('connector %s has confirmed no heartbeat of the last 5 minutes: a new one needs a minute or '
                        'two; otherwise see `supervisor doctor`', v_connector.name)
        when exists (select from {schema}.outbox_handover h where h.slot <> v_connector.name)
            then 'the previous connector has not delivered all its events: see `supervisor doctor`'
        when exists (select from {schema}.outbox_parked)
            then 'later events would overtake the parked ones: replay or drop what `supervisor outbox list` shows'
        when not done and exists (select from {schema}.relay r where r.expires_at > clock_timestamp())
            then format('more than %s events wait for a running relay: let it catch up, or stop it', p_most)
    end;
    if v_problem is not null then
        raise exception '%', v_problem using errcode = '55000';
    end if;
    moved := 0;
    for v_event in
        with deleted as (
            delete from {schema}.outbox o
             where o.ctid = any (array(select w.ctid from {schema}.outbox w order by w.part, w.id limit p_most))
            returning o.*)
        select * from deleted order by deleted.id
    loop
        perform {schema}.log_event(v_event.id, v_event.topic, {schema}.kafka_message(v_event, p_source, p_max_bytes));
        moved := moved + 1;
    end loop;
    if done then
        -- Triggers fire in the order of their names: this one after outbox_set_part.
        execute format(
            'create or replace trigger outbox_to_log before insert on {schema}.outbox '
            'for each row execute function {schema}.to_log(%L, %L, %L, %L)',
            v_connector.name, p_max_bytes, nextval(pg_get_serial_sequence('{schema}.outbox', 'id')), p_source);
    else
        perform {schema}.begin_handover(v_connector.name);
    end if;
    return next;
end
$fn$;

-- use_relay: keep new events in the outbox. Relays send them once the connector has delivered the earlier ones.
--
-- Locks    the outbox, exclusively, if the mode changes.
-- Rights   only the owner.
create or replace function {schema}.use_relay() returns void
language plpgsql as $fn$
begin
    if exists (select from {schema}.debezium_mode()) then
        lock table {schema}.outbox in access exclusive mode;
        perform {schema}.begin_handover(m.name) from {schema}.debezium_mode() m;
        drop trigger if exists outbox_to_log on {schema}.outbox;
    end if;
end
$fn$;
