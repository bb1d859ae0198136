-- 0049_held: find the dead workflows whose compensation waits for a decision.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

create index concurrently dead_letter_held on {schema}.dead_letter ((id + 0)) where headers -> 'supervisor-follow-up' ? 'held';
