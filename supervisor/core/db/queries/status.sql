-- ended_depths: count the jobs that have ended.
--
-- Params   limit: the limit of each count; a count of limit means "or more".
-- Returns  one row: dead, cancelled, done (only jobs that the history still has).
-- Locks    none.
-- Index    dead_letter_status.
select (select count(*) from (select from {schema}.dead_letter where status || '' = 'dead' order by finished_at limit %(limit)s) x),
       (select count(*) from (select from {schema}.dead_letter where status || '' = 'cancelled' order by finished_at limit %(limit)s) x),
       (select count(*) from (select from {schema}.history limit %(limit)s) x)


-- recent_dead: list the latest dead jobs. A workflow that has failed because of a child job is represented by that job,
-- as long as that is dead (blame_children).
--
-- Params   limit: how many.
-- Returns  id, kind, queue, reason, attempts, crashes, finished_at, last_error; latest first.
-- Locks    none.
-- Index    dead_letter_status, dead_letter_pkey.
select d.id, d.kind, d.queue, d.reason, d.attempts, d.crashes, d.finished_at, {short_last_error} as last_error
  from (select coalesce((select c.id from {schema}.dead_letter c
                          where c.id = (x.errors -> -1 ->> 'cause')::bigint and c.status = 'dead'), x.id) as id
          from (select y.id, y.errors, y.finished_at from {schema}.dead_letter y
                 where y.status || '' = 'dead' order by y.finished_at desc limit 4 * %(limit)s::integer) x
         group by 1 order by max(x.finished_at) desc limit %(limit)s::integer) latest
 cross join lateral (select y.* from {schema}.dead_letter y where y.id = latest.id offset 0) d
 order by d.finished_at desc


-- served_queues: read which queues the running supervisors serve.
--
-- Returns  each different choice once, as JSON with the keys queues and excluded_queues.
-- Locks    none. It reads one row per supervisor.
select distinct jsonb_build_object('queues', p.detail -> 'queues', 'excluded_queues', p.detail -> 'excluded_queues')
  from {schema}.parent p
 where p.expires_at > clock_timestamp()


-- parents: list the supervisors that run, and those whose last report expired within the last hour.
--
-- Returns  name, host, pid, version, state, detail (JSON: its workers), started_at, alive, seconds until its report
--          expires (below 0: since then), id, the slots that an operator has set.
-- Locks    none. One row per supervisor.
select p.name, p.host, p.pid, p.version, p.state, p.detail, p.started_at, p.expires_at > clock_timestamp(),
       extract(epoch from p.expires_at - clock_timestamp())::float8,
       p.id, p.slots
  from {schema}.parent p
 order by p.expires_at > clock_timestamp() desc, p.name, p.host, p.pid
