-- The SQL for schedules that is pasted into core functions (core/db/schema/functions/seams.sql).


-- erase(ids): delete the turns of a backfill's runs that are gone.
delete from {schema}.backfill_turn t where t.job_id = any ($ids);


-- retimed_at(schedule, cron, tz): the new value of retimed_at for a row that gets this timing.
case when (coalesce($schedule.set_cron, $schedule.cron), coalesce($schedule.set_tz, $schedule.tz)) = ($cron, $tz)
     then $schedule.retimed_at else clock_timestamp() end
