-- failures: list the kinds of failure, the one that happened last first.
--
-- Params   most: the limit of each count; a count of most means "or more". kinds: the most kinds of failure that are read;
--          if there are more, the failures of as many of the latest dead and of the latest retried jobs are read too.
--          limit: the most that are returned. within_s: only failures that happened within so many seconds. text: only
--          those with it in "type: message place kinds", in any case. A number in the text matches any number, unless
--          the text has only numbers. Null matches any. numbers: the pattern of a word with a digit. status: the
--          HTTP status in the text, which matches only itself, or ''. of_kind: only jobs of this kind; null: all.
-- Returns  failure (its id), type, message, place, kind and id of the last job with this failure, the times of the
--          first and the last failure, how many jobs are dead, how many were tried again, how many failed last within
--          the last hour and within the hour before, and how many kinds of failure match.
-- Locks    none.
-- Index    failed_job_last, once per kind of failure, then failed_job_first and failed_job_dead. At most 4 * most entries
--          per row returned. With too many kinds also failed_job_old, dead_letter_status and failed_job_pkey. With
--          a text, failed_job_kinds once per failure and kind.
with recursive failure_ids as (
    (select f.failure from {schema}.failed_job f order by f.failure limit 1)
    union all
    select (select f.failure from {schema}.failed_job f where f.failure > o.failure order by f.failure limit 1)
      from failure_ids o where o.failure is not null),
by_id as materialized (select o.failure from failure_ids o where o.failure is not null limit %(kinds)s),
-- No index sorts all failures by time. If there are too many to read, those of the latest jobs are added.
by_time as (
    (select f.failure from {schema}.failed_job f where not f.dead order by f.at desc limit %(kinds)s)
    union all
    (select (select f.failure from {schema}.failed_job f where f.job_id = d.id)
       from {schema}.dead_letter d where d.status || '' = 'dead' order by d.finished_at desc limit %(kinds)s)),
latest as (
    select l.*, count(*) over () as kinds
      from (table by_id union select t.failure from by_time t where (select count(*) from by_id) = %(kinds)s) o
     cross join lateral (select f.failure, f.type, f.message, f.place, f.kind, f.job_id, f.at
                           from {schema}.failed_job f where f.failure = o.failure
                            and (%(of_kind)s::text is null or f.kind = %(of_kind)s::text)
                            and (%(of_kind)s::text is null or exists (
                                 select from {schema}.failed_job k where k.failure = o.failure and k.kind = %(of_kind)s::text))
                          order by f.at desc limit 1) l
     cross join lower(concat(l.type, ': ', l.message, ' ', l.place, ' ', case when %(text)s::text is not null then (
                    with recursive kinds as (
                        (select f.kind from {schema}.failed_job f where f.failure = l.failure order by f.kind limit 1)
                        union all
                        select (select f.kind from {schema}.failed_job f where f.failure = l.failure and f.kind > k.kind order by f.kind limit 1)
                          from kinds k where k.kind is not null)
                    select string_agg(k.kind, ' ') from kinds k) end collate "default")) as search_text
     where (%(within_s)s::integer is null or l.at >= now() - make_interval(secs => %(within_s)s::integer))
       and (%(text)s::text is null or strpos(search_text, lower(%(text)s::text)) > 0
            or strpos(l.message, %(status)s::text) > 0 and
               strpos(regexp_replace(search_text, %(numbers)s::text, '#', 'g'),
                      nullif(left(regexp_replace(lower(%(text)s::text), %(numbers)s::text, '#', 'g'), 200), '#')) > 0)
     order by l.at desc limit %(limit)s)
select l.failure, l.type, l.message, l.place, l.kind, l.job_id,
       (select f.first_at from {schema}.failed_job f
         where f.failure = l.failure and (%(of_kind)s::text is null or f.kind = %(of_kind)s::text) order by f.first_at limit 1) as first_at, l.at,
       d.count as dead, r.count as retried, h.count as last_hour, b.count as hour_before, l.kinds
  from latest l
 cross join lateral (select count(*) from (select from {schema}.failed_job f
                      where f.failure = l.failure and (%(of_kind)s::text is null or f.kind = %(of_kind)s::text)
                        and f.dead order by f.job_id limit %(most)s) x) d
 cross join lateral (select count(*) from (select from {schema}.failed_job f
                      where f.failure = l.failure and (%(of_kind)s::text is null or f.kind = %(of_kind)s::text)
                        and not f.dead order by f.job_id limit %(most)s) x) r
 cross join lateral (select count(*) from (select from {schema}.failed_job f
                      where f.failure = l.failure and (%(of_kind)s::text is null or f.kind = %(of_kind)s::text)
                        and f.at > now() - interval '1 hour' order by f.at limit %(most)s) x) h
 cross join lateral (select count(*) from (select from {schema}.failed_job f
                      where f.failure = l.failure and (%(of_kind)s::text is null or f.kind = %(of_kind)s::text)
                        and f.at > now() - interval '2 hours'
                        and f.at <= now() - interval '1 hour' order by f.at limit %(most)s) x) b
 order by l.at desc


-- failure_kinds: list the kinds of the jobs of some failures.
--
-- Params   names: the ids of the failures. most: the most kinds of each.
-- Returns  failure, its kinds in order.
-- Index    failed_job_kinds, once per failure and kind.
select n.failure, array(
           with recursive kinds as (
               (select f.kind from {schema}.failed_job f where f.failure = n.failure order by f.kind limit 1)
               union all
               select (select f.kind from {schema}.failed_job f where f.failure = n.failure and f.kind > k.kind order by f.kind limit 1)
                 from kinds k where k.kind is not null)
           select k.kind from kinds k where k.kind is not null limit %(most)s)
  from unnest(%(names)s::text[]) as n (failure)


-- dead_kinds: read the kinds of dead and cancelled jobs.
--
-- Params   ids.
-- Returns  id, kind; in the order of ids. An id is missing if the job is not dead or cancelled.
-- Index    dead_letter_pkey.
select d.id, d.kind from {schema}.dead_letter d where d.id = any (%(ids)s::bigint[]) order by d.id
