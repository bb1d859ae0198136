-- items_set_aside: the jobs and keys that maintenance skips. See functions/044_set_aside.sql.
--
-- Returns  chore, item, the length of its pause and the rest of it in seconds; the longest pauses first. An item whose
--          pause has just ended is included until it has been tried again, so that one that keeps failing never
--          disappears from the list.
-- Locks    none.
-- Index    none: the table has a row for each recent failure.
select a.chore, a.item, extract(epoch from a.pause)::float8, greatest(0, extract(epoch from a.until - now()))::float8
  from {schema}.set_aside a
 where a.pause > interval '0' and a.until > now() - interval '1 minute'
 order by a.pause desc, a.until desc
 limit 1000
