-- figure: read what a supervisor has counted for all.
--
-- Params   name.
-- Returns  JSON text and its age in seconds. No row if there is none, or if no supervisor has renewed it.
-- Index    figure_pkey.
select f.value, extract(epoch from clock_timestamp() - f.counted_at)::float8
  from {schema}.figure f where f.name = %(name)s and clock_timestamp() between f.counted_at and f.good_until


-- figure_or_turn: read what another supervisor has counted, or take the turn to count.
--
-- Params   name. every_s: a turn is taken if the last one began so long ago. good_s: an older figure is not returned.
-- Returns  as figure. No row: the caller counts.
-- Locks    the row, if the turn is taken.
with turn as (
    update {schema}.figure f set turn_at = clock_timestamp()
     where f.name = %(name)s and clock_timestamp() not between f.turn_at and f.turn_at + make_interval(secs => %(every_s)s)
    returning 1)
select f.value, extract(epoch from clock_timestamp() - f.counted_at)::float8
  from {schema}.figure f
 where f.name = %(name)s and not exists (select from turn)
   and clock_timestamp() between f.counted_at and f.counted_at + make_interval(secs => %(good_s)s)


-- share_figure: store a figure for all who look.
--
-- Params   name. value: JSON text; null removes the figure. good_s: for how long it may be shown.
-- Locks    the row.
with deleted as (delete from {schema}.figure f where f.name = %(name)s and %(value)s::text is null)
insert into {schema}.figure (name, value, counted_at, good_until, turn_at)
select %(name)s, %(value)s::text, now(), now() + make_interval(secs => %(good_s)s), now() where %(value)s::text is not null
    on conflict (name) do update set value = excluded.value, counted_at = excluded.counted_at, good_until = excluded.good_until
