-- signal: send a signal to jobs that wait for it. See functions/057_steps.sql.
--
-- Params   name. value: JSON text. keep_s: for how many seconds it is kept.
-- Returns  whether it is the first one of this name.
select {schema}.signal(%(name)s, %(value)s::json, make_interval(secs => %(keep_s)s::float8))


-- remove_signal: erase a signal. See functions/082_delete.sql.
--
-- Returns  whether there was one of this name.
select {schema}.remove_signal(%(name)s)
