-- receive: add a job for each event that is new to this consumer. See functions/120_inbox.sql.
select {schema}.receive(%s::text, %s::text[], %s::jsonb)


-- park_received: store an event that cannot become a job. See functions/120_inbox.sql.
select {schema}.park_received(%s::text, %s::text, %s::text, %s::text, %s::bytea, %s::jsonb)
