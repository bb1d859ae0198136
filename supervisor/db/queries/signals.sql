-- signal: send a signal to jobs that wait for it. See functions/057_steps.sql.
--
-- Params   name. value: JSON text. keep_s: for how many seconds it is kept.
-- Returns  whether it is the first one of this name.
select {schema}.signal(%(name)s, %(value)s::json, make_interval(secs => %(keep_s)s::float8))


-- signal_many: send signals, in the order of their names, so that two such statements cannot deadlock.
--
-- Params   names, vals: arrays of one length. keep_s: as above.
-- Returns  the names that had no signal yet.
select n.name
  from (select x.name, x.value from unnest(%(names)s::text[], %(vals)s::text[]) as x (name, value) order by x.name collate "C" offset 0) n
 where {schema}.signal(n.name, n.value::json, make_interval(secs => %(keep_s)s::float8))


-- remove_signal: erase a signal. See functions/082_delete.sql.
--
-- Returns  whether there was one of this name.
select {schema}.remove_signal(%(name)s)
