-- 0033_pairs: fair turns at gates; deadlines that can be moved; the first tick of a schedule.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

-- The job's fair_key, and its turn among the due jobs that wait for the same permit or rate. null: it has none yet.
alter table {schema}.gated add column fair_key text collate "C", add column turn bigint;
create index gated_turn_wanted on {schema}.gated (gate, (case when gate = 3 then concurrency_key else rate_key end), due_at, job_id)
 where fair_key is not null and turn is null and gate in (3, 4);
create index gated_turn_next on {schema}.gated (gate, (case when gate = 3 then concurrency_key else rate_key end), turn, job_id)
 where turn is not null;
-- The digest keeps an entry below the size limit of an index, which two keys of full length come close to.
create index gated_turn_last on {schema}.gated (gate, (case when gate = 3 then concurrency_key else rate_key end), hashtextextended(fair_key, 0), turn)
 where turn is not null;

-- The length of time from which start_by was computed. A job that waits for a need has no due time to tell it by.
alter table {schema}.job add column start_within interval;

-- While next_at is null: the first tick is the one after this time. null: after the time when a supervisor plans it.
alter table {schema}.schedule add column plan_from timestamptz;
