-- Sending messages to workflows, and handling messages that are never received. For receiving, see
-- messages_receive.sql.
--
--   the job finishes, or a message commits later --timer--> pass_unreceived --> logged; hand_on_messages can move it
--                                                              '--from send_or_start, and the job is done--> a new job
--
-- For a message of send_or_start, message.starts is the job to enqueue if its workflow succeeds without receiving it.
--
-- What must hold   A job with a message has job.gated set (pass_steps), so that finishing it finds the message.
--                  A message starts at most one job, so a handler that never receives it cannot loop forever.
-- Rights           The public functions run with their owner's rights, as enqueue does.

-- message_refusal: why a job cannot accept a message (done, dead, cancelled, unknown or full), or null. Internal.
create or replace function {schema}.message_refusal(p_job bigint) returns text
language plpgsql {pinned_scans} as $fn$
declare
    -- One statement reads both tables, because the job may move between them. No job moves back from the history.
    v_status constant text := coalesce((select 'living' from {schema}.job j where j.id = p_job),
                                       (select case when {schema}.waits_for_code(d.id) then 'living' else d.status::text end
                                          from {schema}.dead_letter d where d.id = p_job));
begin
    if v_status is distinct from 'living' then
        return coalesce(v_status, case when {schema}.done_at(array[p_job]) = '{}' then 'unknown' else 'done' end);
    end if;
    -- Counting is slow, and unnecessary if the ids span less than the limit.
    if (select m.id from {schema}.message m where m.job_id = p_job order by m.id desc limit 1)
       - (select m.id from {schema}.message m where m.job_id = p_job order by m.id limit 1) + 1 >= {max_messages} then
        if (select count(*) from {schema}.message m where m.job_id = p_job and not m.taken) >= {max_messages} then
            return 'full';
        end if;
    end if;
    return null;
end
$fn$;

-- refuse_message: raise the error for a result of message_refusal, unless that is null. Internal.
create or replace function {schema}.refuse_message(p_job bigint, p_why text) returns void
language plpgsql as $fn$
begin
    if p_why = 'full' then
        raise exception 'job % has % messages that it has not received, which is the limit: send more when it has caught up',
                        p_job, {max_messages} using errcode = '54000';
    elsif p_why is not null then
        raise exception 'job % is %: only a queued or running job takes messages', p_job, p_why using errcode = '55000';
    end if;
end
$fn$;

-- add_message_timers: add a timer (046_timers.sql) for each of these jobs that has unreceived messages. Internal.
create or replace function {schema}.add_message_timers(p_ids bigint[]) returns void
language plpgsql {pinned_joins} as $fn$
begin
    {core.add_timer({step_gate}, {job_prefix} || i.id)} from unnest(p_ids) as i (id)
     where exists (select from {schema}.message m where m.job_id = i.id and not m.taken offset 0);
    if found then
        perform {schema}.announce_timer(date_trunc('second', clock_timestamp()));  -- one notification for many messages
    end if;
end
$fn$;

-- add_message: insert a message, unless the job cannot accept it. Internal.
--
-- Returns  as message_refusal.
create or replace function {schema}.add_message(p_job bigint, p_topic text, p_value json, p_unset json, p_key text, p_starts jsonb) returns text
language plpgsql as $fn$
declare
    v_refusal text;
begin
    if p_topic is null or octet_length(p_topic) not between 1 and 512 then
        raise exception 'the topic of a message must have 1 to 512 bytes' using errcode = '22023';
    end if;
    perform {schema}.check_value(p_value);
    v_refusal := {schema}.message_refusal(p_job);
    if v_refusal is null then
        insert into {schema}.message (job_id, topic, value, unset, unique_key, starts)
        values (p_job, p_topic, coalesce(p_value, 'null'), p_unset, p_key, p_starts);
        {core.add_timer({step_gate}, {job_prefix} || p_job)};
        perform {schema}.announce_timer(date_trunc('second', clock_timestamp()));
    end if;
    return v_refusal;
end
$fn$;

-- try_send: like send, but return the reason for a rejection instead of aborting the caller's transaction.
--
-- Returns  null if the message was added. Otherwise why not: done, dead, cancelled, unknown or full.
create or replace function {schema}.try_send(p_job bigint, p_topic text, p_value json default 'null') returns text
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
begin
    return {schema}.add_message(p_job, p_topic, p_value, null, null, null);
end
$fn$;

-- try_send: the same, with the note of the value's unset fields (core/model/unset_fields.py). Internal.
create or replace function {schema}.try_send(p_job bigint, p_topic text, p_value json, p_unset json) returns text
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
begin
    return {schema}.add_message(p_job, p_topic, p_value, p_unset, null, null);
end
$fn$;

-- send: send a message to a workflow that is queued, running, or dead until other code is deployed.
--
--     select supervisor.send(17, 'reply', '{"text": "yes"}');
--
-- The message is delivered when your transaction commits. A workflow that is waiting on the topic resumes immediately.
--
-- Params   p_value: the value that `job.receive` returns.
-- Errors   SQLSTATE 55000 if the job has finished or does not exist, and 54000 if it has too many unreceived messages.
create or replace function {schema}.send(p_job bigint, p_topic text, p_value json default 'null') returns void
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
begin
    perform {schema}.refuse_message(p_job, {schema}.try_send(p_job, p_topic, p_value));
end
$fn$;

-- adopt_messages: give a job the send_or_start messages that done or replaced jobs with its key did not receive. Internal.
--
-- Params   p_started: the job was enqueued for these messages, so the oldest of them must not start another job.
-- Index    message_key.
create or replace function {schema}.adopt_messages(p_job bigint, p_key text, p_started boolean) returns void
language plpgsql {pinned_joins} as $fn$
begin
    with left_over as materialized (
        select m.job_id, m.id from {schema}.message m
         where m.unique_key = p_key and not m.taken
           and not exists (select from {schema}.job j where j.id = m.job_id offset 0)
           and not exists (select from {schema}.dead_letter d where d.id = m.job_id and d.reason is distinct from 'replaced' offset 0)
           for update skip locked)
    update {schema}.message m
       set job_id = p_job, step = null,
           (unique_key, starts) = (select m.unique_key, m.starts where not p_started or m.id > (select min(x.id) from left_over x))
      from left_over l where m.job_id = l.job_id and m.id = l.id and m.job_id = any (array(select x.job_id from left_over x));
    perform {schema}.add_message_timers(array[p_job]);
end
$fn$;

-- predecessor_of: the job that a successor waits for, unless it has ended or is being cancelled. Otherwise null. Internal.
--
-- The kind tells it from a cleanup job that has reserved the key, which has the same sort of link.
create or replace function {schema}.predecessor_of(p_id bigint) returns bigint
language plpgsql stable {pinned_joins} as $fn$
begin
    return (select min(p.id) from {schema}.job_after l
             cross join lateral (select x.id, x.kind, x.cancel_at from {schema}.job x where x.id = l.parent offset 0) p
             cross join lateral (select x.kind from {schema}.job x where x.id = l.child offset 0) s
             where l.child = p_id and l.failed = 'run' and l.joined and p.cancel_at is null
               and (l.supersedes is not null or p.kind = s.kind or {schema}.are_aliases(p.kind, s.kind)));
end
$fn$;

-- try_send_or_start: like send_or_start, but return the reason for a rejection instead of raising an error.
--
-- Params   p_job: as an element of enqueue_many. p_unset: as in try_send.
-- Returns  refusal: as try_send.
-- Held     A workflow whose compensation is held still has its key, so it gets the message, unless it has been
--          cancelled. The lock makes a compensation wait until it can see the message.
-- Replaced A successor cannot start before the earlier job has ended, which may need the message. So the earlier job
--          gets it, unless it is being cancelled.
create or replace function {schema}.try_send_or_start(p_job jsonb, p_topic text, p_value json, p_unset json,
                                                      out id bigint, out created boolean, out refusal text)
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
declare
    v_key    text;
    v_ended  bigint;
    c_caller constant text := p_job #>> array['headers', {caller_header}];
begin
    if c_caller is not null then
        p_job := p_job #- array['headers', {caller_header}];
    end if;
    p_job := p_job || '{"on_conflict": "skip"}';
    v_key := {schema}.all_declared(jsonb_build_array(p_job)) -> 0 ->> 'unique_key';
    select h.ended, false into id, created from {schema}.key_hold h
     where h.key = v_key and not h.ordering and {schema}.held_compensation(h.ended) = h.job_id limit 1;
    if found then
        perform from {schema}.dead_letter d where d.id = try_send_or_start.id and not d.headers ? {cancel_header} for share;
    end if;
    if found then
        refusal := {schema}.add_message(id, p_topic, p_value, p_unset, v_key, p_job);
        if refusal is null or refusal = 'full' then
            return;
        end if;
    end if;
    loop
        select e.id, e.created into id, created from {schema}.enqueue_many(jsonb_build_array(p_job)) e;
        exit when id = v_ended;  -- it has ended, and still holds the key
        select {schema}.key_of(j.id, j.unique_key) into v_key from {schema}.job j where j.id = try_send_or_start.id;
        if created and v_key is null then
            raise exception 'send_or_start finds its job by a unique_key: give one, or let the handler declare one' using errcode = '22023';
        elsif created then
            perform {schema}.adopt_messages(id, v_key, false);
            perform {schema}.record_enqueue(array[id], c_caller) where c_caller is not null;
        else
            id := coalesce({schema}.predecessor_of(id), id);
        end if;
        -- This message counts as having started the job only if no older message is ahead of it.
        if created and not exists (select from {schema}.message m where m.job_id = try_send_or_start.id) then
            v_key := null;
        end if;
        refusal := {schema}.add_message(id, p_topic, p_value, p_unset, v_key, case when v_key is not null then p_job end);
        exit when refusal is null or refusal = 'full';
        v_ended := id;
    end loop;
end
$fn$;

-- try_send_or_start: the same, without a note.
create or replace function {schema}.try_send_or_start(p_job jsonb, p_topic text, p_value json,
                                                      out id bigint, out created boolean, out refusal text)
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
begin
    select s.* into id, created, refusal from {schema}.try_send_or_start(p_job, p_topic, p_value, null) s;
end
$fn$;

-- send_or_start: send a message to the workflow that has a unique key, and enqueue that workflow first if there is
-- none.
--
--     select * from supervisor.send_or_start('chat', 'chat:7', 'line', '"hello"', payload => '{"user": 7}');
--
-- If the workflow succeeds without receiving the message, a new one is started to receive it. Each message starts at
-- most one workflow.
--
-- Params   unique_key: pass null to use the key that the handler declares. options: other job options, in the format of
--          `enqueue_many`.
-- Returns  the job's `id`, and whether it was `created`.
-- Errors   the same as `enqueue` and `send`. A finished job rejects the message only while it holds its key
--          (`unique_for`).
create or replace function {schema}.send_or_start(
    kind text, unique_key text, topic text, value json default 'null', payload jsonb default '{}', options jsonb default '{}'
) returns table (id bigint, created boolean)
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
declare
    v_refusal text;
begin
    if jsonb_typeof(options) is distinct from 'object' then
        raise exception 'options must be a JSON object, such as {"queue": "chat"}' using errcode = '22023';
    end if;
    select s.* into id, created, v_refusal from {schema}.try_send_or_start(
        options || jsonb_strip_nulls(jsonb_build_object('kind', kind, 'unique_key', unique_key)) || jsonb_build_object('payload', payload),
        topic, value, null) s;
    perform {schema}.refuse_message(id, v_refusal);
    return next;
end
$fn$;

-- pass_unreceived: handle the unreceived messages of the given jobs that have finished. Internal; called by pass_notes.
--
-- Returns  [id, count, topics, error] for each job that still has messages. error: why no new job could be enqueued.
-- Locks    It waits only briefly for a unique key, and then adds a timer instead.
create or replace function {schema}.pass_unreceived(p_ids bigint[]) returns jsonb
language plpgsql security definer set search_path = pg_catalog, pg_temp set lock_timeout = '20ms' {pinned_joins} as $fn$
declare
    v_id      bigint;
    v_first   {schema}.message;
    v_new_job record;
    v_error   text;
    v_report  jsonb := '[]';
begin
    for v_id in
        select i.id from unnest(p_ids) as i (id)
         where not exists (select from {schema}.job j where j.id = i.id offset 0)
           and exists (select from {schema}.message m where m.job_id = i.id and not m.taken offset 0)
    loop
        v_error := null;
        begin
            select m.* into v_first from {schema}.message m
             where m.job_id = v_id and not m.taken and m.starts is not null
               and not exists (select from {schema}.dead_letter d where d.id = v_id and d.reason is distinct from 'replaced')
             order by m.id limit 1 for update;
            if found then
                select e.id, e.created into v_new_job from {schema}.enqueue_many(jsonb_build_array(
                    {schema}.unattended(v_first.starts - 'after' - 'after_failed'))) e;
                if v_new_job.id <> v_id then
                    perform {schema}.adopt_messages(v_new_job.id, v_first.unique_key, v_new_job.created);
                end if;
            end if;
            update {schema}.message m set check_at = clock_timestamp() + interval '1 day' where m.job_id = v_id and not m.taken;
        exception
            when lock_not_available then
                {core.add_timer_at(clock_timestamp() + interval '500 ms', {step_gate}, {job_prefix} || v_id)};
                continue;
            when invalid_parameter_value then
                v_error := sqlerrm;
        end;
        v_report := v_report || coalesce((
            select jsonb_build_array(jsonb_build_array(v_id, count(*), (array_agg(distinct m.topic))[1:10], v_error))
              from {schema}.message m where m.job_id = v_id and not m.taken and not {schema}.is_received(m) having count(*) > 0), '[]');
    end loop;
    return nullif(v_report, '[]');
exception when lock_not_available then  -- a table is locked, as by a migration
    {core.add_timer_at(clock_timestamp() + interval '500 ms', {step_gate}, {job_prefix} || unnest(p_ids))};
    return null;
end
$fn$;

-- restart_for_messages: move the unreceived send_or_start messages of a held workflow that will not resume to a new job.
-- Internal; the caller has locked its row of dead_letter.
create or replace function {schema}.restart_for_messages(p_id bigint) returns void
language plpgsql {pinned_joins} as $fn$
declare
    v_ids constant bigint[] := array(select m.id from {schema}.message m
                                      where m.job_id = p_id and m.starts is not null and not {schema}.is_received(m) order by m.id);
    v_job record;
begin
    if v_ids = '{}' then
        return;
    end if;
    begin
        select e.id, e.created into v_job from {schema}.enqueue_many((
            select jsonb_build_array({schema}.unattended(m.starts - 'after' - 'after_failed'))
              from {schema}.message m where m.job_id = p_id and m.id = v_ids[1])) e;
    exception when invalid_parameter_value then
        raise warning 'job % keeps its messages, because no job could be started for them: %', p_id, sqlerrm;
        return;
    end;
    update {schema}.message m
       set job_id = v_job.id, step = null, (unique_key, starts) = (select m.unique_key, m.starts where not v_job.created or m.id > v_ids[1])
     where m.job_id = p_id and m.id = any (v_ids) and v_job.id <> p_id;
    perform {schema}.add_message_timers(array[v_job.id]);
end
$fn$;

-- hand_on_messages: move a finished job's unreceived messages to another job, keeping their order.
--
-- Returns  moved: how many. refusal: as in try_send, for p_to; or `living` if p_from has not finished.
-- Locks    the dead_letter row of p_from, to block a concurrent retry.
create or replace function {schema}.hand_on_messages(p_from bigint, p_to bigint, out moved integer, out refusal text)
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
begin
    moved := 0;
    perform from {schema}.dead_letter d where d.id = p_from for update;
    refusal := case when exists (select from {schema}.job j where j.id = p_from) then 'living' else {schema}.message_refusal(p_to) end;
    if refusal is null then
        update {schema}.message m set job_id = p_to, step = null where m.job_id = p_from and not m.taken and not {schema}.is_received(m);
        get diagnostics moved = row_count;
        perform {schema}.add_message_timers(array[p_to]);
    end if;
end
$fn$;
