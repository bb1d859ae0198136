-- signal_many: send signals, in the order of their names, so that two such statements cannot deadlock.
--
-- Params   names, vals, notes: arrays of one length. keep_s: for how many seconds the signals are kept. tags: those of each.
-- Returns  the names that had no signal yet.
select n.name
  from (select x.* from unnest(%(names)s::text[], %(vals)s::text[], %(notes)s::text[]) as x (name, value, unset)
         order by x.name collate "C" offset 0) n
 where {schema}.add_signal(n.name, n.value::json, n.unset, make_interval(secs => %(keep_s)s::float8), %(tags)s::text[])
