-- receive: add a job for each event that is new to this consumer. See outbox/sql/inbox.sql.
select {schema}.receive(%s::text, %s::text[], %s::jsonb)


-- park_received: store an event that cannot become a job. See outbox/sql/inbox.sql.
select {schema}.park_received(%s::text, %s::text, %s::text, %s::text, %s::bytea, %s::jsonb)
