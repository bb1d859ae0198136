-- The SQL for causes that is pasted into other functions (core/db/schema/functions/seams.sql).


-- erase(ids): delete the causes of these jobs.
perform {schema}.forget_causes($ids);


-- prune(keep, limit): the retention task for causes.
when 'causes' then return {schema}.prune_causes($keep, $limit);
