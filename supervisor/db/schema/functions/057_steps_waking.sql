-- How a job that waits in its steps is woken.
--
--   a signal, the end of a gathered job --note--> pass_steps --> due now
--
-- What must hold   While a job waits that could go on, there is a note: a signal and the end of a gathered job leave
--                  one, and so does the job itself when it begins to wait. Whichever commits last is checked after both.
-- Rights           those of the caller, unless a function says otherwise.

-- waits_until: when a job that waits in its steps is due; null if it does not wait. Internal; called by move.
--
-- Notes    If it waits for a signal or for jobs, this leaves a note: one of these may have come before the job was
--          ready to go on.
create or replace function {schema}.waits_until(p_id bigint) returns timestamptz
language plpgsql
set plan_cache_mode = force_generic_plan
set enable_seqscan = off
set enable_bitmapscan = off
set jit = off
as $fn$
declare
    v_until  timestamptz;
    v_noted  boolean;
begin
    select min(coalesce(s.until, {schema}.parked_at())), bool_or(s.kind <> 'sleep') into v_until, v_noted
      from {schema}.step s where s.job_id = p_id and s.state = 'waiting';
    if v_noted then
        insert into {schema}.gate_note (gate, key) values ({step_gate}, 'j:' || p_id);
        perform {schema}.tell_gates(clock_timestamp());
    end if;
    return v_until;
end
$fn$;

-- pass_steps: resume the jobs whose signal has come, or whose gathered jobs have all ended. Internal; called by
-- pass_notes.
--
-- Params   p_keys: of notes: 's:' and a signal's name, or 'j:' and the id of the job that waits.
-- Returns  the ids of the jobs that are due now. The caller sends the wake-ups.
-- Running  A job that has not left its worker yet is passed over: it leaves a note when it does.
create or replace function {schema}.pass_steps(p_keys text[]) returns bigint[]
language plpgsql
set plan_cache_mode = force_generic_plan
set enable_seqscan = off
set enable_bitmapscan = off
set enable_hashjoin = off
set enable_mergejoin = off
set jit = off
as $fn$
declare
    v_now timestamptz := clock_timestamp();
    v_ids bigint[] := '{}';
    v_key text;
    v_most constant integer := 1000;
    r     record;
begin
    foreach v_key in array p_keys loop
        for r in
            select s.job_id, row_number() over () as turn from {schema}.step s
             where left(v_key, 2) = 's:' and s.signal = substr(v_key, 3) and s.state = 'waiting'
               and exists (select from {schema}.job j where j.id = s.job_id and j.lease is null)
             union all
            select substr(v_key, 3)::bigint, 1 where left(v_key, 2) = 'j:'
             limit v_most
        loop
            if r.turn = v_most then
                insert into {schema}.gate_note (gate, key) values ({step_gate}, v_key);
            end if;
            continue when not {schema}.hold_row(r.job_id, {step_gate}, 'j:' || r.job_id)
                       or not exists (select from {schema}.job j where j.id = r.job_id and j.lease is null);
            update {schema}.step s set state = 'woken'
             where s.job_id = r.job_id and s.state = 'waiting'
               and (s.signal is not null and exists (select from {schema}.signal g where g.name = s.signal and g.expires_at > v_now)
                    or s.jobs is not null and not {schema}.any_left(s.jobs));
            continue when not found;
            if {schema}.set_due(r.job_id, v_now) is null then
                update {schema}.job j set run_at = v_now where j.id = r.job_id;
                perform {schema}.take_turns(array[j.id]) from {schema}.job j where j.id = r.job_id and j.fair_key is not null;
                v_ids := v_ids || r.job_id;
            end if;
        end loop;
    end loop;
    return v_ids;
end
$fn$;

-- signal: send a signal to the jobs that wait for this name, or will wait for it. For every language:
--
--     select supervisor.signal('approval:17', '{"by": "ann", "ok": true}');
--
-- The signal counts when the caller's transaction commits. Jobs that wait for it go on at once.
--
-- Params   p_value: what wait_for returns. p_keep: for how long later waits still find it.
-- Returns  whether it is the first one of this name. A later one changes nothing.
-- Locks    If another transaction has sent this name and has not committed, this waits for it.
-- Rights   those of its owner, as an enqueue.
create or replace function {schema}.signal(p_name text, p_value json default 'null', p_keep interval default '30 days') returns boolean
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
begin
    if p_name is null or octet_length(p_name) not between 1 and 512 then
        raise exception 'the name of a signal must have 1 to 512 bytes' using errcode = '22023';
    elsif p_keep is null or p_keep not between interval '1 second' and interval '366 days' then
        raise exception 'a signal is kept for 1 second to 366 days' using errcode = '22023';
    end if;
    insert into {schema}.signal as s (name, value, expires_at) values (p_name, coalesce(p_value, 'null'), clock_timestamp() + p_keep)
        on conflict (name) do update set value = excluded.value, sent_at = excluded.sent_at, expires_at = excluded.expires_at
        where s.expires_at <= clock_timestamp();
    if not found then
        return false;
    end if;
    insert into {schema}.gate_note (gate, key) values ({step_gate}, 's:' || p_name);
    perform {schema}.tell_gates(clock_timestamp());
    return true;
end
$fn$;
