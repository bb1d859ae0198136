-- 0018_start_by: jobs that are cancelled unless they start in time.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

-- The deadline for the claim of the job's first run; null for most jobs. Claims do not change it.
alter table {schema}.job add column start_by timestamptz;

-- A note with gate 6 means that a job must have started by now. Its key is the job's id.
alter table {schema}.gate_note drop constraint gate_note_gate_check;
alter table {schema}.gate_note add constraint gate_note_gate_check check (gate between 1 and 6) not valid;
