-- Workflow compatibility with releases 0.2.0 and 0.3.0: the functions that their workers call, and support for their
-- jobs.
--
-- In the table step, `origin` says which branch asked for the step, `seen` is the position at which the handler got
-- its outcome, and `again` is what a later run does about it (migration 0030).

-- leave_to_later: take a job away from a worker of p_release, which could not replay its steps correctly. Internal.
--
-- Moves    running -> queued, without counting an attempt. The job then waits indefinitely for a newer worker.
create or replace function {schema}.leave_to_later(p_id bigint, p_release text, p_why text) returns void
language plpgsql as $fn$
begin
    perform from {schema}.job j
      join {schema}.session s on s.id = j.lease
     cross join lateral {schema}.settle(
               j.lease, array[j.id], array[j.claims], array['unknown'],
               array[format('release %s.0 cannot go on with this job, which %s. It waits for a supervisor of a later release', p_release, p_why)],
               array[null], array[null::float8], '{1}', '{300}', 0, null) as settled
     -- The caller may have lost the job to a newer worker already.
     where j.id = p_id
       and not exists (select from {schema}.parent p where p.id = s.parent and {schema}.journal_release(p.version, p.detail) <> p_release);
end
$fn$;

-- beyond_0_3: check whether release 0.3.0 can replay a workflow, before you downgrade (docs/reference/legacy.md).
--
-- Returns  null if it can. Otherwise, why it would confuse the recorded steps or change their idempotency keys.
create or replace function {schema}.beyond_0_3(p_id bigint) returns text
language sql stable security definer set search_path = pg_catalog, pg_temp as $fn$
    select case when bool_or(s.item is not null) then 'names the items of its steps'
                when bool_or(s.origin like '%*%') and bool_or(s.origin !~ '^([^ ]+ ){3}$')
                    then 'has encrypted steps in several tasks or threads'
                when bool_or(j.headers ? {begun_by_header} and s.identity is not null and s.origin !~ '^([^ ]+ ){3}$'
                             and s.kind = 'step' and s.state <> 'done')
                    then 'has an unfinished step with a key of release 0.2.0'
                when exists (select from {schema}.past_step p
                              where p.job_id = p_id and (p.item is not null or p.renewed and p.undone_at is null))
                    then 'repeats steps with keys of their own' end
      from {schema}.step s join {schema}.job j on j.id = s.job_id
     where s.job_id = p_id
$fn$;

-- journal_of: read_journals for release 0.3.0, which uses 12-character code digests.
--
-- Moves    as steps_of does, if the caller could not replay the steps (beyond_0_3).
create or replace function {schema}.journal_of(p_id bigint)
returns table (name text, number integer, place integer, kind text, state text, value text, failures integer,
               origin text, seen integer, again text, took_s float8, left_s float8, ends text, ago_s float8, last_error text)
language plpgsql as $fn$
declare
    v_reason text := {schema}.beyond_0_3(p_id);
begin
    if v_reason is null then
        return query
        select s.name, s.number, s.place, s.kind, s.state, s.value, s.failures,
               regexp_replace(s.origin, '^([^ ]+ [^ ]+ [0-9a-f]{12})[0-9a-f]+', E'\\1'),
               s.seen, s.again, s.took_s, s.left_s, s.ends, s.ago_s, s.last_error
          from {schema}.read_journals(array[p_id]) s where s.kind <> 'past';
    else
        perform {schema}.leave_to_later(p_id, '0.3', v_reason);
        return next;
    end if;
end
$fn$;

-- begun_by_0_2: which of these resumed jobs were begun by release 0.2.0. The answer is cached in a header. Internal.
--
-- 0.2.0 records nothing before it calls a step, so a job without steps counts if 0.2.0 may have run it. That is safe if
-- a later release ran it instead, because those record a step before the call whenever the idempotency keys differ.
create or replace function {schema}.begun_by_0_2(p_ids bigint[]) returns setof bigint
language plpgsql as $fn$
declare
    v_id         bigint;
    v_has_header boolean;
    v_until      constant timestamptz := greatest(
        (select max(r.until) from {schema}.past_release r where r.release = '0.2'),
        (select max(p.expires_at) from {schema}.parent p where {schema}.journal_release(p.version, p.detail) = '0.2'));
begin
    for v_id, v_has_header in
        select i.id, j.headers ? {begun_by_header} from unnest(p_ids) as i (id)
         cross join lateral (select x.headers, x.created_at from {schema}.job x where x.id = i.id offset 0) j
         where not j.headers ? {round_header} and (j.headers ? {begun_by_header} or j.created_at < v_until)
    loop
        if not v_has_header then
            update {schema}.job j set headers = j.headers || jsonb_build_object({begun_by_header}, '0.2')
             where j.id = v_id
               and (select bool_or(s.origin is null) is not false
                      from (select job_id, origin from {schema}.step union all select job_id, origin from {schema}.past_step) s
                     where s.job_id = v_id);
            continue when not found;
        end if;
        return next v_id;
    end loop;
end
$fn$;

-- beyond_previous: check whether release 0.2.0 can replay a workflow, before you downgrade (docs/reference/legacy.md). That
-- release identifies a step only by its name and by how many times the name has been used.
--
-- Returns  null if it can. Otherwise, why its replay would diverge from the recorded steps.
create or replace function {schema}.beyond_previous(p_id bigint) returns text
language sql stable security definer set search_path = pg_catalog, pg_temp as $fn$
    select case when bool_or(s.kind = 'message') then 'receives messages'
                when bool_or(s.origin !~ '^([^ ]+ ){3}$') then 'has steps in several tasks or threads'
                when bool_or(s.name = {timer_step} or s.seen = {abandoned}) or count(*) filter (where s.state = 'waiting') > 1
                    then 'has a time limit, a cancelled step or several waits at once'
                when bool_or(s.state = 'failed' and s.kind in ('step', 'transaction') and s.again is null)
                    then 'has caught the error of a step'
                when bool_or(s.again = 'answer' or s.kind = 'jobs' and s.value::text like '{"apart"%')
                    then 'has a value that is not stored with its step'
                when bool_or(split_part(s.origin, ' ', 1) <> s.number::text or j.headers ? {round_header})
                    then 'has begun some steps afresh' end
      from {schema}.step s join {schema}.job j on j.id = s.job_id
     where s.job_id = p_id and s.origin is not null
$fn$;

-- steps_of: read_journals for release 0.2.0.
--
-- Moves    running -> queued, as in leave_to_later, if the caller could not replay the steps (beyond_previous). The
--          result is then one row with a null place. That row makes every step of the calling run raise before its
--          function is called, and the run cannot record an outcome, whatever its handler catches.
create or replace function {schema}.steps_of(p_id bigint)
returns table (name text, number integer, place integer, kind text, state text, value text, failures integer)
language plpgsql as $fn$
declare
    v_reason text := coalesce({schema}.beyond_previous(p_id), {schema}.beyond_0_3(p_id));
begin
    if v_reason is null then
        update {schema}.job j set headers = j.headers || jsonb_build_object({begun_by_header}, '0.2')
         where j.id = p_id and not j.headers ? {begun_by_header};
        return query
        select s.name::text, s.number, s.place, s.kind, s.state, s.value::text, s.failures
          from {schema}.step s
         where s.job_id = p_id
           -- Release 0.2.0 assumes that the jobs of a recorded gather have been enqueued.
           and (s.kind <> 'jobs' or s.jobs is not null or s.state in ('done', 'failed'))
         order by s.place, s.name, s.number;
        return;
    end if;
    perform {schema}.leave_to_later(p_id, '0.2', v_reason);
    return query select '', 0, null::integer, 'step', 'begun', null::text, 0;
end
$fn$;

-- wait_step: record that a running job waits in a step, or report that the wait is over.
--
-- Params   p_session, p_id, p_claims: the run. p_name, p_number, p_place, p_kind (sleep, signal, jobs): the step.
--          p_until or p_for_s: the timeout, used on the first call only; both null: none. p_jobs: the child jobs
--          enqueued in the same transaction; null in later calls.
-- Returns  state: done (with the signal's value), failed (timed out), waiting, or null if the run has lost its lease.
--          jobs: the step's child jobs.
-- Signals  as in wait_end.
create or replace function {schema}.wait_step(
    p_session bigint, p_id bigint, p_claims bigint, p_name text, p_number integer, p_place integer, p_kind text,
    p_until timestamptz, p_for_s float8, p_signal text, p_jobs bigint[], out state text, out value text, out jobs bigint[]
)
language plpgsql {pinned_joins} as $fn$
declare
    v_now    timestamptz := clock_timestamp();
    v_step   {schema}.step;
    v_signal json;
begin
    if {schema}.lock_runs(p_session, array[p_id], array[p_claims], array[false]) is null then
        return;
    end if;
    insert into {schema}.step as s (job_id, name, number, place, kind, state, until, signal, jobs)
    values (p_id, p_name, p_number, p_place, p_kind, 'waiting',
            least(coalesce(p_until, v_now + make_interval(secs => p_for_s)), {schema}.parked_at()), p_signal, p_jobs)
        on conflict (job_id, name, number) do update
       set state = case when s.state in ('done', 'failed') then s.state else 'waiting' end, jobs = coalesce(s.jobs, excluded.jobs)
    returning s.* into v_step;
    if p_jobs is not null then
        if v_step.jobs is distinct from p_jobs then
            raise exception 'step % of job % has begun in a transaction that was still ending', quote_literal(p_name), p_id
                using errcode = '40001';  -- rolls back the duplicate jobs; the caller retries
        end if;
    end if;
    if v_step.state = 'waiting' and v_step.jobs is not null then
        perform {schema}.link_gathered(p_id, v_step.jobs);
    end if;
    state := v_step.state;
    value := v_step.value::text;
    jobs := v_step.jobs;
    if state <> 'waiting' then
        return;
    end if;
    if v_step.signal is not null then
        select e.value into v_signal from {schema}.wait_end(v_step, v_now) e where e.state = 'done';
        if found then
            state := 'done';
        end if;
    elsif v_step.jobs is not null and not {schema}.any_left(v_step.jobs) then
        state := 'done';
    end if;
    if state = 'waiting' and v_step.until <= v_now then
        state := case when v_step.kind = 'sleep' then 'done' else 'failed' end;
    end if;
    value := v_signal::text;
    if state = 'waiting' or v_step.jobs is not null then
        return;  -- the worker reads what the jobs returned, and stores that
    end if;
    perform {schema}.lock_runs(p_session, array[p_id], array[p_claims], array[true]);
    update {schema}.step s
       set state = wait_step.state, value = v_signal, ended_at = v_now
     where s.job_id = p_id and s.name = p_name and s.number = p_number;
end
$fn$;
