-- Receiving messages in a workflow.
--
--   send --> waiting --offer_messages--> offered to a step --the step is stored as done--> taken
--               ^                           |
--               '--the step is cancelled----'
--
-- What must hold   The step's row decides whether a message was received, so receipt commits atomically with the step.
--                  settle_offers copies that decision to the message before the next offer, and before steps are
--                  deleted.
--                  Only a topic's first waiting message is offered, so a message that is returned is still the first.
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

-- offer_messages: offer each topic's first message to the first wait that had not timed out when it was sent. Internal;
-- called by await_steps.
--
-- Params   parallel arrays, with one entry per wait.
-- Index    step_pkey, message_waiting.
create or replace function {schema}.offer_messages(p_jobs bigint[], p_names text[], p_numbers integer[]) returns void
language plpgsql {pinned_joins} as $fn$
declare
    r record;
begin
    perform {schema}.settle_offers(p_jobs);
    for r in
        select distinct on (w.job, s.name) w.job, s.number, first.id
          from unnest(p_jobs, p_names, p_numbers) as w (job, name, number)
         cross join lateral (select x.name, x.number, x.kind, x.until, x.place from {schema}.step x
                              where x.job_id = w.job and x.name = w.name collate "C" and x.number = w.number offset 0) s
         cross join lateral (select x.id, x.sent_at from {schema}.message x
                              where x.job_id = w.job and x.topic = s.name and not x.taken
                              order by x.topic, x.id limit 1) first
         where s.kind = 'message' and first.sent_at <= coalesce(s.until, 'infinity')
         order by w.job, s.name, s.place
    loop
        update {schema}.message m set step = r.number where m.job_id = r.job and m.id = r.id;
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
