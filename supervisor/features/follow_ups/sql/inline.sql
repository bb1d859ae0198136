-- The SQL for failure handlers that is pasted into core functions (db/schema/functions/seams.sql).


-- keeps_dead(id): whether an unfinished job reserves keys on behalf of this dead or cancelled job.
exists (select from {schema}.job_after l
         cross join lateral (select from {schema}.key_hold h where h.job_id = l.parent and h.ended = $id offset 0) h
         where l.child = $id and exists (select from {schema}.job j where j.id = l.parent offset 0))
