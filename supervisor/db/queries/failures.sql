-- failures: list the kinds of failure, the one that happened last first.
--
-- Params   most: the limit of each count; a count of most means "or more". kinds: the most kinds of failure that are read.
--          limit: the most that are returned. within_s: only failures that happened within so many seconds. text: only
--          those with it in "type: message place kind", in any case. A number in the text matches any number, unless
--          the text has only numbers. Null matches any. numbers: the pattern of a word with a digit.
-- Returns  failure (its id), type, message, place, kind and id of the last job with this failure, the times of the
--          first and the last failure, how many jobs are dead, how many were tried again, how many failed last within
--          the last hour and within the hour before, and how many kinds of failure match.
-- Locks    none.
-- Index    failed_job_last, once per kind of failure, then failed_job_first and failed_job_dead. At most 4 * most entries
--          per row returned.
with recursive one as (
    (select f.failure from {schema}.failed_job f order by f.failure limit 1)
    union all
    select (select f.failure from {schema}.failed_job f where f.failure > o.failure order by f.failure limit 1)
      from one o where o.failure is not null),
latest as (
    select l.*, count(*) over () as kinds
      from (select o.failure from one o where o.failure is not null limit %(kinds)s) o
     cross join lateral (select f.failure, f.type, f.message, f.place, f.kind, f.job_id, f.at
                           from {schema}.failed_job f where f.failure = o.failure order by f.at desc limit 1) l
     cross join lower(concat(l.type, ': ', l.message, ' ', l.place, ' ', l.kind collate "default")) as words
     where (%(within_s)s::integer is null or l.at >= now() - make_interval(secs => %(within_s)s::integer))
       and (%(text)s::text is null or strpos(words, lower(%(text)s::text)) > 0
            or strpos(regexp_replace(words, %(numbers)s::text, '#', 'g'),
                      nullif(left(regexp_replace(lower(%(text)s::text), %(numbers)s::text, '#', 'g'), 200), '#')) > 0)
     order by l.at desc limit %(limit)s)
select l.failure, l.type, l.message, l.place, l.kind, l.job_id,
       (select f.first_at from {schema}.failed_job f where f.failure = l.failure order by f.first_at limit 1) as first_at, l.at,
       d.count as dead, r.count as retried, h.count as last_hour, b.count as hour_before, l.kinds
  from latest l
 cross join lateral (select count(*) from (select from {schema}.failed_job f
                      where f.failure = l.failure and f.dead limit %(most)s) x) d
 cross join lateral (select count(*) from (select from {schema}.failed_job f
                      where f.failure = l.failure and not f.dead limit %(most)s) x) r
 cross join lateral (select count(*) from (select from {schema}.failed_job f
                      where f.failure = l.failure and f.at > now() - interval '1 hour' limit %(most)s) x) h
 cross join lateral (select count(*) from (select from {schema}.failed_job f
                      where f.failure = l.failure and f.at > now() - interval '2 hours'
                        and f.at <= now() - interval '1 hour' limit %(most)s) x) b
 order by l.at desc


-- dead_of_failure: find the next dead jobs of one kind of failure, in the order of ids.
--
-- Params   failure. kind, queue: null matches any. older_s: only jobs that were enqueued longer ago. key: the job's
--          unique_key, ordering_key, concurrency_key or rate_key. after, upto: only ids above after, up to upto. limit:
--          the most ids returned. window: the most rows read.
-- Returns  one row: the ids, and the id from which to go on (null: all is read).
-- Locks    none.
-- Index    failed_job_dead, dead_letter_pkey.
with looked as materialized (
    select f.job_id as id,
           (%(kind)s::text is null or d.kind = %(kind)s::text) and (%(queue)s::text is null or d.queue = %(queue)s::text)
           and (%(older_s)s::float8 is null or d.created_at < now() - make_interval(secs => %(older_s)s::float8))
           and (%(key)s::text is null or d.unique_key = %(key)s::text
                or exists (select from {schema}.gated g where g.job_id = d.id
                              and %(key)s::text in (g.ordering_key, g.concurrency_key, g.rate_key))) as fits
      from (select x.job_id from {schema}.failed_job x
             where x.failure = %(failure)s::text and x.dead and x.job_id > %(after)s::bigint and x.job_id <= %(upto)s::bigint
             order by x.job_id limit %(window)s::integer) f
      left join lateral (select y.* from {schema}.dead_letter y where y.id = f.job_id offset 0) d on true),
chosen as (select l.id from looked l where l.fits order by l.id limit %(limit)s::integer)
select array(select c.id from chosen c order by c.id),
       case when (select count(*) from chosen) = %(limit)s::integer then (select max(c.id) from chosen c)
            when (select count(*) from looked) = %(window)s::integer then (select max(l.id) from looked l) end
