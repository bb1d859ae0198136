-- record_backlog: store the size of each queue's backlog in the ring buffers of all periods.
--
-- Params   sizes: a JSON object, as backlog.py describes it. age_s: how many seconds ago they were counted.
--          periods_s, slots: arrays with the period and the length of each ring buffer. most: the most entries of a row.
-- Merge    A row of an earlier round of the ring is replaced. Within its period, a row of minutes keeps the first sample
--          with its time, and the others keep each queue's peak. So it is harmless if several supervisors send this.
-- Locks    one row of each ring, the shortest period first.
-- Index    figure_pkey.
insert into {schema}.figure as f (name, value, counted_at, good_until, turn_at)
select 'backlog:' || r.period_s || ':' || p.number %% r.slots, %(sizes)s::text, t.at, to_timestamp((p.number + 1) * r.period_s), t.at
  from unnest(%(periods_s)s::integer[], %(slots)s::integer[]) as r (period_s, slots)
 cross join (select now() - make_interval(secs => %(age_s)s::float8)) as t (at)
 cross join lateral (select floor(extract(epoch from t.at) / r.period_s)::bigint) as p (number)
 order by r.period_s
    on conflict (name) do update
   set counted_at = excluded.counted_at, good_until = excluded.good_until,
       value = case when f.good_until <> excluded.good_until then excluded.value else (
           select json_object_agg(k.key, k.size)::text from (
               select * from (
                   select distinct on (e.key) e.key, e.value::bigint as size
                     from (select * from json_each_text(f.value::json) union all select * from json_each_text(excluded.value::json)) e
                    order by e.key, abs(e.value::bigint) desc) peaks
                order by abs(peaks.size) desc, peaks.key limit %(most)s::integer) k) end
 where f.good_until <> excluded.good_until or f.name not like 'backlog:60:%%'


-- backlog_samples: read one ring buffer of backlog sizes.
--
-- Params   period_s: which one. points: how many periods, up to the current one.
-- Returns  the period (0 is the oldest), the age of the sample in seconds, and its JSON text; the latest first.
-- Locks    none.
-- Index    figure_pkey: one range.
select x.point, extract(epoch from now() - f.counted_at)::float8, f.value
  from {schema}.figure f
 cross join lateral (select (%(points)s::integer - 1 - floor(extract(epoch from now()) / %(period_s)s::integer)
                             + floor(extract(epoch from f.counted_at) / %(period_s)s::integer))::integer) as x (point)
 where f.name > 'backlog:' || %(period_s)s::integer || ':' and f.name < 'backlog:' || %(period_s)s::integer || ';'
   and x.point between 0 and %(points)s::integer - 1
 order by x.point desc
