-- Streams: output that a workflow's steps write for clients to read live. A part is the chunks that one attempt of a
-- step writes to one stream. Readers get events: the chunks, and then whether the part is kept or taken back
-- (retracted).
--
--   an attempt writes --> an open part --the step is stored as done--> kept --the step is discarded--.
--                             |--the attempt fails, or its run ends--> taken back <------------------'
--                             '--a cancelled attempt returns--> set aside --a replay uses its value--> kept
--
-- What must hold   Every writer has locked the job's row, so events commit in offset order and readers see no gaps.
--                  A worker stores an attempt's chunks before its step, and retracts an attempt before the next one
--                  ends.
--                  No part stays open after its run (close_parts), so an open part of a done step is from the attempt
--                  that succeeded.
--                  Retracting a part deletes its chunks, and adds an event at a later offset.
--                  Readers see a part that is set aside as retracted. Its chunks are saved at negative offsets.
-- Rights           those of the caller, unless a function says otherwise.

-- last_offset: the offset of the latest event of a stream; 0 if it has none. Internal.
create or replace function {schema}.last_offset(p_id bigint, p_stream text) returns bigint
language sql stable {pinned_scans} as $fn$
    select coalesce((select e.seq from {schema}.stream_event e where e.job_id = p_id and e.stream = p_stream collate "C"
                      order by e.seq desc limit 1), 0)
$fn$;

-- tell_readers: notify the clients that are waiting for a job's stream events. Internal.
--
-- Readers subscribe in `awaited`, so they are also notified when the job finishes. Their channel names distinguish them
-- from callers that wait for a result (core/db/queries/streams.py).
create or replace function {schema}.tell_readers(p_id bigint) returns void
language plpgsql {pinned_scans} as $fn$
begin
    perform pg_notify(a.waiter, p_id::text) from {schema}.awaited a
     where a.job_id = p_id and a.until > clock_timestamp() and strpos(a.waiter, ':' || 's') > 0;  -- Alembic takes a colon before a letter for a parameter
end
$fn$;

-- end_part: keep or retract a part. Internal.
--
-- Params   p_state: kept, taken_back or set_aside.
create or replace function {schema}.end_part(p_part {schema}.stream_part, p_state text) returns void
language plpgsql {pinned_scans} as $fn$
begin
    if p_state = 'set_aside' then
        insert into {schema}.stream_event (job_id, stream, seq, part, what, value)
        select e.job_id, e.stream, -e.seq, e.part, e.what, e.value from {schema}.stream_event e
         where e.job_id = p_part.job_id and e.stream = p_part.stream and e.seq >= p_part.part and e.part = p_part.part;
        p_state := 'taken_back';
    end if;
    update {schema}.stream_part p set state = p_state
     where p.job_id = p_part.job_id and p.claims = p_part.claims and p.nth = p_part.nth;
    insert into {schema}.stream_event (job_id, stream, seq, part, what)
    values (p_part.job_id, p_part.stream, {schema}.last_offset(p_part.job_id, p_part.stream) + 1, p_part.part, p_state);
    if p_state = 'taken_back' then
        delete from {schema}.stream_event e
         where e.job_id = p_part.job_id and e.stream = p_part.stream and e.seq >= p_part.part and e.part = p_part.part
           and e.what <> 'taken_back';
    end if;
    perform {schema}.tell_readers(p_part.job_id);
end
$fn$;

-- close_parts: after a run ends, keep its open parts whose steps are done, and retract the others. Internal.
--
-- Index    stream_part_open.
create or replace function {schema}.close_parts(p_id bigint) returns void
language plpgsql {pinned_joins} as $fn$
declare
    v_part {schema}.stream_part;
begin
    for v_part in select p.* from {schema}.stream_part p where p.job_id = p_id and p.state = 'open' order by p.claims, p.nth loop
        perform {schema}.end_part(v_part, case when exists (
            select from {schema}.step s
             where s.job_id = p_id and s.name = v_part.step_name and s.number = v_part.step_number and s.state = 'done')
            then 'kept' else 'taken_back' end);
    end loop;
end
$fn$;

-- take_back_step: retract the kept parts of a step. Internal.
--
-- Index    stream_part_step.
create or replace function {schema}.take_back_step(p_id bigint, p_name text, p_number integer) returns void
language plpgsql {pinned_scans} as $fn$
begin
    perform {schema}.end_part(p, 'taken_back') from {schema}.stream_part p
     where p.job_id = p_id and p.step_name = p_name collate "C" and p.step_number = p_number and p.state = 'kept';
    delete from {schema}.stream_event e using {schema}.stream_part p
     where p.job_id = p_id and p.step_name = p_name collate "C" and p.step_number = p_number
       and e.job_id = p_id and e.stream = p.stream and e.seq < 0 and e.part = p.part;
end
$fn$;

-- restore_step: append and keep the chunks that a step's latest attempt set aside. Internal.
--
-- Index    stream_part_step.
create or replace function {schema}.restore_step(p_id bigint, p_name text, p_number integer) returns void
language plpgsql {pinned_joins} as $fn$
declare
    v_part   {schema}.stream_part;
    v_offset bigint;
begin
    for v_part in
        select p.* from {schema}.stream_part p
         where p.job_id = p_id and p.step_name = p_name collate "C" and p.step_number = p_number
         order by p.claims desc fetch first 1 row with ties
    loop
        v_offset := {schema}.last_offset(p_id, v_part.stream);
        with aside as (
            delete from {schema}.stream_event e
             where e.job_id = p_id and e.stream = v_part.stream and e.seq < 0 and e.part = v_part.part returning e.seq, e.value)
        insert into {schema}.stream_event (job_id, stream, seq, part, what, value)
        select p_id, v_part.stream, v_offset + row_number() over (order by a.seq desc), v_offset + 1, 'chunk', a.value from aside a;
        continue when not found;
        update {schema}.stream_part p set part = v_offset + 1
         where p.job_id = p_id and p.claims = v_part.claims and p.nth = v_part.nth returning * into v_part;
        perform {schema}.end_part(v_part, 'kept');
    end loop;
end
$fn$;

-- write_streams: store a running job's stream changes, in order.
--
-- Params   p_session, p_id, p_claims: the run. The arrays are parallel, with one entry per change. p_whats is one of:
--          chunks     append the next `counts` elements of vals (JSON texts) to the part `nths`, after its first
--                     `befores` chunks. streams, names and numbers identify the stream and the step.
--          kept, taken_back, set_aside     end the part `nths` in that state.
--          withdrawn  retract the kept parts of the step (names, numbers).
--          restored   keep what that step has set aside.
-- Returns  whether the run still holds its job. The call may be repeated, even with more changes appended.
create or replace function {schema}.write_streams(
    p_session bigint, p_id bigint, p_claims bigint, p_whats text[], p_nths integer[], p_streams text[], p_names text[],
    p_numbers integer[], p_befores integer[], p_counts integer[], p_vals text[]
) returns boolean
language plpgsql {pinned_joins} as $fn$
declare
    v_part   {schema}.stream_part;
    v_used   integer := 0;  -- of p_vals
    v_stored integer;       -- the chunks of a change that are stored already
    v_offset bigint;
begin
    if {schema}.lock_runs(p_session, array[p_id], array[p_claims], array[false]) is null then
        return false;
    end if;
    for i in 1 .. cardinality(p_whats) loop
        select p.* into v_part from {schema}.stream_part p where p.job_id = p_id and p.claims = p_claims and p.nth = p_nths[i];
        if p_whats[i] = 'withdrawn' then
            perform {schema}.take_back_step(p_id, p_names[i], p_numbers[i]);
        elsif p_whats[i] = 'restored' then
            perform {schema}.restore_step(p_id, p_names[i], p_numbers[i]);
        elsif p_whats[i] <> 'chunks' then
            perform {schema}.end_part(v_part, p_whats[i]) where v_part.state = 'open';
        else
            if not found then
                insert into {schema}.stream_part (job_id, claims, nth, stream, part, step_name, step_number, expires_at)
                values (p_id, p_claims, p_nths[i], p_streams[i], {schema}.last_offset(p_id, p_streams[i]) + 1, p_names[i], p_numbers[i],
                        now() + {streams_kept})
                returning * into v_part;
            end if;
            v_stored := v_part.chunks - p_befores[i];
            if v_part.state = 'open' and v_stored < p_counts[i] then
                v_offset := {schema}.last_offset(p_id, v_part.stream);
                insert into {schema}.stream_event (job_id, stream, seq, part, what, value)
                select p_id, v_part.stream, v_offset + c.place, v_part.part, 'chunk', c.value::json
                  from unnest(p_vals[v_used + v_stored + 1 : v_used + p_counts[i]]) with ordinality as c (value, place);
                update {schema}.stream_part p set chunks = p_befores[i] + p_counts[i]
                 where p.job_id = p_id and p.claims = p_claims and p.nth = p_nths[i];
            end if;
            v_used := v_used + p_counts[i];
        end if;
    end loop;
    perform {schema}.tell_readers(p_id);
    return true;
end
$fn$;

-- detach_streams: unlink a job's stream parts from its steps. Internal; the caller is about to delete all the steps.
--
-- Params   p_done: the job has succeeded, so the retention period of all its parts starts now.
create or replace function {schema}.detach_streams(p_id bigint, p_done boolean) returns void
language plpgsql {pinned_scans} as $fn$
begin
    perform {schema}.close_parts(p_id);
    update {schema}.stream_part p set step_name = null, step_number = null, expires_at = now() + {streams_kept}
     where p.job_id = p_id and (p.step_name is not null or p_done);
end
$fn$;

-- take_back_all: retract everything that a job has written, because it is being replaced under the same id. Internal.
create or replace function {schema}.take_back_all(p_id bigint) returns void
language plpgsql {pinned_scans} as $fn$
begin
    perform {schema}.end_part(p, 'taken_back') from {schema}.stream_part p where p.job_id = p_id and p.state <> 'taken_back';
    delete from {schema}.stream_event e where e.job_id = p_id and e.seq < 0;
end
$fn$;

-- prune_streams: delete a batch of expired streams. Internal; called by prune_piece.
--
-- Returns  how many rows were deleted or postponed. A job's parts are deleted after its events.
create or replace function {schema}.prune_streams(p_limit integer) returns integer
language plpgsql {pinned_joins} as $fn$
declare
    v_ids       bigint[] := array(select distinct x.job_id from (
        select p.job_id from {schema}.stream_part p where p.expires_at < statement_timestamp() order by p.expires_at limit p_limit) x);
    v_events    integer;
    v_parts     integer;
    v_needed    bigint[];
    v_postponed integer;
begin
    v_needed := array(
        select i from unnest(v_ids) as i
         where exists (select from {schema}.job j where j.id = i offset 0)
            or exists (select from {schema}.dead_letter d where d.id = i offset 0)
            or i in (select h.id from {schema}.done_jobs(v_ids) h where h.finished_at > now() - {streams_kept}));
    update {schema}.stream_part p set expires_at = now() + {streams_kept} where p.ctid = any (array(
        select x.ctid from {schema}.stream_part x where x.job_id = any (v_needed) and x.expires_at < now() for update skip locked));
    get diagnostics v_postponed = row_count;
    v_ids := array(select unnest(v_ids) except select unnest(v_needed));
    delete from {schema}.stream_event e where e.ctid = any (array(
        select x.ctid from {schema}.stream_event x where x.job_id = any (v_ids) limit 10 * p_limit for update skip locked));
    get diagnostics v_events = row_count;
    delete from {schema}.stream_part p where p.ctid = any (array(
        select x.ctid from {schema}.stream_part x
         where x.job_id = any (array(select i from unnest(v_ids) as i
                                      where not exists (select from {schema}.stream_event e where e.job_id = i offset 0)))
           for update skip locked));
    get diagnostics v_parts = row_count;
    return v_postponed + v_events + v_parts;
end
$fn$;

-- read_streams: the next events of streams, and the status of their jobs in the same snapshot.
--
-- Params   p_waiter: the caller's LISTEN channel, which is notified of new events for at least 30 s; null: only read.
--          An event that commits during the subscription may send no notification. p_ids, p_streams, p_afters: parallel
--          arrays of job, stream and offset. p_most: the most events for each.
-- Returns  for each position (nth), the events after its offset, or one row without an event. last: the latest offset.
--          status: living (queued or running), done, dead, cancelled, gone (deleted or expired), or null (unknown).
-- Rights   those of its owner, as await_results.
create or replace function {schema}.read_streams(p_waiter text, p_ids bigint[], p_streams text[], p_afters bigint[], p_most integer)
returns table (nth integer, status text, last bigint, seq bigint, part bigint, what text, value text)
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_joins} as $fn$
#variable_conflict use_column
declare
    v_now timestamptz := clock_timestamp();
begin
    if p_waiter is not null then
        perform set_config('synchronous_commit', 'off', true);  -- as in await_results
        insert into {schema}.awaited as a (job_id, waiter, until)
        select distinct i.id, p_waiter, v_now + interval '1 minute' from unnest(p_ids) as i (id)
         where not exists (select from {schema}.awaited x
                            where x.job_id = i.id and x.waiter = p_waiter and x.until > v_now + interval '30 s' offset 0)
         order by 1
            on conflict (job_id, waiter) do update set until = excluded.until;
    end if;
    return query
    select r.nth::integer, j.status, j.last, e.seq, e.part, e.what, e.value::text
      from unnest(p_ids, p_streams, p_afters) with ordinality as r (id, stream, after, nth)
     cross join lateral (
           select coalesce(
                      (select 'living' from {schema}.job x where x.id = r.id),
                      (select d.status::text from {schema}.dead_letter d where d.id = r.id),
                      (select case when h.finished_at > v_now - {streams_kept} then 'done' else 'gone' end
                         from unnest({schema}.done_at(array[r.id])) as h (finished_at) limit 1),
                      (select case when max(p.expires_at) > v_now then 'done' when count(*) > 0 then 'gone' end
                         from {schema}.stream_part p where p.job_id = r.id),
                      (select 'gone' from {schema}.deleted_job x where x.id = r.id)) as status,
                  {schema}.last_offset(r.id, r.stream) as last
           offset 0) j
      left join lateral (select x.seq, x.part, x.what, x.value from {schema}.stream_event x
                          where j.status <> 'gone' and x.job_id = r.id and x.stream = r.stream collate "C" and x.seq > r.after
                          order by x.seq limit p_most) e on true
     order by r.nth, e.seq;
end
$fn$;
