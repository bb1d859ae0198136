-- The SQL for paused kinds that is pasted into core functions (core/db/schema/functions/seams.sql).


-- skip_in_claim(): add the paused kinds to those that this claim skips.
--
-- Uses     the variables of work.
v_paused := array(select k.kind from {schema}.paused_kind k);
p_foreign := p_foreign || v_paused;


-- add_timers(): check each paused or resuming kind about once a second, also if the clock was set back.
{core.add_timer({need_gate}, {paused_prefix} || k.kind)} from {schema}.kind_parking k
 where k.checked_at not between clock_timestamp() - interval '800 ms' and clock_timestamp();


-- states(): for KnownPauses, a JSON object that maps each paused kind to 1 while it has jobs to park, otherwise to null.
(select jsonb_object_agg({paused_prefix} || k.kind, case when s.behind then 1 end)
   from {schema}.paused_kind k join {schema}.kind_parking s using (kind))
