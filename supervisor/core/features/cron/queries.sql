-- schedules: list cron entries, for people to see.
--
-- Params   prefix: only entries whose names begin with this; null: all. most: the most entries; null: all.
-- Returns  the columns of Schedule (features/cron/queries.py). The last one is the database's clock. Points in time are
--          returned as texts; `parse_timestamp` in core/db/sending.py explains why.
select s.name, s.kind, coalesce(s.set_cron, s.cron), coalesce(s.set_tz, s.tz), coalesce(s.set_missed, s.missed),
       s.queue, s.cron, s.tz, s.missed, to_json(s.set_at) #>> '{}', s.set_by, to_json(s.paused_at) #>> '{}', s.paused_by,
       to_json(s.retired_at) #>> '{}', to_json(s.next_at) #>> '{}', s.problem, s.fired, s.skipped,
       to_json(s.last_tick) #>> '{}', to_json(s.last_at) #>> '{}', s.last_job, to_json(clock_timestamp()) #>> '{}',
       to_json(s.added_at) #>> '{}', coalesce(s.set_jitter, s.jitter)
  from {schema}.schedule s
 where %(prefix)s::text is null or starts_with(s.name, %(prefix)s::text)
 order by s.retired_at is not null, s.name
 limit %(most)s::integer


-- schedule_digests: compute the digests by which renew_schedules finds a declaration.
--
-- Params   as for declare_schedules (sql/schedules.sql).
-- Returns  the digest of the kinds' names, and the digest in schedule_version of each kind that has entries.
select (select md5(array_agg(distinct k order by k)::text) from unnest(%(kinds)s::text[]) k),
       array(select md5(jsonb_agg(x order by x ->> 'name')::text) from jsonb_array_elements(%(entries)s::jsonb) x group by x ->> 'kind')


-- renew_schedules: repeat a declaration from the stored kinds and entries, so that they need not be sent again.
--
-- Params   digest, digests: from schedule_digests.
-- Returns  as declare_schedules. No row: the database lacks a part of that declaration.
select {schema}.declare_schedules(h.kinds, s.entries, %(ttl_s)s)
  from (select n.kinds from {schema}.handler_version v
         cross join lateral (select array_agg(k order by k) from jsonb_object_keys(v.kinds) k) as n (kinds)
         where md5(n.kinds::text) = %(digest)s limit 1) h,
       (select coalesce(jsonb_agg(x), '[]') as entries
          from {schema}.schedule_version v cross join lateral jsonb_array_elements(v.entries) x
         where v.digest = any (%(digests)s::text[])
        having count(distinct v.digest) = cardinality(%(digests)s::text[])) s


-- open_schedules: list the entries that need a supervisor now, and the one that is due next.
--
-- Params   most: the most entries that are due or not planned yet, of each sort.
-- Returns  name, kind, revision; cron, tz and missed as they apply now; next_at; problem; the database's clock; whether
--          the entry fires: an application has added it, or a running supervisor defines it. If none does, the entry will
--          soon be retired, or all supervisors were down. A supervisor that starts declares its entries first. Then
--          whether its jobs have a unique key, for which adding them may wait. Last, the time after which the first tick
--          of an entry without a next_at comes.
-- Index    schedule_next, which a volatile clock could not use; schedule_version_pkey once per entry of a handler.
select s.name, s.kind, s.revision, coalesce(s.set_cron, s.cron), coalesce(s.set_tz, s.tz), coalesce(s.set_missed, s.missed),
       s.next_at, s.problem, clock_timestamp(),
       s.added_at is not null
       or exists (select from {schema}.schedule_version v
                   where v.kind = s.kind and v.expires_at > clock_timestamp()
                     and v.entries @> jsonb_build_array(jsonb_build_object('name', s.name))),
       s.unique_key is not null or exists (select from {schema}.handler h where h.kind = s.kind and h.options ? 'unique_key'),
       least(s.plan_from, clock_timestamp())
  from (select n.* from (select x.* from {schema}.schedule x
                          where x.retired_at is null and x.paused_at is null and x.next_at is null limit %(most)s) n
        union all
        select d.* from (select x.* from {schema}.schedule x
                          where x.retired_at is null and x.paused_at is null and x.next_at <= statement_timestamp()
                          order by x.next_at limit %(most)s) d
        union all
        select f.* from (select x.* from {schema}.schedule x
                          where x.retired_at is null and x.paused_at is null and x.next_at > statement_timestamp()
                          order by x.next_at limit 1) f) s
 order by s.next_at nulls first, s.name


-- schedule_counts: count the entries in each state, and read how late they are.
--
-- Returns  one row: open, paused, broken, retired; how many should have fired more than so many seconds ago (late_s), and
--          for how long the oldest of these has been due.
select count(*) filter (where s.retired_at is null and s.paused_at is null and s.problem is null),
       count(*) filter (where s.retired_at is null and s.paused_at is not null),
       count(*) filter (where s.retired_at is null and s.paused_at is null and s.problem is not null),
       count(*) filter (where s.retired_at is not null),
       count(*) filter (where s.retired_at is null and s.paused_at is null
                              and s.next_at < clock_timestamp() - make_interval(secs => %(late_s)s)),
       coalesce(extract(epoch from clock_timestamp() - least(clock_timestamp(), min(s.next_at) filter (
           where s.retired_at is null and s.paused_at is null))), 0)::float8
  from {schema}.schedule s


-- fire_schedules: add the jobs for due ticks of entries and set their next ticks, once in the whole cluster. See
-- core/features/cron/sql/schedules.sql.
--
-- Params   due: a JSON array of objects with name, revision, at, ticks, skipped, following.
-- Returns  the name of each entry that was fired, with the columns of fire_ticks.
select d.name, f.job, f.late_s, f.held
  from jsonb_to_recordset(%(due)s::jsonb) as d (
           name text, revision bigint, at timestamptz, ticks timestamptz[], skipped bigint, following timestamptz)
 cross join lateral {schema}.fire_ticks(d.name, d.revision, d.at, d.ticks, d.skipped, d.following) f


-- schedule_job_options: read the options that an entry's jobs get. An added entry takes missing ones from its handler.
--
-- Returns  one row, or none if the entry has been removed.
select coalesce(h.options, '{}') || s.options
  from {schema}.schedule s
  left join {schema}.handler h on h.kind = s.kind and s.added_at is not null
 where s.name = %(name)s::text


-- unfilled_schedules: list encrypted entries whose keys are not filled as their handler declares them now. See
-- keys_to_fill in core/features/cron/sql/schedules.sql.
--
-- Params   name: only this entry; null: all. after: only entries with a later name.
select s.name, s.revision, s.payload::text, k.declared
  from {schema}.schedule s
 cross join lateral {schema}.keys_to_fill(s.options || jsonb_build_object('kind', s.kind, 'payload', s.payload)) as k (declared)
 where s.added_at is not null and s.name > %(after)s and (%(name)s::text is null or s.name = %(name)s::text)
   and k.declared is not null and k.declared is distinct from s.options -> 'filled' -> 'from'
 order by s.name
 limit 100


-- store_schedule_keys: store the filled keys of entries, unless they were changed since this revision.
--
-- Params   made: a JSON array of objects with name, revision, filled.
-- Locks    these entries. It skips those that are locked.
with locked_rows as materialized (
    select s.name, m.filled
      from jsonb_to_recordset(%(made)s::jsonb) as m (name text, revision bigint, filled jsonb)
      join {schema}.schedule s on s.name = m.name and s.revision = m.revision
       for no key update of s skip locked)
update {schema}.schedule s
   set options = s.options || jsonb_build_object('filled', locked_rows.filled)
  from locked_rows
 where s.name = locked_rows.name
returning s.name


-- plan_schedules: store when entries are due next, or why that cannot be computed. See features/cron/sql/schedules.sql.
--
-- Params   plans: a JSON array of objects with name, revision, next_at, problem.
-- Returns  how many of them were new.
select count(*) filter (where p.is_new)
  from (select {schema}.plan_schedule(d.name, d.revision, d.next_at, d.problem) as is_new
          from jsonb_to_recordset(%(plans)s::jsonb) as d (name text, revision bigint, next_at timestamptz, problem text)) p


-- add_schedule: call that function with a time zone that Python has checked, and that the server need not know. See
-- check_timing in core/features/cron/sql/timing.sql.
select {schema}.add_schedule(
           %(name)s::text, %(kind)s::text, %(cron)s::text, %(payload)s::jsonb,
           set_config('pg_supervisor.checked_tz', %(tz)s::text, true), %(missed)s::integer, %(options)s::jsonb,
           make_interval(secs => %(every_s)s::float8), make_interval(secs => %(jitter_s)s::float8))


-- set_schedule: call that function, with the time zone as for add_schedule.
select {schema}.set_schedule(
           %(name)s::text, %(cron)s::text, nullif(set_config('pg_supervisor.checked_tz', coalesce(%(tz)s::text, ''), true), ''),
           %(missed)s::integer, %(by)s::text,
           make_interval(secs => %(every_s)s::float8), make_interval(secs => %(jitter_s)s::float8))


-- due_schedules: list the entries that may have ticks up to a time which have not fired.
--
-- A paused entry has none, because it resumes from its next tick. A retired one catches up if its handler returns.
-- Params   until: that time. prefix: only entries whose names begin with this.
-- Returns  the columns of PendingSchedule (core/features/cron/queries.py).
select s.name, s.kind, s.revision, coalesce(s.set_cron, s.cron), coalesce(s.set_tz, s.tz), s.next_at, s.plan_from
  from {schema}.schedule s
 where s.paused_at is null and starts_with(s.name, %(prefix)s::text)
   and (s.next_at <= %(until)s::timestamptz or s.next_at is null and s.plan_from < %(until)s::timestamptz)
 order by s.name


-- beat_last_runs: list the entries of Celery's stored scheduler (celery/beat.py), each with the time of its last run.
--
-- Params   prefix: only keys that begin with this.
-- Returns  the key, and the text of its value, which may be encrypted.
-- Index    celery_state_pkey.
select s.key, s.value::text
  from {schema}.celery_state s
 where s.key >= 'beat:' and s.key < 'beat;' and starts_with(s.key, %(prefix)s::text) and s.value is not null
 order by s.key


-- schedule_clock: read the database's clock, by which ticks are due.
select clock_timestamp()
