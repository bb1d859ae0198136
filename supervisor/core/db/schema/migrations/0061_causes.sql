-- 0061_causes: why a job exists, if a schedule or another job has created it.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

create table {schema}.cause (
    job_id   bigint primary key,
    -- The job that has caused it. null: a schedule.
    parent   bigint,
    tick     timestamptz,
    -- When retention next checks whether the job is still known.
    check_at timestamptz not null default clock_timestamp() + interval '1 hour',
    -- What the job's idempotency keys are derived from, unless a supervisor of 0.10 could have run it.
    seed     uuid,
    -- The job's position in its gather, or which failure of the parent it follows. Both count from 1.
    number   integer,
    -- The job is gone, and the row only connects its descendants with its parent.
    is_gone  boolean not null default false,
    -- schedule, manual_run (of a schedule), gather, when_dead, on_failure or enqueue.
    type     text not null,
    -- The name of the schedule, or the label of the parent's step.
    name     text
);

create index cause_parent on {schema}.cause (parent, (type = 'gather'), (job_id + 0)) where parent is not null;
create unique index cause_seed on {schema}.cause (seed) where seed is not null;
create index cause_check on {schema}.cause (check_at);

-- In the row of version 1: what the keys of this database's scheduled runs are derived from.
alter table {schema}.migration add column salt uuid;
