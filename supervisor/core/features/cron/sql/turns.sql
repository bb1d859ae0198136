-- Turns: how the runs of a backfill share their schedule's unique key with each other and with its regular runs.
--
--   backfill_ticks --a row in backfill_turn--> the prerequisites gate --take_backfill_turn--> the key in the job's row
--
-- What must hold   A run starts only with the key in its row, so it overlaps with no other job that has the key.
--                  It waits for the earlier ticks with that key, however they end, and then for the key's holders.
--                  A regular run is not skipped because of a backfill's run. It becomes that run's successor, and so
--                  goes before the rest of the backfill.
-- Elsewhere        successors (core/features/keys/sql/successors.sql).

-- without_unique_key: the options of a completed job without its unique key, for enqueue_ticks. Internal.
create or replace function {schema}.without_unique_key(p_job jsonb) returns jsonb
language sql immutable as $fn$
    select p_job - 'headers' || '{"as_given": true, "unique_key": null, "unique_for": null, "unique_states": null, "max_delay": null}'
$fn$;

-- await_turns: block those of these jobs that have not had their turn. Internal; the caller has inserted or locked them.
--
-- Their finish_within counts from their turn.
create or replace function {schema}.await_turns(p_ids bigint[]) returns void
language plpgsql {pinned_joins} as $fn$
declare
    v_id bigint;
begin
    for v_id in select t.job_id from {schema}.backfill_turn t where t.job_id = any (p_ids) loop
        update {schema}.job j set finish_by = null where j.id = v_id and j.finish_by is not null;
        perform {schema}.park_behind_links(v_id);
    end loop;
end
$fn$;

-- take_backfill_turn: give a backfill's run its unique key, if it is next. Internal; called at the prerequisites gate,
-- with the job locked.
--
-- A finished job that holds the key through unique_for delays no run, and a run does not keep the key after its end.
-- Returns  whether the job may leave the gate. If not, it has a link or a timer.
-- Index    backfill_turn_order.
create or replace function {schema}.take_backfill_turn(p_id bigint) returns boolean
language plpgsql set lock_timeout = '5ms' {pinned_joins} as $fn$
declare
    c_turn  constant {schema}.backfill_turn := (select t from {schema}.backfill_turn t where t.job_id = p_id);
    v_ahead bigint[];
begin
    v_ahead := array(select t.job_id from {schema}.backfill_turn t
                      where t.unique_key = c_turn.unique_key and (t.tick, t.job_id) < (c_turn.tick, p_id)
                        and exists (select from {schema}.job j where j.id = t.job_id offset 0)
                      order by t.tick desc, t.job_id desc limit 1);
    if v_ahead = '{}' then
        v_ahead := array(select j.id from {schema}.job j where j.id = any ({schema}.unique_holders(c_turn.unique_key collate "default")));
    end if;
    if {schema}.wait_behind(p_id, v_ahead) then
        return false;
    end if;
    begin
        update {schema}.job j set unique_key = c_turn.unique_key where j.id = p_id;
    exception when unique_violation or lock_not_available then  -- another transaction is taking the key
        {core.add_retry_timer({parents_gate}, p_id::text)};
        return false;
    end;
    delete from {schema}.backfill_turn t where t.job_id = p_id;
    perform {schema}.limit_finish(array[p_id]);
    return not {schema}.await_key(p_id, c_turn.unique_key collate "default");
end
$fn$;

-- enqueue_behind_backfill: enqueue a regular run whose unique key was taken, if only a backfill's run has that key.
-- Internal; called by fire_tick, whose caller has locked the schedule.
--
-- Returns  the new job, or null.
-- Rights   those of its owner: a worker may not add links.
create or replace function {schema}.enqueue_behind_backfill(p_row {schema}.schedule, p_tick timestamptz, p_options jsonb) returns bigint
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
declare
    c_job    constant jsonb := {schema}.completed_one({schema}.schedule_job(p_row, '{}'), '');
    c_key    constant text := c_job ->> 'unique_key';
    v_states text[];
    v_id     bigint;
begin
    -- A backfill's run has the key in its row. It may also have ended since the enqueue saw it.
    if exists (select from {schema}.key_holder(c_key))
       or exists (select from {schema}.job j where j.unique_key = c_key and j.headers -> 'backfill' is distinct from 'true') then
        return null;
    end if;
    v_states := (select array_agg(s) || case when not bool_or(s = 'queued') then array['queued'] end
                   from jsonb_array_elements_text(nullif(c_job -> 'unique_states', 'null')) s);
    select e.id into v_id from {schema}.enqueue_ticks(p_row, array[p_tick], {schema}.without_unique_key(c_job) || p_options) e;
    if not {schema}.hold_key(c_key, v_id, p_row.kind, (select j.created_at from {schema}.job j where j.id = v_id),
                             make_interval(secs => (c_job ->> 'unique_for')::float8), v_states, null) then
        raise sqlstate 'QS003';  -- another job has become the successor, so this run is a duplicate after all
    end if;
    perform {schema}.await_predecessors(v_id, array(select j.id from {schema}.job j where j.unique_key = c_key));
    return v_id;
exception when sqlstate 'QS003' then
    return null;
end
$fn$;
