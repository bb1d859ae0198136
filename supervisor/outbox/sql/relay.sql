-- The outbox relay, which sends events to the broker. Events are hashed by key into 64 parts, each led by one relay.
--
-- A relay reads without missing late commits and without scanning dead rows. It remembers the highest id that it has
-- read in each part (its position), and the snapshot of its last read. A row that later appears at or below a position
-- comes from a transaction that was open in that snapshot or began after it (a replayed event keeps its old id). Each
-- read therefore scans two index ranges: ids above each position, and by xid the rows of those transactions. Both
-- contain almost only live rows. Published and deleted events are below the position, so they are never read again,
-- even if an old snapshot prevents vacuuming.
--
-- Order: each read uses one snapshot. A transaction that waited for another has higher ids and does not become visible
-- before it. For each key, id order is therefore the order in which events must be published.

-- read_outbox: read the pending events that were not read before.
--
-- Params   p_parts, p_pos: parts and positions, one pair per element. p_each: the most rows of one part. p_limit: the
--          most rows of all parts. p_open: transactions that were open at the last read. p_since: the first transaction
--          that had not begun then; null: there was no last read, and everything lies above the positions. p_most_late:
--          the most rows at or below the positions.
-- Returns  one row per event, or one row with a null id if there is none. snapshot: the one of this read, in every row.
--          late: whether the event lies at or below its part's position. wait_s: seconds until it may be tried again.
--          If p_most_late events are late, no others are returned, because the late ones must be published first.
--          Nor are others returned while Debezium has earlier events to deliver (debezium.sql).
-- Index    outbox_pkey per part, outbox_xid per finished transaction.
create or replace function {schema}.read_outbox(
    p_parts smallint[], p_pos bigint[], p_each integer, p_limit integer, p_open xid8[], p_since xid8, p_most_late integer
) returns table (snapshot text, late boolean, id bigint, part smallint, topic text, key text, event_id text, payload text,
                 headers text, created_at float8, attempts integer, wait_s float8)
language plpgsql {pinned_joins} set enable_material = off as $fn$
#variable_conflict use_column
begin
    return query
    with this_read as materialized (
        select pg_current_snapshot() as xact_snapshot),
    led_parts as materialized (
        select u.part, u.pos, u.ord from unnest(p_parts, p_pos) with ordinality as u (part, pos, ord)),
    -- `offset 0` makes the server look up rows of the outbox one by one. Otherwise, if the statistics say that the
    -- outbox is empty, it might read the whole table with all dead rows, and join afterwards.
    recent as materialized (
        select o.part, o.id from this_read, unnest(p_open) as open (xid)
         cross join lateral (select o.part, o.id from {schema}.outbox o where o.xid = open.xid offset 0) o
         where pg_visible_in_snapshot(open.xid, this_read.xact_snapshot)
        union all
        -- Rows that were copied from another server can have transaction ids that lie in this server's future.
        select o.part, o.id from {schema}.outbox o where o.xid >= p_since and o.xid < (select pg_snapshot_xmax(this_read.xact_snapshot) from this_read)),
    late_ids as materialized (
        select r.part, r.id from recent r
         where exists (select from led_parts where led_parts.part = r.part and r.id <= led_parts.pos)
         order by r.id limit p_most_late),
    late as materialized (
        select o.* from late_ids b
         cross join lateral (select o.* from {schema}.outbox o where o.part = b.part and o.id = b.id offset 0) o),
    new_rows as materialized (
        select o.* from led_parts
         cross join lateral (
               select o.* from {schema}.outbox o where o.part = led_parts.part and o.id > led_parts.pos
                order by o.part, o.id limit p_each) o
         limit case when (select count(*) from late) < p_most_late
                     and not exists (select from {schema}.outbox_handover h where h.slot > '')
                    then p_limit else 0 end),
    all_rows as (
        select true as late, l.* from late l union all select false, f.* from new_rows f)
    select this_read.xact_snapshot::text, f.late, f.id, f.part, f.topic, f.key, f.event_id::text, f.payload::text,
           f.headers::text, extract(epoch from f.created_at)::float8, f.attempts,
           greatest(0, extract(epoch from f.retry_at - clock_timestamp()))::float8
      from this_read left join all_rows f on true;
end
$fn$;

-- lead_parts: a relay's heartbeat, which also takes its fair share of the parts that have no leader.
--
-- Returns  every part that the relay leads, with its fencing token and the id from which to read. share: how many parts
--          it should lead. It returns any surplus through give_parts, once none of those parts' events is in flight.
--          A relay that is cut off from its broker has no share, unless all relays are.
-- Locks    its own row; and parts that are free or whose relay has expired, with SKIP LOCKED.
create or replace function {schema}.lead_parts(
    p_relay bigint, p_name text, p_host text, p_pid integer, p_version text, p_broker text, p_state text, p_waiting boolean,
    p_detail jsonb, p_lease_s float8
) returns table (part smallint, token bigint, low bigint, share integer)
language plpgsql as $fn$
#variable_conflict use_column
declare
    c_parts     constant numeric := 64.0;
    c_cut_off   constant jsonb := '{"cut_off": true}';
    v_relays    integer;
    v_connected integer;
    v_share     integer;
    v_own_parts integer;
begin
    insert into {schema}.relay as r (id, name, host, pid, version, broker, state, waiting, detail, expires_at)
    values (p_relay, p_name, p_host, p_pid, p_version, p_broker, p_state, p_waiting, p_detail,
            clock_timestamp() + make_interval(secs => p_lease_s))
        on conflict (id) do update
       set state = excluded.state, waiting = excluded.waiting, detail = excluded.detail, expires_at = excluded.expires_at;
    perform {schema}.end_handover();
    select count(*), count(*) filter (where not r.detail @> c_cut_off) into v_relays, v_connected
      from {schema}.relay r where r.state = 'leading' and r.expires_at > clock_timestamp();
    v_share := case when v_connected = 0 then ceil(c_parts / greatest(1, v_relays)) when p_detail @> c_cut_off then 0 else ceil(c_parts / v_connected) end;
    select count(*) into v_own_parts from {schema}.outbox_part p where p.holder = p_relay;
    if p_state = 'leading' and v_own_parts < v_share then
        with free_parts as materialized (
            select p.part from {schema}.outbox_part p
             where p.holder is null
                or not exists (select from {schema}.relay r where r.id = p.holder and r.expires_at > clock_timestamp())
             order by p.part limit v_share - v_own_parts
               for no key update of p skip locked)
        update {schema}.outbox_part p set holder = p_relay, token = p.token + 1 from free_parts where p.part = free_parts.part;
    end if;
    return query
    select p.part, p.token, p.low, v_share from {schema}.outbox_part p where p.holder = p_relay order by p.part;
end
$fn$;

-- give_parts: stop leading these parts. Returns how many the relay led until now.
create or replace function {schema}.give_parts(p_relay bigint, p_parts smallint[]) returns integer
language plpgsql as $fn$
declare
    v_count integer;
begin
    update {schema}.outbox_part p set holder = null where p.holder = p_relay and p.part = any (p_parts);
    get diagnostics v_count = row_count;
    if v_count > 0 then
        perform pg_notify({schema_literal} || '.outbox', 'parts');
    end if;
    return v_count;
end
$fn$;

-- relay_gone: report that a relay has stopped. Its parts are free at once.
create or replace function {schema}.relay_gone(p_relay bigint) returns void
language plpgsql as $fn$
begin
    perform {schema}.give_parts(p_relay, array(select p.part from {schema}.outbox_part p where p.holder = p_relay));
    delete from {schema}.relay r where r.id = p_relay;
end
$fn$;

-- raise_low: advance the id from which a part's next leader starts reading. Only the current leader can do this.
create or replace function {schema}.raise_low(p_relay bigint, p_parts smallint[], p_tokens bigint[], p_lows bigint[]) returns void
language sql as $fn$
    update {schema}.outbox_part p set low = u.low
      from unnest(p_parts, p_tokens, p_lows) as u (part, token, low)
     where p.part = u.part and p.holder = p_relay and p.token = u.token and p.low < u.low
$fn$;

-- confirm_events: delete events that the broker has confirmed, and copy them to outbox_sent if p_keep is true.
--
-- Params   parallel arrays, with each event's part, the relay's fencing token for that part, and the event's id.
-- Returns  the ids that were removed. If an id is missing, the relay no longer leads the event's part. The new leader
--          publishes the event again, with the same event id.
-- Index    outbox_pkey, one search per event.
create or replace function {schema}.confirm_events(
    p_relay bigint, p_parts smallint[], p_tokens bigint[], p_ids bigint[], p_keep boolean, p_keep_payload boolean
) returns setof bigint
language plpgsql {pinned_joins} set enable_sort = off as $fn$
begin
    return query
    with led_parts as materialized (
        -- No lock against a change of leader is needed: the broker has the event, so deleting it is always safe.
        select p.part, p.token from {schema}.outbox_part p where p.part = any (p_parts) and p.holder = p_relay),
    confirmed as materialized (
        -- Look the rows up by key, then delete them by ctid: see read_outbox.
        select o.tid from unnest(p_parts, p_tokens, p_ids) as c (part, token, id)
         cross join lateral (
               select o.ctid as tid from {schema}.outbox o where o.part = c.part and o.id = c.id offset 0) o
         where exists (select from led_parts where led_parts.part = c.part and led_parts.token = c.token)),
    deleted as (
        delete from {schema}.outbox o using confirmed where o.ctid = confirmed.tid
        returning o.id, o.created_at, o.attempts, o.topic, o.key, o.event_id, o.payload, o.headers),
    archived as (
        insert into {schema}.outbox_sent (id, sent_at, created_at, attempts, topic, key, event_id, payload, headers)
        select g.id, clock_timestamp(), g.created_at, g.attempts, g.topic, g.key, g.event_id,
               case when p_keep_payload then g.payload end, case when p_keep_payload then g.headers end
          from deleted g where p_keep)
    select g.id from deleted g;
end
$fn$;

-- refuse_events: record that the broker rejected events. They are retried, or moved to outbox_parked if out of
-- attempts.
--
-- Params   parallel arrays, as in confirm_events, with each error. p_base_s, p_cap_s: the backoff.
-- Returns  for each event whose part the caller leads: whether it is parked, its attempts so far, seconds until it may
--          be tried again.
create or replace function {schema}.refuse_events(
    p_relay bigint, p_parts smallint[], p_tokens bigint[], p_ids bigint[], p_errors text[],
    p_max_attempts integer, p_base_s float8, p_cap_s float8
) returns table (id bigint, parked boolean, attempts integer, wait_s float8)
language plpgsql {pinned_scans} as $fn$
#variable_conflict use_column
declare
    v_event {schema}.outbox;
    v_wait  interval;
begin
    for i in 1 .. coalesce(cardinality(p_ids), 0) loop
        perform from {schema}.outbox_part p
          where p.part = p_parts[i] and p.holder = p_relay and p.token = p_tokens[i] for share;
        continue when not found;
        v_wait := {schema}.backoff(coalesce((select o.attempts from {schema}.outbox o
                                              where o.part = p_parts[i] and o.id = p_ids[i]), 0) + 1, p_base_s, p_cap_s);
        update {schema}.outbox o
           set attempts = o.attempts + 1, last_error = p_errors[i], retry_at = clock_timestamp() + v_wait
         where o.part = p_parts[i] and o.id = p_ids[i]
        returning o.* into v_event;
        continue when not found;
        id := v_event.id;
        attempts := v_event.attempts;
        parked := v_event.attempts >= p_max_attempts;
        wait_s := extract(epoch from v_wait);
        if parked then
            delete from {schema}.outbox o where o.part = v_event.part and o.id = v_event.id;
            insert into {schema}.outbox_parked (id, created_at, attempts, part, topic, key, event_id, payload, headers, last_error)
            values (v_event.id, v_event.created_at, v_event.attempts, v_event.part, v_event.topic, v_event.key,
                    v_event.event_id, v_event.payload, v_event.headers, v_event.last_error);
        end if;
        return next;
    end loop;
end
$fn$;

-- held_keys: find the keys of these parts that a parked event blocks.
create or replace function {schema}.held_keys(p_parts smallint[]) returns table (part smallint, key text)
language sql stable as $fn$
    select distinct p.part, p.key from {schema}.outbox_parked p where p.part = any (p_parts) and p.key is not null
$fn$;

-- replay_events: return parked events to the outbox with their original ids, and reset their attempts.
--
-- Returns  the ids that were put back. Other ids were not parked.
-- Rights   those of its owner. An operator may call this without a right to change a table.
create or replace function {schema}.replay_events(p_ids bigint[]) returns setof bigint
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
begin
    return query
    with unparked as (
        delete from {schema}.outbox_parked p where p.id = any (p_ids) returning p.*),
    low as (
        update {schema}.outbox_part t set low = least(t.low, b.low)
          from (select b.part, min(b.id) - 1 as low from unparked b group by b.part) b
         where t.part = b.part and t.low > b.low),
    added as (
        insert into {schema}.outbox (id, created_at, topic, key, event_id, payload, headers)
        select b.id, b.created_at, b.topic, b.key, b.event_id, b.payload, b.headers from unparked b order by b.id)
    select b.id from unparked b order by b.id;
    perform pg_notify({schema_literal} || '.outbox', 'released');
end
$fn$;

-- drop_events: delete parked events, which unblocks later events with the same keys. Returns the deleted ids.
create or replace function {schema}.drop_events(p_ids bigint[]) returns setof bigint
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
begin
    return query delete from {schema}.outbox_parked p where p.id = any (p_ids) returning p.id;
    perform pg_notify({schema_literal} || '.outbox', 'released');
end
$fn$;
