-- The operators' functions for paused kinds. They run with the rights of their owner.

-- check_kind: raise an error for an invalid kind. Internal.
create or replace function {schema}.check_kind(p_kind text) returns void
language plpgsql as $fn$
begin
    if p_kind is null or octet_length(p_kind) not between 1 and {max_name_bytes} then
        raise exception 'kind must be 1 to {max_name_bytes} bytes long, not %', coalesce(octet_length(p_kind)::text, 'null')
            using errcode = '22023';
    end if;
end
$fn$;

-- pause_kind: stop workers from claiming jobs of a kind, in all queues. Running jobs continue, and you can still enqueue.
--
-- Params   by: who is pausing the kind, for display. At most 200 bytes. The default is the database role.
-- Returns  true if this call paused the kind. If it was already paused, the original time and name are kept.
-- When     on commit. A job that a worker has already claimed may still start within about a second.
create or replace function {schema}.pause_kind(kind text, by text default null) returns boolean
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
#variable_conflict use_column
begin
    perform {schema}.check_kind(pause_kind.kind);
    if octet_length(pause_kind.by) > 200 then
        raise exception 'by must be at most 200 bytes long, not %', octet_length(pause_kind.by) using errcode = '22023';
    end if;
    insert into {schema}.paused_kind (kind, paused_at, paused_by)
    values (pause_kind.kind, clock_timestamp(), coalesce(pause_kind.by, session_user))
        on conflict (kind) do nothing;
    if not found then
        return false;
    end if;
    insert into {schema}.kind_parking (kind) values (pause_kind.kind)
        on conflict (kind) do update set last_id = default, checked_at = default, behind = default;
    -- Unlike announce_timer, this also reaches busy supervisors, whose workers have prefetched jobs.
    perform pg_notify({channel}, json_build_object('at', extract(epoch from clock_timestamp()), 'gate', true)::text);
    return true;
end
$fn$;

-- resume_kind: let workers claim the jobs of a paused kind again. Its backlog is released in batches, by priority.
--
-- Returns  whether the kind was paused.
create or replace function {schema}.resume_kind(kind text) returns boolean
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
begin
    perform {schema}.check_kind(resume_kind.kind);
    delete from {schema}.paused_kind k where k.kind = resume_kind.kind;
    if not found then
        return false;
    end if;
    {core.add_timer({need_gate}, {paused_prefix} || resume_kind.kind)};
    perform {schema}.announce_timer(clock_timestamp());
    return true;
end
$fn$;

-- paused_kinds: list the paused kinds.
--
-- Columns  one row per `kind`, with `paused_at` and `paused_by`. `waiting` is the number of due jobs that supervisors
--          have set aside so far. Counting stops at 10,000.
create or replace function {schema}.paused_kinds() returns table (kind text, paused_at timestamptz, paused_by text, waiting bigint)
language sql stable security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
    select k.kind, k.paused_at, k.paused_by,
           (select count(*) from (select from {schema}.need_job w where w.need = {paused_prefix} || k.kind and w.waits limit 10000) x)
      from {schema}.paused_kind k order by k.kind
$fn$;
