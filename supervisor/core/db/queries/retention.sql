-- lacks_index: whether a day that is over waits for index_day.
select {schema}.indexed_until() < now() - interval '25 hours'


-- prune: run one batch of each of these retention tasks. See functions/091_retention.sql.
--
-- Returns  for each task in their order, how many rows were dealt with.
select {schema}.prune_piece(c, %(keep)s::jsonb, %(limit)s) from unnest(%(tasks)s::text[]) as c


-- set_dead_aside: set aside the dead job that is to be removed first. See functions/091_retention.sql.
select 'job ' || {schema}.set_dead_aside(%(keep)s::jsonb)
