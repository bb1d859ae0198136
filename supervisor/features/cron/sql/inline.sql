-- The SQL for schedules that is pasted into core functions (db/schema/functions/seams.sql).


-- erase(ids): delete the turns of a backfill's runs that are gone.
delete from {schema}.backfill_turn t where t.job_id = any ($ids);
