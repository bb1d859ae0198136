-- 0022_needs: what jobs need outside of the database, and the jobs that wait while it is away.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

-- One row for each need that a job has lacked lately. A need without a row is taken to work.
create table {schema}.need (
    name       text collate "C" primary key,
    state      text        not null,
    -- when this state began
    since      timestamptz not null,
    -- when it was closed last; null: never. Jobs that were admitted after it may run although it is closed.
    closed_at  timestamptz,
    -- no job probes before this time; null: as soon as possible
    held_until timestamptz,
    -- who closed it; null: the failures of jobs
    closed_by  text,
    -- the start of the latest successful run that needed it
    ok_at      timestamptz,
    -- how many times jobs were admitted in this state, and the last such time
    stage      integer     not null default 0,
    stage_at   timestamptz not null,
    -- the time of the note that causes the next check
    noted_at   timestamptz,
    -- the error of the failed jobs
    error      text,
    constraint need_state_check check (state in ('watched', 'closed', 'opening'))
);

-- The jobs that have lacked a need, or were held because it was closed. A row stays until its job has ended.
create table {schema}.need_job (
    job_id     bigint      primary key,
    need       text        collate "C" not null,
    waits      boolean     not null,
    -- since when it waits
    since      timestamptz not null,
    -- how many of its runs have lacked it in a row, and when the last of them began
    tries      integer     not null,
    began_at   timestamptz,
    -- the earliest time at which the provider accepts another try
    not_before timestamptz
);
create index need_job_waits on {schema}.need_job (need, tries, since) where waits;
create index need_job_failed on {schema}.need_job (need, began_at) where waits and tries > 0;
create index need_job_until on {schema}.need_job (need, not_before) where not_before is not null;

-- A note with gate 7 means that a need must be checked. Its key is the need's name.
alter table {schema}.gate_note drop constraint gate_note_gate_check;
alter table {schema}.gate_note add constraint gate_note_gate_check check (gate between 1 and 7) not valid;
