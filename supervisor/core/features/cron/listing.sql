-- schedule_page: list one page of schedules by name. Without a pattern, it reads no more rows than it may return.
--
-- Params   prefix: only names that begin with this. pattern: only names that match this regular expression. after: only later
--          names. All three may be empty. most: the page's size.
-- Returns  as the statement `schedules`.
-- Index    schedule_pkey. The names with a prefix are adjacent in it. The prefix is tested after the limit, because the
--          scan would otherwise go on to the end of the table.
select s.name, s.kind, coalesce(s.set_cron, s.cron), coalesce(s.set_tz, s.tz), coalesce(s.set_missed, s.missed),
       s.queue, s.cron, s.tz, s.missed, to_json(s.set_at) #>> '{}', s.set_by, to_json(s.paused_at) #>> '{}', s.paused_by,
       to_json(s.retired_at) #>> '{}', to_json(s.next_at) #>> '{}', s.problem, s.fired, s.skipped,
       to_json(s.last_tick) #>> '{}', to_json(s.last_at) #>> '{}', s.last_job, to_json(clock_timestamp()) #>> '{}',
       to_json(s.added_at) #>> '{}', coalesce(s.set_jitter, s.jitter)
  from (select x.* from {schema}.schedule x
         where x.name >= %(prefix)s::text and x.name > %(after)s::text
           and case when %(pattern)s::text = '' then true else x.name ~ %(pattern)s::text end
         order by x.name limit %(most)s::integer) s
 where starts_with(s.name, %(prefix)s::text)
 order by s.name


-- previous_schedule_page: find where the page before a schedule_page begins.
--
-- Params   those of that page.
-- Returns  the `after` of the page before it. No row: that is the first page.
-- Index    schedule_pkey.
select s.name
  from {schema}.schedule s
 where s.name >= %(prefix)s::text and s.name <= %(after)s::text
   and case when %(pattern)s::text = '' then true else s.name ~ %(pattern)s::text end
 order by s.name desc
offset %(most)s::integer limit 1


-- schedule_plan_from: read the time after which a schedule's first tick comes.
--
-- Returns  one row, with null once a supervisor has computed that tick. No row: there is no such schedule.
select s.plan_from from {schema}.schedule s where s.name = %(name)s::text
