-- Unique keys: finding the job that holds a key, and handling a new job that conflicts with it.
--
--   on_conflict   a duplicate   running       being cancelled   another kind   a workflow that has started a step
--   null          skipped       skipped       a successor       refused        skipped
--   skip          skipped       skipped       a successor       skipped        skipped
--   replace       replaced      a successor   a successor       refused        refused
--   raise         refused       refused       refused           refused        refused
--
-- A refusal is an error, which would abort the transaction of the Python client's caller. So that client has three
-- values of its own. `try` and `try_replace` are null and `replace`, except that a refused job is returned with
-- created = null. `keep` skips in every case, and the client raises. For a bulk enqueue, it sends
-- {"mode": the value, "callers": the ids of the running jobs that make the call, "jobs": the jobs}.
--
-- Elsewhere: how a successor waits for the key (core/features/keys/sql/successors.sql).

-- hold_of: the job that holds a key through unique_hold. No row if there is none. Internal.
--
-- A queued workflow that has begun steps counts as running for unique_states, because it will not read again what its
-- steps have read. Its returned state is still queued, so it can be replaced.
create or replace function {schema}.hold_of(p_key text) returns table (id bigint, state text, kind text, cancel_at timestamptz)
language sql stable as $fn$
    select h.job_id, s.state, coalesce(j.kind, h.kind), j.cancel_at
      from {schema}.unique_hold h
      left join lateral (select x.id, x.lease, x.kind, x.cancel_at from {schema}.job x where x.id = h.job_id offset 0) j on true
     cross join lateral (
           select coalesce(
               case when j.lease is not null then 'running' when j.id is not null then 'queued' end,
               (select d.status from {schema}.dead_letter d where d.id = h.job_id),
               'done') as state) s
     where h.unique_key = p_key
       and case when s.state = 'queued' and exists (select from {schema}.step b where b.job_id = h.job_id offset 0) then 'running'
                else s.state end = any (h.states)
       and (s.state in ('queued', 'running') or h.until > clock_timestamp())
$fn$;

-- key_holder: the id and the state of hold_of. Internal; inlined.
create or replace function {schema}.key_holder(p_key text) returns table (id bigint, state text)
language sql stable as $fn$
    select h.id, h.state from {schema}.hold_of(p_key) h
$fn$;

-- unique_holders: the jobs that hold a key, either in job.unique_key or through unique_hold. Internal.
create or replace function {schema}.unique_holders(p_key text) returns bigint[]
language plpgsql stable {pinned_scans} as $fn$
begin
    return array(select j.id from {schema}.job j where j.unique_key = p_key union all select h.id from {schema}.key_holder(p_key) h);
end
$fn$;

-- key_of: the unique key of a queued job, from its row or from unique_hold. Internal. To avoid deadlocks with bulk
-- enqueues, callers that lock several jobs lock them in the order of these keys.
create or replace function {schema}.key_of(p_id bigint, p_key text) returns text
language sql stable as $fn$
    select coalesce(p_key, (select h.unique_key from {schema}.unique_hold h where h.job_id = p_id)) collate "C"
$fn$;

-- holder_kind: the kind of a job that holds a unique key, or null. A client asks this to explain a refusal. Internal.
create or replace function {schema}.holder_kind(p_id bigint) returns text
language sql stable security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
    select coalesce((select j.kind from {schema}.job j where j.id = p_id), (select h.kind from {schema}.unique_hold h where h.job_id = p_id))
$fn$;

-- is_skipped: whether a new job is simply skipped because of the holder of its key. Internal; inlined.
create or replace function {schema}.is_skipped(p_on_conflict text, p_kind text, p_holder_kind text, p_cancel_at timestamptz)
returns boolean
language sql immutable as $fn$
    select case coalesce(p_on_conflict, 'try')
               when 'try' then p_cancel_at is null and p_kind = coalesce(p_holder_kind, p_kind)
               when 'skip' then p_cancel_at is null
               else p_on_conflict = 'keep' end
$fn$;

-- replacement_refusal: why a job that is not being cancelled cannot be replaced, or null. Internal.
create or replace function {schema}.replacement_refusal(p_id bigint) returns text
language plpgsql stable as $fn$
begin
    return case when {seam.has_started_work(p_id)} then 'a workflow with this unique_key has started its steps' end;
end
$fn$;

-- add_keyed: insert one job with a unique_key, or find the job that holds the key. Internal. It sends no wake-up for a
-- job that it replaces.
--
-- A key is stored in one of two places. A key that is held while the job is queued or running, the usual case, is in
-- job.unique_key under a unique index. A key that is held for a period or in other states is in unique_hold. Every
-- transaction that takes a key first inserts it into the index, if only briefly, and then reads unique_hold. Of two
-- transactions with the same key, the second therefore waits for the first and then sees its result.
--
-- Each iteration reads unique_hold (which avoids most failing inserts), tries the insert, reads unique_hold again, and
-- then reads the job that holds the key. If that job finishes in between, the loop starts over.
-- Params   p_id, p: as in add_job. p_gated: whether the job has gates. If so, p_gate has its keys, without id and gate.
-- Returns  one row: the id of the new job or of the key's holder, and whether a job was created or replaced.
--          A job that keeps its position because of its max_delay does not count as replaced. created is null
--          if `try` or `try_replace` was refused.
create or replace function {schema}.add_keyed(p_id bigint, p record, p_gated boolean, p_gate {schema}.gated)
returns table (id bigint, created boolean, replaced boolean)
language plpgsql {pinned_scans} as $fn$
#variable_conflict use_column
declare
    v_key_in_row  boolean := p.unique_states is null or p.unique_states @> array['queued', 'running'];
    v_key_in_hold boolean := p.unique_for is not null or not v_key_in_row;
    v_run_at      timestamptz := case when p_gated then {schema}.parked_at() else p.run_at end;
    v_id          bigint := p_id;
    c_replaces    constant boolean := p.on_conflict = any ({replacing});
    v_holder      bigint;
    v_state       text;
    v_kind        text;
    v_cancel_at   timestamptz;
    v_refusal     text;
    v_hint        text;
    v_ahead       bigint[];  -- the jobs with this key that the replaced job was waiting for
    v_key         text;  -- the key in the row of the other job
    v_was_gated   boolean;
    v_problem     text;
    v_old         record;
begin
    created := false;
    replaced := false;
    for attempt in 1 .. 100 loop
        v_holder := null;
        if exists (select from {schema}.unique_hold h where h.unique_key = p.unique_key) then
            select h.* into v_holder, v_state, v_kind, v_cancel_at from {schema}.hold_of(p.unique_key) h;
        end if;
        if v_holder is null then
            v_id := coalesce(v_id, nextval('{schema}.job_id_seq'));
            insert into {schema}.job (id, run_at, unique_key, gated, {new_columns}, {column_option_names})
            values (v_id, v_run_at, p.unique_key, nullif(p_gated, false), {p.new_columns}, {p.column_option_stored})
            on conflict (unique_key) where unique_key is not null do nothing;
            if found then
                if not v_key_in_hold and current_setting('transaction_isolation') <> 'read committed' then
                    -- An old snapshot may not show an existing row of unique_hold. Then this insert raises a
                    -- serialization error, as it should.
                    insert into {schema}.unique_hold (unique_key, job_id, until, states) values (p.unique_key, v_id, p.created_at, '{}')
                    on conflict (unique_key) do nothing;
                    delete from {schema}.unique_hold h where h.unique_key = p.unique_key and h.job_id = v_id;
                end if;
                if exists (select from {schema}.unique_hold h where h.unique_key = p.unique_key) then
                    select h.* into v_holder, v_state, v_kind, v_cancel_at from {schema}.hold_of(p.unique_key) h;
                end if;
                if v_holder is null then
                    if v_key_in_hold then
                        if not {schema}.hold_key(p.unique_key, v_id, p.kind, p.created_at, p.unique_for, p.unique_states, null) then
                            delete from {schema}.job j where j.id = v_id;
                            continue;
                        end if;
                    end if;
                    if not v_key_in_row then
                        update {schema}.job j set unique_key = null where j.id = v_id;
                    end if;
                    {seam.inserted(v_id, p, p_gated, p_gate)}
                    {seam.unique_key_taken(v_id, p.unique_key)}
                    id := v_id;
                    created := true;
                    return next;
                    return;
                end if;
                delete from {schema}.job j where j.id = v_id;
            end if;
        end if;

        if v_holder is null then
            select j.id, case when j.lease is null then 'queued' else 'running' end, j.kind, j.cancel_at
              into v_holder, v_state, v_kind, v_cancel_at
              from {schema}.job j where j.unique_key = p.unique_key;
            continue when not found;
        end if;
        id := v_holder;
        if {schema}.is_skipped(p.on_conflict, p.kind, v_kind, v_cancel_at) then
            return next;
            return;
        end if;
        if p.on_conflict = 'raise' then
            v_refusal := 'a job with this unique_key is ' || case when v_state in ('queued', 'running') then 'queued or running'
                                                                  else v_state || ', and it is taken for some time' end;
            v_hint := 'on_conflict => ''skip'' returns that job''s id instead';
            exit;
        end if;
        if v_kind <> p.kind and p.on_conflict is distinct from 'skip' then
            if not {schema}.are_aliases(p.kind, v_kind) then
                v_refusal := format('a job of another kind, %s, has this unique_key', quote_literal(v_kind));
                v_hint := 'give each kind its own keys. If they are meant to share a key, pass on_conflict => ''skip''';
                exit;
            end if;
        end if;
        if v_state = 'running' and (c_replaces or v_cancel_at is not null) then
            if v_cancel_at is null then
                v_refusal := {schema}.replacement_refusal(v_holder);
                exit when v_refusal is not null;
            end if;
            v_id := coalesce(v_id, nextval('{schema}.job_id_seq'));
            begin
                if not {schema}.hold_key(
                    p.unique_key, v_id, p.kind, p.created_at, p.unique_for,
                    case when 'queued' <> all (p.unique_states) then p.unique_states || array['queued'] else p.unique_states end, v_holder) then
                    raise exception 'another successor' using errcode = 'QS003';
                end if;
            exception when sqlstate 'QS003' then  -- release the key's row, because a replacement locks the job before it
                continue;
            end;
            insert into {schema}.job (id, run_at, gated, {new_columns}, {column_option_names})
            values (v_id, v_run_at, nullif(p_gated, false), {p.new_columns}, {p.column_option_stored});
            {seam.inserted(v_id, p, p_gated, p_gate)}
            {seam.awaits_key(v_id, array[v_holder])}
            {seam.supersedes(v_id, p.kind)}
            id := v_id;
            created := true;
        elsif c_replaces and v_state = 'queued' then
            -- If a claim commits after our statement has read the job, the statement locks the running job, even with
            -- SKIP LOCKED. Its acknowledgement would then wait for us or deadlock. The lock is therefore taken in a
            -- block, so that an error can release it. The block costs a subtransaction, so it is skipped for a job that
            -- no claim can take: one that is not due within a second and is not parked.
            select j.id, j.unique_key, j.gated into id, v_key, v_was_gated from {schema}.job j
             where j.id = v_holder and j.lease is null
               and j.run_at > clock_timestamp() + interval '1 second'
               and (j.run_at < {schema}.parked_at()) is true  -- so that job_lane is not used
               for update skip locked;  -- a weaker lock is not enough: see db/README.md
            if not found then
                begin
                    select j.id, j.unique_key, j.gated into id, v_key, v_was_gated from {schema}.job j
                     where j.id = v_holder and j.lease is null
                       for update;
                    if not found then
                        raise exception 'claimed' using errcode = 'QS003';
                    end if;
                exception when sqlstate 'QS003' then
                    continue;
                end;
            end if;
            -- Another producer that had locked the job may have replaced it, which changes or clears its key.
            continue when v_key is distinct from p.unique_key
                      and not exists (select from {schema}.key_holder(p.unique_key) h where h.id = v_holder);
            if v_was_gated then
                v_refusal := {schema}.replacement_refusal(v_holder);
                exit when v_refusal is not null;
            end if;
            v_problem := {seam.validate_replacement(v_holder, p.after)};
            if v_problem is not null then
                raise exception '%', v_problem using errcode = '22023';
            end if;
            if v_key is null and v_key_in_row then
                declare
                    c_lock_timeout constant text := current_setting('lock_timeout');
                begin
                    -- Other transactions lock the index entry first and this row second, so waiting could deadlock.
                    perform set_config('lock_timeout', '50ms', true);
                    update {schema}.job j set unique_key = p.unique_key where j.id = v_holder;
                    perform set_config('lock_timeout', c_lock_timeout, true);
                exception when unique_violation or lock_not_available then
                    -- Another job took the key while this job was running, or a transaction is trying to take it now.
                    -- This job keeps its key in unique_hold instead.
                    v_key_in_row := false;
                    v_key_in_hold := true;
                    v_ahead := array(select j.id from {schema}.job j where j.unique_key = p.unique_key);
                end;
            end if;
            if v_key_in_hold then
                continue when not {schema}.hold_key(p.unique_key, v_holder, p.kind, p.created_at, p.unique_for, p.unique_states, v_holder);
            else
                delete from {schema}.unique_hold h where h.unique_key = p.unique_key and h.job_id = v_holder;
            end if;
            if p.headers ? {due_by_header} then
                -- max_delay: the earlier limit stays, unless the job has been claimed since that limit was set.
                select to_timestamp(least(p.headers -> {due_by_header} -> 0,
                                          case when j.headers -> {due_by_header} -> 1 = to_jsonb(j.claims)
                                               then j.headers -> {due_by_header} -> 0 end)::float8) as due_by,
                       j.claims, (j.queue, j.priority) = (p.queue, p.priority) as same_lane,
                       j.headers -> {due_by_header} -> 1 = to_jsonb(j.claims) and j.kind = p.kind
                       and {seam.waits_alike(j, p, p_gate)} as same_waits
                  into v_old from {schema}.job j where j.id = v_holder;
                p.headers := p.headers || {core.due_by_header(v_old.due_by, v_old.claims)};
                if v_old.due_by <= p.created_at and v_old.same_lane and v_old.same_waits then
                    -- The job keeps its position. Otherwise steady calls would keep it behind a backlog forever.
                    update {schema}.job j
                       set payload = p.payload, max_attempts = p.max_attempts, max_crashes = p.max_crashes, timeout = p.timeout,
                           headers = (p.headers - {result_id_header}) || jsonb_strip_nulls(jsonb_build_object({result_id_header}, j.headers -> {result_id_header})), ({column_option_names}) = row({p.column_option_stored}),
                           unique_key = case when v_key_in_row then p.unique_key end
                     where j.id = v_holder;
                    return next;
                    return;
                elsif p_gated then
                    p_gate.due_at := least(p_gate.due_at, v_old.due_by);
                else
                    v_run_at := least(v_run_at, greatest(v_old.due_by, p.created_at));
                    if not (v_old.same_lane and v_old.same_waits) then  -- the caller announces only the time that it asked for
                        perform {schema}.wake(p.queue, array[p.priority::smallint], v_run_at);
                    end if;
                end if;
            end if;
            {seam.before_replace(v_holder, v_key, v_was_gated, v_ahead)}
            -- The row becomes a new job with the same id, so attempts and crashes are reset. created_at changes too: it
            -- is part of idempotency keys, and a run may have used one without recording a step.
            update {schema}.job j
               set kind = p.kind, payload = p.payload, queue = p.queue, priority = p.priority, run_at = v_run_at,
                   max_attempts = p.max_attempts, max_crashes = p.max_crashes, timeout = p.timeout, headers = (p.headers - {result_id_header}) || jsonb_strip_nulls(jsonb_build_object({result_id_header}, j.headers -> {result_id_header})),
                   attempts = 0, crashes = 0, suspect = false, unknown_since = null, start_by = null, start_within = null, finish_by = null,
                   ({column_option_names}) = row({p.column_option_stored}), gated = nullif(p_gated, false),
                   created_at = case when j.claims > 0 then p.created_at else j.created_at end,
                   unique_key = case when v_key_in_row then p.unique_key end
             where j.id = v_holder;
            {seam.inserted(v_holder, p, p_gated, p_gate)}
            {seam.replaced(v_holder, p.unique_key, v_was_gated)}
            if v_ahead is not null then
                {seam.awaits_key(v_holder, v_ahead)}
                {seam.supersedes(v_holder, p.kind)}
            end if;
            replaced := true;
        end if;
        return next;
        return;
    end loop;
    if v_refusal is null then
        raise exception 'unique_key changed hands 100 times during one enqueue' using errcode = '40001',
            hint = 'retry the transaction';
    elsif p.on_conflict in ('try', 'try_replace') then
        created := null;
        return next;
    else
        raise exception '%', v_refusal using errcode = '23505', detail = format('job %s holds it', v_holder),
            hint = coalesce(v_hint, 'cancel it first, or wait until it has finished');
    end if;
end
$fn$;

-- hold_key: record in unique_hold which job holds a key, until when, and in which states. Internal.
--
-- A successor is added without the key's index entry. So this waits for any transaction that is writing the key's row,
-- and then checks again who holds the key.
-- Params   p_from: the holder that gives the key up, or null if the key should be free.
-- Returns  false, without a change, if another job holds the key.
create or replace function {schema}.hold_key(
    p_key text, p_id bigint, p_kind text, p_now timestamptz, p_keep interval, p_states text[], p_from bigint
) returns boolean
language plpgsql {pinned_scans} as $fn$
begin
    p_states := coalesce(p_states, case when p_keep is null then '{queued,running}' else '{queued,running,done}' end::text[]);
    insert into {schema}.unique_hold as h (unique_key, job_id, kind, until, states)
    values (p_key, p_id, p_kind, p_now + coalesce(p_keep, '0'), p_states)
        on conflict (unique_key) do update  -- this locks the row even if the condition is false
       set job_id = excluded.job_id, kind = excluded.kind, until = excluded.until, states = excluded.states
     where h.job_id = p_from;
    if found then
        return true;
    end if;
    update {schema}.unique_hold h set job_id = p_id, kind = p_kind, until = p_now + coalesce(p_keep, '0'), states = p_states
     where h.unique_key = p_key and not exists (select from {schema}.key_holder(p_key));
    return found;
end
$fn$;

-- prune_holds: delete a small batch of expired rows of unique_hold. Internal; called by prune_piece.
--
-- An expired key is still held while its job is queued or running. In that case the row is reduced to those two states
-- and checked again later, unless the key is also in the job's own row.
create or replace function {schema}.prune_holds(p_limit integer) returns bigint
language plpgsql {pinned_joins} as $fn$
declare
    v_count bigint;
begin
    with expired as materialized (
        select x.unique_key, array(select s from unnest(x.states) s where s in ('queued', 'running')) as active_states,
               exists (select from {schema}.job j where j.id = x.job_id and j.unique_key is null) as needed
          from {schema}.unique_hold x
         where x.until < statement_timestamp()
         order by x.until limit p_limit
           for update skip locked),
    deleted as (
        delete from {schema}.unique_hold h using expired
         where h.unique_key = expired.unique_key and (expired.active_states = '{}' or not expired.needed)),
    extended as (
        update {schema}.unique_hold h set states = expired.active_states, until = clock_timestamp() + interval '10 minutes' from expired
         where h.unique_key = expired.unique_key and expired.active_states <> '{}' and expired.needed)
    select count(*) into v_count from expired;
    return v_count;
end
$fn$;
