-- Receiving messages in a workflow.
--
--   send --> waiting --offer_messages--> offered to a step --the step is stored as done--> taken
--               ^                           |
--               '--the step is cancelled----'
--
-- What must hold   The step's row decides whether a message was received, so receipt commits atomically with the step.
--                  That decision is copied to the message before the next offer of its topic, and before steps are
--                  deleted.
--                  Only a topic's first waiting message is offered, so a message that is returned is still the first.
--                  An old snapshot keeps received messages ahead of the waiting ones in the index. So one scan lists
--                  as many as the job has waited for, and a message that commits after that scan comes after them. A
--                  lower bound for the ids would skip such a message. Each offer copies the list (message.next_ids), so
--                  the list is cut into parts of 100, and the last message of a part holds the next part.
--                  A sender locks nothing. It adds a timer, which wakes the job (signals_and_waking.sql).
-- Rights           those of the caller, unless a function says otherwise.

-- is_received: whether the job has received a message. Internal.
--
-- Rights   those of its owner.
create or replace function {schema}.is_received(p_message {schema}.message) returns boolean
language plpgsql stable security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
begin
    return p_message.taken or p_message.step is not null and exists (
        select from {schema}.step s
         where s.job_id = p_message.job_id and s.name = p_message.topic and s.number = p_message.step
           and s.state = 'done' and s.seen is distinct from {abandoned});
end
$fn$;

-- settle_offers: mark each offered message as taken, or as waiting again. Internal; the caller has locked the jobs.
--
-- Index    message_offered.
create or replace function {schema}.settle_offers(p_ids bigint[]) returns void
language plpgsql {pinned_scans} as $fn$
begin
    update {schema}.message m
       set (taken, step) = (select r.received, case when r.received then m.step end from {schema}.is_received(m) as r (received))
     where m.job_id = any (p_ids) and not m.taken and m.step is not null;
end
$fn$;

-- offer_of: the message of a topic that is offered to a step, if there is one. Internal; inlined.
--
-- Index    message_latest_offer, backwards, because the dead entries are those of earlier steps.
create or replace function {schema}.offer_of(p_job bigint, p_topic text) returns setof {schema}.message
language sql stable as $fn$
    select m.* from {schema}.message m
     where m.job_id = p_job and m.topic = p_topic collate "C" and not m.taken and m.step is not null
     order by m.step desc limit 1
$fn$;

-- offer_messages: offer each topic's first message to the first wait that had not timed out when it was sent. Internal;
-- called by await_steps.
--
-- Params   parallel arrays, with one entry per wait.
-- Index    step_pkey, message_pkey, message_waiting. With `=` for the topic, message_pkey would have the scan's order too.
create or replace function {schema}.offer_messages(p_jobs bigint[], p_names text[], p_numbers integer[]) returns void
language plpgsql {pinned_joins} set enable_sort = off as $fn$
declare
    r     record;
    v_ids bigint[];
begin
    for r in
        select w.job, w.topic, w.numbers, o.id, o.next_ids, o.is_taken
          from (select u.job, u.name collate "C", array_agg(u.number)
                  from unnest(p_jobs, p_names, p_numbers) as u (job, name, number) group by 1, 2) as w (job, topic, numbers)
          left join lateral (select m.id, m.next_ids, {schema}.is_received(m) as is_taken from {schema}.offer_of(w.job, w.topic) m) o on true
    loop
        update {schema}.message m set taken = r.is_taken, step = case when r.is_taken then m.step end, next_ids = null
         where m.job_id = r.job and m.id = r.id;
        v_ids := case when r.is_taken then r.next_ids when r.next_ids is not null then r.id || r.next_ids end;
        if (select m.taken from {schema}.message m where m.job_id = r.job and m.id = v_ids[1]) is not false then
            v_ids := array(select m.id from {schema}.message m
                            where m.job_id = r.job and m.topic between r.topic and r.topic and not m.taken
                            order by m.topic, m.id limit greatest(100, r.numbers[1]));
            for i in 100 .. cardinality(v_ids) - 1 by 100 loop
                update {schema}.message m set next_ids = v_ids[i + 1 : i + 100] where m.job_id = r.job and m.id = v_ids[i];
            end loop;
            v_ids := v_ids[1 : 100];
        end if;
        update {schema}.message m
           set next_ids = coalesce(nullif(v_ids[2:], '{}'), m.next_ids),
               step = (select s.number from {schema}.step s
                        where s.job_id = r.job and s.name = r.topic and s.number = any (r.numbers)
                          and s.kind = 'message' and m.sent_at <= coalesce(s.until, 'infinity')
                        order by s.place limit 1)
         where m.job_id = r.job and m.id = v_ids[1];
    end loop;
end
$fn$;

-- forget_received: delete the messages that a job has received. Internal; the caller is about to delete all its steps.
--
-- A taken message becomes waiting again if the run abandoned its step, because the handler never saw it.
create or replace function {schema}.forget_received(p_id bigint) returns void
language plpgsql {pinned_scans} as $fn$
begin
    perform {schema}.settle_offers(array[p_id]);
    update {schema}.message m set taken = false, step = null
     where m.job_id = p_id and m.taken
       and exists (select from {schema}.step s where s.job_id = p_id and s.name = m.topic and s.number = m.step and s.seen = {abandoned} offset 0);
    delete from {schema}.message m where m.job_id = p_id and m.taken;
end
$fn$;

-- prune_messages: check a small batch of messages, and delete those that no job needs. Internal; called by prune_piece.
--
-- Stays    every message of a job that may still run. A done job's unreceived messages stay as long as its payload.
-- Returns  how many were checked.
create or replace function {schema}.prune_messages(p_limit integer) returns integer
language plpgsql {pinned_joins} as $fn$
declare
    v_now   timestamptz := clock_timestamp();
    v_count integer;
begin
    with locked as materialized (
        select m.job_id, m.id,
               exists (select from {schema}.job j where j.id = m.job_id offset 0)
               or exists (select from {schema}.dead_letter d where d.id = m.job_id offset 0) as job_exists
          from {schema}.message m where m.check_at < v_now order by m.check_at limit p_limit for update of m skip locked),
    due as materialized (
        select l.job_id, l.id, l.job_exists or l.job_id in (
                   select h.id from {schema}.done_jobs(array(select x.job_id from locked x)) h where h.payload is not null) as is_needed
          from locked l),
    postponed as (
        update {schema}.message m set check_at = v_now + interval '1 day'
          from due d where d.is_needed and m.job_id = d.job_id and m.id = d.id),
    deleted as (
        delete from {schema}.message m using due d where not d.is_needed and m.job_id = d.job_id and m.id = d.id)
    select count(*) into v_count from due;
    return v_count;
end
$fn$;
