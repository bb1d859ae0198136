-- The SQL for causes that is pasted into other functions (db/schema/functions/seams.sql).


-- as_text(time): a time as a text that depends on no setting and on no version of PostgreSQL.
to_char($time at time zone 'UTC', 'YYYY-MM-DD HH24:MI:SS.US')


-- erase(ids): delete the causes of these jobs.
perform {schema}.forget_causes($ids);


-- prune(keep, limit): the retention task for causes.
when 'causes' then return {schema}.prune_causes($keep, $limit);
