-- The Celery compatibility layer: its key-value store for task states and chords, and lookups and revocation of tasks.

-- celery_put: store a value, unless the key already has a different, final value.
--
-- The column part names a member of a chord, and is empty in all other rows.
-- Params   p_keep_s: for how many seconds; null: for ever.
-- Returns  whether the key has this value now.
-- Rights   those of its owner, as for all functions of this file: producers use them too.
create or replace function {schema}.celery_put(p_key text, p_value json, p_final boolean, p_keep_s float8) returns boolean
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
begin
    insert into {schema}.celery_state as s (key, value, final, expires_at)
    values (p_key, p_value, p_final, coalesce(clock_timestamp() + make_interval(secs => p_keep_s), 'infinity'))
        on conflict (key, part) do update set value = excluded.value, final = excluded.final, expires_at = excluded.expires_at
     where not s.final or s.expires_at <= clock_timestamp() or s.value::text = excluded.value::text;
    return found;
end
$fn$;

-- celery_get: the values of these keys. A chord has one for each member that has ended.
create or replace function {schema}.celery_get(p_keys text[]) returns table (key text, value text)
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
begin
    return query select s.key::text collate "default", s.value::text from {schema}.celery_state s
                  where s.key = any (p_keys) and s.value is not null and s.expires_at > clock_timestamp();
end
$fn$;

-- celery_has: whether any key starts with p_prefix and a colon, including expired keys that are not deleted yet.
create or replace function {schema}.celery_has(p_prefix text) returns boolean
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
begin
    return exists (select from {schema}.celery_state s where s.key >= p_prefix || ':' and s.key < p_prefix || ';');
end
$fn$;

-- celery_swap: store a value if the key still has the value p_old, and keep its expiry. Returns whether it has stored it.
--
-- Params   p_old: null if the key must have no value. The new value then never expires.
create or replace function {schema}.celery_swap(p_key text, p_old text, p_value json) returns boolean
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
begin
    if p_old is null then
        insert into {schema}.celery_state as s (key, value, final, expires_at) values (p_key, p_value, false, 'infinity')
            on conflict (key, part) do update set value = excluded.value, final = false, expires_at = 'infinity'
         where s.value is null or s.expires_at <= clock_timestamp();
    else
        update {schema}.celery_state s set value = p_value
         where s.key = p_key and s.part = '' and s.value::text = p_old and s.expires_at > clock_timestamp();
    end if;
    return found;
end
$fn$;

-- celery_expire: let a key expire in p_keep_s seconds. Returns whether the key exists.
create or replace function {schema}.celery_expire(p_key text, p_keep_s float8) returns boolean
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
begin
    update {schema}.celery_state s set expires_at = clock_timestamp() + make_interval(secs => p_keep_s)
     where s.key = p_key and s.expires_at > clock_timestamp();
    return found;
end
$fn$;

-- celery_forget: erase a key.
create or replace function {schema}.celery_forget(p_key text) returns void
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
begin
    delete from {schema}.celery_state s where s.key = p_key;
end
$fn$;

-- celery_size_chord: set the number of a chord's members (p_size), or increase it (p_more).
create or replace function {schema}.celery_size_chord(p_key text, p_size integer, p_more integer, p_keep_s float8) returns void
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
begin
    insert into {schema}.celery_state as s (key, size, ended, expires_at)
    values (p_key, p_size, -p_more, coalesce(clock_timestamp() + make_interval(secs => p_keep_s), 'infinity'))
        on conflict (key, part) do update set size = coalesce(p_size, s.size), ended = s.ended - p_more;
end
$fn$;

-- celery_end_member: record the outcome of a chord member. It counts once, and only a success overwrites a failure.
--
-- Returns  true if this call changed the outcome and all members have finished.
-- Locks    the chord, so that the last member sees all others. Members expire with the chord, so none is ever missing.
create or replace function {schema}.celery_end_member(p_key text, p_part text, p_value json, p_succeeded boolean, p_keep_s float8)
returns boolean
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
declare
    v_chord {schema}.celery_state;
begin
    insert into {schema}.celery_state as s (key, ended, expires_at)
    values (p_key, 1, coalesce(clock_timestamp() + make_interval(secs => p_keep_s), 'infinity'))
        on conflict (key, part) do update set ended = s.ended + 1
    returning s.* into v_chord;
    insert into {schema}.celery_state (key, part, value, final, expires_at)
    values (p_key, p_part, p_value, p_succeeded, v_chord.expires_at + interval '1 hour') on conflict do nothing;
    if not found then
        update {schema}.celery_state s set ended = s.ended - 1 where s.key = p_key and s.part = '' returning s.* into v_chord;
        update {schema}.celery_state s set value = p_value, final = true
         where s.key = p_key and s.part = p_part and p_succeeded and not s.final;
    end if;
    return found and (v_chord.ended = v_chord.size) is true and v_chord.expires_at > clock_timestamp();
end
$fn$;

-- celery_jobs: the queued and running jobs of these tasks. Internal.
--
-- Params   p_labels: a label identifies a task. It is the unique key of its job, and a tag on further jobs
--          (celery/message.py).
-- Returns  also the transaction that last wrote each job.
-- Index    job_unique, job_tags.
create or replace function {schema}.celery_jobs(p_labels text[]) returns table (label text, id bigint, writer xid)
language plpgsql stable set enable_seqscan = off set jit = off as $fn$
begin
    return query
    select l, j.id, j.xmin from unnest(p_labels) l
     cross join lateral (select x.id, x.xmin from {schema}.job x where x.unique_key = l
                         union all
                         select x.id, x.xmin from {schema}.job x where x.tags @> array[l] offset 0) j
     where starts_with(l, 'celery:');
end
$fn$;

-- celery_cancel: cancel the jobs of these tasks, as cancel_job does. With p_kill, their workers are killed.
--
-- Returns  the labels of those that a worker holds.
create or replace function {schema}.celery_cancel(p_labels text[], p_kill boolean) returns setof text
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
begin
    return query
    with jobs as materialized (select j.label, j.id from {schema}.celery_jobs(p_labels) j)
    select j.label from {schema}.cancel_job(array(select x.id from jobs x), case when p_kill then interval '0' end) c
      join jobs j on j.id = c.id where c.what = 'asked';
end
$fn$;

-- celery_cancel, for a revoke: running jobs are left alone unless p_kill is true. In that case they are asked to stop,
-- and their workers are killed if they are still running after p_kill_after_s seconds.
--
-- Returns  the labels of those that a worker holds, and may have started.
create or replace function {schema}.celery_cancel(p_labels text[], p_kill boolean, p_kill_after_s float8) returns setof text
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
declare
    v_unstarted constant bigint[] := array(
        select x.id from {schema}.job x
         where x.id = any (array(select j.id from {schema}.celery_jobs(p_labels) j)) and {schema}.is_unstarted(x)
         order by x.id for update);
begin
    if v_unstarted <> '{}' then
        perform {schema}.cancel_job(v_unstarted, null);
    end if;
    return query
    with jobs as materialized (
        select j.label, j.id, not p_kill and (select x.lease is not null from {schema}.job x where x.id = j.id) as spared
          from {schema}.celery_jobs(p_labels) j where j.id <> all (v_unstarted))
    select j.label from jobs j where j.spared
     union all
    select j.label from {schema}.cancel_job(array(select x.id from jobs x where not x.spared),
                                            case when p_kill then make_interval(secs => p_kill_after_s) end) c
      join jobs j on j.id = c.id where c.what = 'asked';
end
$fn$;

-- celery_uncommitted: whether the caller's open transaction has enqueued one of these tasks.
--
-- The caller cannot see rows of other open transactions, and its subtransactions have higher xids than its own.
create or replace function {schema}.celery_uncommitted(p_labels text[]) returns boolean
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
declare
    v_own_xid      constant bigint := pg_current_xact_id_if_assigned()::text::bigint;
    v_xid_mask     constant bigint := 4294967295;  -- xmin has 32 bits, and wraps around
    v_max_distance constant bigint := 100000000;  -- an xid that seems further ahead is an older one
begin
    return v_own_xid is not null and exists (
        select from {schema}.celery_jobs(p_labels) j
         cross join lateral (select (j.writer::text::bigint - v_own_xid) & v_xid_mask as distance) d
         where case when d.distance < v_max_distance then pg_xact_status((v_own_xid + d.distance)::text::xid8) = 'in progress' end);
end
$fn$;

-- celery_fill: set the payload of a task's job, which the caller has enqueued in its open transaction.
--
-- A task's size limit applies to its raw arguments. In base64 they can exceed the payload limit of `enqueue`.
create or replace function {schema}.celery_fill(p_id bigint, p_payload jsonb) returns void
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
begin
    update {schema}.job j set payload = p_payload
     where j.id = p_id and j.claims = 0 and j.created_at >= now() and {schema}.celery_label(j.unique_key, j.tags) is not null
       and octet_length(p_payload::text) <= 4 * {max_payload_bytes};
    if not found then
        raise exception 'job % is not a new Celery task, or its payload is too large', p_id using errcode = '22023';
    end if;
end
$fn$;
