-- A circuit breaker for external dependencies (needs=), such as a payment provider. While a dependency is unavailable,
-- its jobs wait without using up attempts. The code calls a dependency a "need", and says that a run "lacks" it when it
-- fails with Unavailable. Note that "closed" means blocked here, unlike in most circuit breakers.
--
--   a run lacks it --settle--> the job is parked, with a timer (046_timers.sql) --> pass_need sets the state:
--       watched   some jobs have failed. Others still run, and report their successes (need_seen)
--       closed    several have failed, and none has succeeded since. Workers park ("hold") its other jobs without
--                 running them. Every few seconds one job is admitted as a probe
--       opening   a job has succeeded. Jobs are admitted in growing groups until none is waiting
--
-- What must hold   Changing the state requires the dependency's lock (lock_keys). need_works changes only ok_at.
--                  Every row of `need` has a timer that triggers its next check, at or before noted_at.
--                  Failures and successes are ordered by when their runs began, by the database's clock. A success that
--                  began before an outage is therefore no evidence of recovery.
-- Evidence         A workflow can succeed without calling the provider, because an earlier run made the call. Its
--                  success counts only at a call site where jobs have lacked the dependency (need_site).
-- Own fault        If a job keeps lacking a dependency that works for others, or has lacked it alone for days, that is
--                  an ordinary failure (lacks_alone).

-- lacks_alone: whether a run that lacked a dependency counts as a failed attempt. Internal; called by move_jobs.
--
-- It does if other jobs have succeeded since the job's previous run. It also does if the job has lacked the dependency
-- for three days, and too few jobs have failed to show an outage. The first job of an ordering_key is such a job,
-- because it blocks those that could show that the dependency works.
-- Params   p_reported: the handler has raised Unavailable. Such a run never counts.
create or replace function {schema}.lacks_alone(p_id bigint, p_started timestamptz, p_need text, p_reported boolean) returns boolean
language plpgsql as $fn$
begin
    update {schema}.need_job w set began_at = p_started, waits = false, works_for_others = true
      from {schema}.need n
     where w.job_id = p_id and w.need = p_need and n.name = p_need and n.state = 'watched'
       and n.ok_at > w.began_at and (n.closed_at is null or n.closed_at < w.began_at);
    if found or p_reported then
        return not p_reported;
    end if;
    update {schema}.need_job w set began_at = p_started, waits = false
      from {schema}.need n
     where w.job_id = p_id and w.need = p_need and n.name = p_need
       and case when {needs.is_overdue(w, n)} then 3 > (select count(*) from (
                select from {schema}.need_job o
                 where o.need = p_need and o.tries > 0 and exists (select from {schema}.job j where j.id = o.job_id offset 0)
                 limit 3) failing) end;
    return found;
end
$fn$;

-- lacks_since: when a job was parked for a dependency. Internal; called by bury_jobs, like due_at_gate.
create or replace function {schema}.lacks_since(p_id bigint) returns timestamptz
language plpgsql stable as $fn$
begin
    return (select w.since from {schema}.need_job w where w.job_id = p_id);
end
$fn$;

-- wait_for_need: record that a job waits for a dependency, and schedule a check. Internal; called by move_jobs.
--
-- Params   p_tried: true if the job ran and failed, false if its worker held it back. p_after_s: the delay that the
--          provider asked for, or null.
create or replace function {schema}.wait_for_need(p_id bigint, p_started timestamptz, p_need text, p_tried boolean, p_after_s float8)
returns void
language plpgsql as $fn$
declare
    v_now timestamptz := clock_timestamp();
begin
    insert into {schema}.need_job as w (job_id, need, waits, since, tries, first_at, began_at, not_before)
    values (p_id, p_need, true, v_now, p_tried::integer, case when p_tried then p_started end, case when p_tried then p_started end,
            case when p_after_s > 0 then v_now + make_interval(secs => least(p_after_s, 86400)) end)
        on conflict (job_id) do update
       set need = excluded.need, waits = true, since = excluded.since, not_before = excluded.not_before, is_own_delay = false,
           tries = excluded.tries + case when w.need = excluded.need then w.tries else 0 end,
           works_for_others = w.works_for_others and w.need = excluded.need,
           first_at = coalesce(case when w.need = excluded.need and (w.works_for_others or not exists (
                                    select from {schema}.need n where n.name = p_need and n.ok_at > w.began_at)) then w.first_at end,
                               excluded.first_at),
           began_at = coalesce(excluded.began_at, case when w.need = excluded.need then w.began_at end);
    {core.add_timer({need_gate}, p_need)};
    -- If other jobs are already waiting, supervisors check the dependency often enough without a notification.
    if p_tried or not exists (select from {schema}.need_job w where w.need = p_need and w.waits and w.job_id <> p_id) then
        perform {schema}.announce_timer(date_trunc('second', v_now));  -- the same for many jobs, so that one notification is sent
    end if;
end
$fn$;

-- park_held_jobs: a faster, set-based form of move_jobs for the event 'held'. Internal; called by settle.
--
-- When a dependency closes, its whole backlog passes through here and delays the jobs behind it. Jobs with gates, a
-- start deadline, a cancellation, a successor or an existing row in need_job are left to move_jobs.
-- Params   as in settle.
-- Returns  the jobs that were parked.
-- Locks    all jobs of the call, in the same order as settle.
create or replace function {schema}.park_held_jobs(p_session bigint, p_ids bigint[], p_claims bigint[], p_events text[], p_needs text[])
returns setof bigint
language plpgsql as $fn$
declare
    v_now timestamptz := clock_timestamp();
begin
    perform from {schema}.job j where j.id = any (p_ids) and j.lease = p_session order by j.id for update;
    return query
    with held as (
        update {schema}.job j
           set lease = null, started_at = null, attempts = j.attempts - 1, run_at = {schema}.parked_at(),
               suspect = j.priority > {suspects} / 2
         where j.id = any (p_ids) and j.lease = p_session and j.claims = p_claims[array_position(p_ids, j.id)]
           and p_events[array_position(p_ids, j.id)] = 'held'
           and j.gated is not true and j.start_by is null and j.cancel_at is null
           and not exists (select from {schema}.need_job w where w.job_id = j.id offset 0)
           and not exists (select from {schema}.job_after l where l.parent = j.id and l.supersedes offset 0)
        returning j.id, p_needs[array_position(p_ids, j.id)] as need),
    waiting as (
        insert into {schema}.need_job (job_id, need, waits, since, tries) select h.id, h.need, true, v_now, 0 from held h),
    timers as (
        {core.add_distinct_timers({need_gate}, h.need)} from held h)
    select h.id from held h;
    -- If other jobs are already waiting, supervisors check the dependency often enough without a notification.
    if found and exists (
        select from unnest(p_events, p_needs) as m (event, need)
         where m.event = 'held' and not exists (
               select from {schema}.need_job w where w.need = m.need collate "C" and w.waits and w.job_id <> all (p_ids) offset 0)) then
        perform {schema}.announce_timer(date_trunc('second', v_now));
    end if;
end
$fn$;

-- admit_needing: admit jobs that are waiting for a dependency. Internal; called by pass_need.
--
-- Headers  Each job gets a header with its admission time, which makes workers run it although the dependency is
--          closed. p_need is null for the jobs of a resumed kind, which need no header.
-- Returns  the jobs that were admitted. The caller sends the wake-ups (announce_admitted).
create or replace function {schema}.admit_needing(p_ids bigint[], p_need text, p_now timestamptz) returns bigint[]
language plpgsql as $fn$
declare
    v_admitted bigint[];
    v_gated    bigint[];
    v_id       bigint;
begin
    select array_agg(f.id) filter (where not f.gated), array_agg(f.id) filter (where f.gated) into v_admitted, v_gated
      from (select j.id, coalesce(j.gated, false) as gated from {schema}.job j
             where j.id = any (p_ids) and j.lease is null and j.run_at = {schema}.parked_at()
               for no key update skip locked) f;
    -- A job at a gate is always parked. If it has a real due_at, an operator or a wake-up has already ended its wait.
    v_gated := array(select g.job_id from {schema}.gated g
                      where g.job_id = any (v_gated) and (g.gate is null or g.due_at = {schema}.parked_at()));
    foreach v_id in array v_gated loop
        if {schema}.set_due(v_id, p_now) is null then
            v_admitted := v_admitted || v_id;
        end if;
    end loop;
    update {schema}.job j
       set run_at = case when j.id = any (v_admitted) then p_now else j.run_at end,
           headers = case when p_need is null then j.headers else
               j.headers || jsonb_build_object({need_header} || p_need, (extract(epoch from p_now) * 1000000)::bigint::text) end
     where j.id = any (v_admitted || v_gated);
    perform {schema}.take_turns(array_agg(j.id)) from {schema}.job j
     where j.id = any (v_admitted) and num_nonnulls(j.fair_key) = 1 having count(*) > 0;
    update {schema}.need_job w set waits = false, since = p_now, not_before = null
     where w.job_id = any (p_ids)
       and (w.job_id = any (v_admitted || v_gated)
            or not exists (select from {schema}.job j where j.id = w.job_id and j.lease is null and j.run_at = {schema}.parked_at())
            or exists (select from {schema}.gated g where g.job_id = w.job_id and g.gate is not null and g.due_at < {schema}.parked_at()));
    return coalesce(v_admitted, '{}');
end
$fn$;

-- pass_need: update a dependency's state and admit the jobs that may run. Internal; pass_notes has locked it.
--
-- Closed   when three jobs have failed, the first at least a second ago, and no run that began later has succeeded. The
--          second gives other workers time to report. It closes immediately if a handler has reported a delay.
-- Delays   No job is admitted before its not_before. That holds up other jobs only while the dependency is closed.
-- Returns  the ids that were admitted. The caller sends the wake-ups.
create or replace function {schema}.pass_need(p_name text) returns bigint[]
language plpgsql {pinned_joins} as $fn$
declare
    c_max_batch     constant integer := 1000;
    c_report_delay  constant interval := '1 second';
    v_now           timestamptz := clock_timestamp();
    v_need          {schema}.need;
    v_failures      integer;
    v_first_failure timestamptz;
    v_first_delay   timestamptz;
    v_not_before    timestamptz;
    v_max_jobs      integer := 0;
    v_ids           bigint[];
    v_admitted      bigint[] := '{}';
    v_recheck_at    timestamptz;
begin
    select n.* into v_need from {schema}.need n where n.name = p_name for update;
    if not found then
        if not exists (select from {schema}.need_job w where w.need = p_name) then
            return '{}';
        end if;
        insert into {schema}.need (name, state, since, stage_at) values (p_name, 'watched', v_now, v_now) returning * into v_need;
    end if;
    -- stage counts the probes or groups that were admitted in this state, and stage_at is when that stage began.
    if v_need.stage_at > v_now then  -- the clock was set back
        v_need.stage_at := v_now;
        v_need.ok_at := least(v_need.ok_at, v_now);
        v_need.held_until := null;
        v_need.noted_at := null;
        v_need.closed_at := least(v_need.closed_at, v_now);  -- or workers would hold what is admitted now
        update {schema}.need_job w
           set since = least(w.since, v_now), began_at = least(w.began_at, v_now), not_before = null
         where w.need = p_name;
    end if;

    if v_need.state <> 'closed' then
        select count(*), min(f.began_at), min(f.not_before) into v_failures, v_first_failure, v_first_delay
          from (select w.began_at, w.not_before from {schema}.need_job w
                 where w.need = p_name and w.waits and w.tries > 0 and w.began_at > coalesce(v_need.ok_at, '-infinity')
                 order by w.began_at limit 3) f;
        select w.not_before into v_not_before from {schema}.need_job w
         where w.need = p_name and w.not_before > v_now and not w.is_own_delay order by w.not_before desc limit 1;
        if v_not_before is not null or v_failures >= 3 and v_first_failure < v_now - c_report_delay then
            v_need.state := 'closed';
            v_need.closed_at := greatest(v_now, v_need.closed_at + interval '1 microsecond');
            v_need.since := v_now;
            v_need.held_until := coalesce(v_not_before, v_first_delay);
            v_need.closed_by := null;
            v_need.stage := 0;
            v_need.stage_at := v_now;
            select left(split_part(j.last_error, e'\n', 1), 500) into v_need.error
              from {schema}.need_job w join {schema}.job j on j.id = w.job_id
             where w.need = p_name and w.waits and w.tries > 0 order by w.began_at desc limit 1;
        end if;
    elsif v_need.ok_at > v_need.closed_at and (v_need.held_until is null or v_need.held_until <= v_now) then
        v_need.state := 'opening';
        v_need.since := v_now;
        v_need.held_until := null;
        v_need.stage := 0;
        v_need.stage_at := v_now - interval '1 minute';
    elsif v_need.stage > 0 then  -- a probe may have been asked to wait too
        v_need.held_until := greatest(v_need.held_until, (
            select max(w.not_before) from {schema}.need_job w
             where w.need = p_name and w.not_before > v_now and w.began_at > v_need.closed_at));
    end if;

    if v_need.state = 'closed' then
        v_recheck_at := greatest(v_need.held_until, v_need.stage_at + least(4, 1 + v_need.stage) * interval '1 second');
        -- Probes that hang, or that no worker claims, must not pile up.
        v_max_jobs := (v_recheck_at <= v_now and (v_need.stage_at < v_now - interval '1 minute' or 3 > (
            select count(*) from {schema}.need_job w join {schema}.job j on j.id = w.job_id
             where w.need = p_name and not w.waits and w.since > v_need.closed_at
               and (j.lease is not null or j.run_at <= v_now))))::integer;
        v_recheck_at := case when v_recheck_at > v_now then v_recheck_at else v_now + c_report_delay end;
    elsif v_need.state = 'opening' then
        -- Admit the next group when a job of the last group has succeeded, or when none has failed for a while.
        v_recheck_at := v_need.stage_at + interval '2 seconds';
        v_max_jobs := case when v_need.ok_at > v_need.stage_at or v_recheck_at <= v_now then 4 ^ (v_need.stage + 1) else 0 end;
    end if;
    if v_need.state = 'watched' or v_max_jobs > c_max_batch then
        v_need.state := 'watched';
        v_need.since := case when v_max_jobs > 0 then v_now else v_need.since end;
        v_ids := array(
            select w.job_id from {schema}.need_job w
             where w.need = p_name and w.waits and {needs.may_run(w, v_now)}
               and (w.tries = 0 or w.began_at < v_need.ok_at and not w.works_for_others
                    or w.since + least(30, 2 ^ least(w.tries - 1, 5)) * interval '1 second' <= v_now)
             order by w.tries, w.since limit c_max_batch);
        v_recheck_at := case when cardinality(v_ids) = c_max_batch then v_now
                        when v_failures >= 3 or exists (select from {schema}.need_job w where w.need = p_name and w.waits
                                                           and {needs.may_run(w, v_now + interval '5 seconds')})
                        then v_now + c_report_delay / 2
                        else v_now + interval '5 seconds' end;
    elsif v_max_jobs > 0 then
        -- A job that was only held may have no call left to make, so every second probe is a job that has failed.
        v_ids := array(
            select w.job_id from {schema}.need_job w
             where v_need.state = 'closed' and v_need.stage % 2 = 1 and w.need = p_name and w.waits and w.tries > 0
               and {needs.may_run(w, v_now)}
             order by w.tries, w.since limit 1);
        if v_ids = '{}' then
            v_ids := array(
                select w.job_id from {schema}.need_job w where w.need = p_name and w.waits and {needs.may_run(w, v_now)}
                 order by w.tries, w.since limit v_max_jobs);
        end if;
        if v_ids <> '{}' then
            v_need.stage := v_need.stage + 1;
            v_need.stage_at := v_now;
            v_recheck_at := v_now + least(4, 1 + v_need.stage) * interval '1 second';
        elsif v_need.state = 'opening' then
            v_need.state := 'watched';
            v_need.since := v_now;
            v_recheck_at := v_now;
        else
            v_recheck_at := v_now + interval '1 minute';  -- the next waiting job adds its own timer
        end if;
    end if;
    if v_ids <> '{}' then
        v_admitted := {schema}.admit_needing(v_ids, p_name, v_now);
    elsif v_need.state = 'watched' or greatest(v_need.since, v_need.held_until) < v_now - interval '1 hour' then
        -- Forget jobs that have finished, or have not lacked the dependency for an hour. An overdue job stays, because its
        -- backoff may be longer than that, and it would wait for days again.
        delete from {schema}.need_job w
         where w.need = p_name and not w.waits
           and (w.since < v_now - interval '1 hour' and {needs.is_overdue(w, v_need)} is not true
                or not exists (select from {schema}.job j where j.id = w.job_id));
        if not exists (select from {schema}.need_job w where w.need = p_name) then
            delete from {schema}.need n where n.name = p_name;
            return '{}';
        end if;
    end if;

    if v_need.noted_at is null or v_need.noted_at <= v_now or v_recheck_at < v_need.noted_at then
        {core.add_timer_at(v_recheck_at, {need_gate}, p_name)};
        v_need.noted_at := v_recheck_at;
    end if;
    update {schema}.need n
       set state = v_need.state, since = v_need.since, closed_at = v_need.closed_at, held_until = v_need.held_until,
           closed_by = v_need.closed_by, ok_at = v_need.ok_at, stage = v_need.stage, stage_at = v_need.stage_at,
           noted_at = v_need.noted_at, error = v_need.error
     where n.name = p_name;
    return v_admitted;
end
$fn$;

-- recall_needs: schedule a check of each dependency whose timer is late or missing, because the clock was set back or
-- the timer was deleted. Internal; called by pass_gates.
create or replace function {schema}.recall_needs() returns void
language sql as $fn$
    {core.add_timer({need_gate}, n.name)} from {schema}.need n
     where n.stage_at > clock_timestamp() or n.noted_at < clock_timestamp() - interval '10 seconds'
$fn$;

-- need_works: record successful calls to dependencies. Internal.
--
-- Params   parallel arrays: the names, and how many seconds ago the latest successful run of each began.
-- Returns  the names that were recorded or no longer have a row. The others were locked, and the caller must resend
--          them.
create or replace function {schema}.need_works(p_names text[], p_ages_s float8[]) returns text[]
language plpgsql as $fn$
declare
    v_now      timestamptz := clock_timestamp();
    v_recorded text[];
begin
    with locked_needs as materialized (
        select n.name from {schema}.need n where n.name = any (p_names) order by n.name for no key update skip locked),
    recorded as (
        update {schema}.need n
           set ok_at = greatest(n.ok_at, v_now - make_interval(secs => p_ages_s[array_position(p_names, n.name)]))
          from locked_needs f where n.name = f.name
        returning n.name)
    select coalesce(array_agg(recorded.name), '{}') into v_recorded from recorded;
    if v_recorded <> '{}' then
        {core.add_timer({need_gate}, n.name)} from {schema}.need n
         where n.name = any (v_recorded)
           and (n.state <> 'watched' or exists (select from {schema}.need_job w where w.need = n.name and w.waits));
        if found then
            perform {schema}.announce_timer(v_now);
        end if;
    end if;
    return v_recorded || array(select x from unnest(p_names) as x where not exists (select from {schema}.need n where n.name = x));
end
$fn$;

-- need_seen: process workers' reports on dependencies. Failures are always reported, successes while `need` has a row.
--
-- Params   parallel arrays: names, whats, job kinds, call sites, jobs, and how many seconds ago the call began.
--          what       meaning                               proves that the dependency works
--          lacked     a run lacked it at the site           never
--          run        a job without steps succeeded         always
--          all steps  one run executed all of the steps     if no job of the kind lacked it in a step
--          site       a call at the site succeeded          if a job of the kind lacked it there
--          waits      the job reached a wait                if this job lacked it, and its kind did so between steps
--          If no job is left that could give better evidence, any success reopens the dependency, at no cost to any
--          job.
-- Returns  the names that were locked. The caller must resend their reports.
-- Locks    rows of need_site, in sorted order; then as need_works.
create or replace function {schema}.need_seen(
    p_names text[], p_whats text[], p_kinds text[], p_sites text[], p_jobs bigint[], p_ages_s float8[]
) returns text[]
language plpgsql as $fn$
declare
    v_without_evidence text[];
    v_names            text[];
    v_ages             float8[];
    v_recorded         text[];
begin
    insert into {schema}.need_site (need, kind, site)
    select distinct e.need, e.kind, e.site from unnest(p_names, p_whats, p_kinds, p_sites) as e (need, what, kind, site)
     where e.what = 'lacked' order by 1, 2, 3
        on conflict (need, kind, site) do update set at = excluded.at;
    v_without_evidence := array(
        select n.name from {schema}.need n
         where n.name = any (p_names) and n.state <> 'watched'
           and (not exists (select from {schema}.need_site s where s.need = n.name)
                or not exists (select from {schema}.need_job w where w.need = n.name and w.waits and w.tries > 0)
                   and not exists (select from {schema}.need_job w join {schema}.job j on j.id = w.job_id
                                    where w.need = n.name and not w.waits and w.tries > 0 and j.lease is not null)));
    select array_agg(x.need), array_agg(x.age_s) into v_names, v_ages
      from (select e.need, min(e.age_s) as age_s
              from unnest(p_names, p_whats, p_kinds, p_sites, p_jobs, p_ages_s) as e (need, what, kind, site, job, age_s)
             where case when e.what = 'lacked' then false
                        when e.what = 'run' or e.need = any (v_without_evidence) then true
                        when e.what = 'all steps' then not exists (
                             select from {schema}.need_site s where s.need = e.need and s.kind = e.kind and s.site <> '')
                        else exists (select from {schema}.need_site s where s.need = e.need and s.kind = e.kind and s.site = e.site)
                             and (e.what = 'site' or exists (
                                  select from {schema}.need_job w where w.job_id = e.job and w.need = e.need and w.tries > 0)) end
             group by e.need) x;
    if v_names is null then
        return '{}';
    end if;
    v_recorded := {schema}.need_works(v_names, v_ages);
    return array(select x from unnest(v_names) as x where x <> all (v_recorded));
end
$fn$;

-- known_needs: for workers, a map from each dependency in `need` to the time it was closed (epoch microseconds), or to
-- null if its jobs may run. Null if the table is empty.
create or replace function {schema}.known_needs() returns jsonb
language sql stable as $fn$
    select jsonb_object_agg(n.name, case when n.state <> 'watched' then (extract(epoch from n.closed_at) * 1000000)::bigint end)
      from {schema}.need n
$fn$;

-- needs: list the dependencies (`needs=`) that are unavailable, or recently were.
--
-- Columns  one row per dependency, with its `name`. `state` is `watched` (some jobs have failed, but all may run),
--          `closed` (unavailable, so jobs wait) or `opening` (recovering), and `since` is when that state began. No
--          probe runs before `until`. `closed_by` is who marked it unavailable, or null if failing jobs did. `waiting`
--          is the number of waiting jobs, and `error` is the error of a job that failed.
create or replace function {schema}.needs()
returns table (name text, state text, since timestamptz, until timestamptz, closed_by text, waiting bigint, error text)
language sql stable security definer set search_path = pg_catalog, pg_temp as $fn$
    select n.name, n.state, n.since, n.held_until, n.closed_by,
           (select count(*) from {schema}.need_job w where w.need = n.name and w.waits), n.error
      from {schema}.need n order by n.name
$fn$;

-- close_need: mark a dependency as unavailable so that its jobs wait, for example during a provider's maintenance.
--
-- Params   p_for: for how long, up to 31 days. After that, jobs probe the dependency as they do after an outage.
-- Returns  false if it was already marked unavailable, otherwise true.
-- Rights   those of its owner.
create or replace function {schema}.close_need(p_name text, p_for interval default '1 hour', p_by text default session_user) returns boolean
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
declare
    v_now      timestamptz;
    v_was_open boolean;
begin
    if p_name is null or p_name = '' or octet_length(p_name) > {max_need_bytes} then
        raise exception 'the name of a dependency must be 1 to {max_need_bytes} bytes long' using errcode = '22023';
    end if;
    if {schema}.name_problem('name', p_name) is not null then
        raise exception '%', {schema}.name_problem('name', p_name) using errcode = '22023';
    end if;
    if p_for is null or p_for <= interval '0' or p_for > interval '31 days' then
        raise exception 'a dependency can be marked unavailable for up to 31 days' using errcode = '22023';
    end if;
    if octet_length(p_by) > 200 then
        raise exception 'by must be at most 200 bytes long, not %', octet_length(p_by) using errcode = '22023';
    end if;
    perform {schema}.lock_need(p_name);
    v_now := clock_timestamp();
    v_was_open := not exists (select from {schema}.need n where n.name = p_name and n.state = 'closed');
    insert into {schema}.need as n (name, state, since, closed_at, held_until, closed_by, stage_at, noted_at)
    values (p_name, 'closed', v_now, v_now, v_now + p_for, p_by, v_now, v_now + p_for)
        on conflict (name) do update
       set state = 'closed', since = case when v_was_open then v_now else n.since end, closed_at = greatest(v_now, n.closed_at),
           held_until = excluded.held_until, closed_by = p_by, stage = 0, stage_at = v_now, noted_at = excluded.noted_at;
    {core.add_timer_at(v_now + p_for, {need_gate}, p_name)};
    perform {schema}.announce_timer(v_now);
    return v_was_open;
end
$fn$;

-- open_need: mark a dependency as available and release all its waiting jobs, without probing first. If it is still
-- down, their failures mark it unavailable again.
--
-- Returns  whether its state was `closed` or `opening`.
-- Rights   those of its owner.
create or replace function {schema}.open_need(p_name text) returns boolean
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
declare
    v_now timestamptz;
begin
    perform {schema}.lock_need(p_name);
    v_now := clock_timestamp();
    update {schema}.need_job w set not_before = null where w.need = p_name and w.not_before is not null;
    update {schema}.need n
       set state = 'watched', since = v_now, held_until = null, closed_by = null, ok_at = v_now, stage_at = v_now
     where n.name = p_name and n.state <> 'watched';
    if not found then
        return false;
    end if;
    {core.add_timer({need_gate}, p_name)};
    perform {schema}.announce_timer(v_now);
    return true;
end
$fn$;

-- lock_need: take the same lock on a dependency as lock_keys, but wait for it. Internal.
create or replace function {schema}.lock_need(p_name text) returns void
language sql as $fn$
    select pg_advisory_xact_lock(hashtextextended('pg-supervisor gate ' || {schema_literal} || ' ' || {need_gate} || ' ' || p_name, 0))
$fn$;
