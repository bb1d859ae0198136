-- 0040_endings: deadlines of whole jobs, and jobs that follow those which end badly.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

-- How long after it is due the job has to be done; null for most jobs. A retry counts it anew.
alter table {schema}.job add column finish_within interval;
alter table {schema}.dead_letter add column finish_within interval;
alter table {schema}.history add column finish_within interval;

-- When that is. A note with gate 6 is due then.
alter table {schema}.job add column finish_by timestamptz;

-- What handlers declare as when_dead. A row stays while no service runs, so that a cancel finds it then too.
create table {schema}.follow_up (
    kind text  primary key,
    -- "job": the follow-up as enqueue_many takes it, without a payload. "parameter": the one name in its payload.
    job  jsonb not null
);
