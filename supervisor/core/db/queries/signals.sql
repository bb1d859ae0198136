-- signal_many: send signals, in the order of their names, so that two such statements cannot deadlock.
--
-- Params   names, vals: arrays of one length. keep_s: for how many seconds the signals are kept.
-- Returns  the names that had no signal yet.
select n.name
  from (select x.name, x.value from unnest(%(names)s::text[], %(vals)s::text[]) as x (name, value) order by x.name collate "C" offset 0) n
 where {schema}.signal(n.name, n.value::json, make_interval(secs => %(keep_s)s::float8))
