-- 0025_turns: jobs that take turns by a fair_key.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

-- The key, and how many turns it gets while others get one; null: 1.
alter table {schema}.job add column fair_key text collate "C", add column fair_weight smallint;
alter table {schema}.dead_letter add column fair_key text collate "C", add column fair_weight smallint;
alter table {schema}.history add column fair_key text collate "C", add column fair_weight smallint;
create index job_fair on {schema}.job (queue, priority, fair_key, run_at) where fair_key is not null;

-- A note with gate 10 means that a job with a fair_key is due, and needs a place. Its key is the job's id.
alter table {schema}.gate_note drop constraint gate_note_gate_check;
alter table {schema}.gate_note add constraint gate_note_gate_check check (gate between 1 and 7 or gate = 10) not valid;
