-- retried: say what has become of retried jobs.
--
-- Params   ids.
-- Returns  one row: how many are done or have got as far as a step that waits, and how many have failed again or were
--          cancelled. The others have not got through yet: they have not run, or have snoozed. A workflow has got no further
--          than the retried child jobs that it waits for.
-- Locks    none.
-- Index    job_pkey, dead_letter_pkey, step_pkey, need_job_pkey.
with recursive trees (root, id) as (
    select i.id, i.id from unnest(%(ids)s::bigint[]) as i (id)
     union
    select t.root, c.id from trees t
     cross join lateral (select s.jobs from {schema}.step s where s.job_id = t.id and s.state || '' = 'waiting' and s.jobs is not null offset 0) g
     cross join lateral (select j.id from unnest(g.jobs) as m (id)
                          cross join lateral (select x.id, x.errors from {schema}.job x where x.id = m.id offset 0) j
                          where j.errors @> '[{"event": "retried"}]') c),
outcomes as (
    select bool_and(x.queued is null and not x.buried or x.queued is not distinct from 'went on') as is_through,
           bool_or(x.buried or x.queued = 'failed') as has_failed
      from trees i
     cross join lateral (
           select (select case when j.attempts - (j.lease is not null)::integer > 0 or j.crashes > 0
                                    or j.unknown_since is not null then 'failed'
                               when j.lease is not null then 'open'
                               -- A step that pauses between its tries charges the job no attempt.
                               when exists (select from {schema}.step s
                                             where s.job_id = j.id and s.state = 'begun' and s.failures > 0) then 'failed'
                               -- Its child jobs have ended, and it has yet to learn how.
                               when exists (select from {schema}.step s
                                             where s.job_id = j.id and s.state || '' = 'waiting' and s.jobs is not null and s.seen is null
                                               and not exists (select from unnest(s.jobs) as m (id)
                                                                where exists (select from {schema}.job c where c.id = m.id offset 0))) then 'open'
                               when j.run_at > now() and j.claims > coalesce((
                                    select max((e.value ->> 'claims')::bigint) from jsonb_array_elements(j.errors) e
                                     where e.value ->> 'event' = 'retried'), 0)
                                    and exists (select from {schema}.step s where s.job_id = j.id and s.state || '' = 'waiting')
                                    and not exists (select from {schema}.need_job w where w.job_id = j.id and coalesce(w.waits, false)) then 'went on'
                               else 'open' end
                     from {schema}.job j where j.id = i.id) as queued,
                  exists (select from {schema}.dead_letter d where d.id = i.id offset 0) as buried) x
     group by i.root)
select count(*) filter (where o.is_through), count(*) filter (where o.has_failed) from outcomes o


-- retry_job_from: retry jobs one after the other, and let them begin again at a step. See workflows/sql/repair.sql.
--
-- Params   ids. step: null: at their start.
select b.id from unnest(%(ids)s::bigint[]) as i (id)
 cross join lateral {schema}.retry_job_from(i.id, %(step)s, %(new_keys)s::boolean) as b (id)


-- repeated_steps: the steps that a retry of a dead or cancelled job would run again.
--
-- Returns  a row per step, in their order: its label, item and kind, and whether it gets a new idempotency key.
select r.name || case when r.number > 1 then '#' || r.number else '' end, r.item, r.kind, r.new_key
  from {schema}.repeated_steps(%(id)s::bigint, %(step)s::text, %(from_start)s::boolean, %(new_keys)s::boolean, %(dependent)s::text) r
 order by r.place


-- answer_step: say what became of a step, and retry its job. See workflows/sql/repair.sql.
--
-- Params   id, step. value: JSON text of what the step returned; null: run it again.
select {schema}.answer_step(%(id)s::bigint, %(step)s, %(value)s::json, %(value)s::text is null)


-- reschedule_job: change when queued jobs are due. See functions/080_job_commands.sql.
--
-- Params   ids. at: a point in time, or delay_s: seconds from now. Without either, the jobs are due now.
-- Returns  id, the new time, and what the job waited for before this statement: need, sleep (also a step's pause),
--          signal, jobs, message, resume; null: none of these.
select m.id, to_json(m.run_at) #>> '{}',
       coalesce((select case when w.need ^@ {paused_prefix} then 'resume' else 'need' end
                   from {schema}.need_job w where w.job_id = m.id and coalesce(w.waits, false)),
                (select case when s.state = 'begun' then 'sleep' else s.kind end from {schema}.step s
                  where s.job_id = m.id and s.seen is distinct from {abandoned}
                    and (s.state = 'waiting' and s.name <> {timer_step} or s.state = 'begun' and s.until is not null)
                  order by s.kind in ('signal', 'jobs', 'message'), s.place limit 1))
  from {schema}.reschedule_job(%(ids)s::bigint[], %(at)s::timestamptz, make_interval(secs => %(delay_s)s::float8)) m


-- needed_by_cleanups: find the jobs that a deletion by filter keeps. See features/failure_handlers/sql/kept_jobs.sql.
--
-- Params   ids.
select * from {schema}.needed_by_cleanups(%(ids)s::bigint[])
