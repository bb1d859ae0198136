-- 0017_steps: what durable jobs have done so far, what they wait for, and signals.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

-- One row for each step that a job has begun. A later run reads here which steps it need not repeat. When the job is
-- done, its rows move into history.steps. Otherwise they are deleted with its dead letter.
create table {schema}.step (
    job_id      bigint      not null,
    name        text        collate "C" not null,
    -- Counts the uses of this name within a run, from 1.
    number      integer     not null,
    -- Its place in the order in which the job began its steps.
    place       integer     not null,
    -- The kind of step: step, transaction, sleep, signal, jobs.
    kind        text        not null,
    -- begun: it may or may not have happened. waiting: it waits for a time, a signal or jobs. woken: the wait is over,
    -- and the next run stores the outcome. done: it succeeded. failed: it ended with an error that later runs get
    -- again.
    state       text        not null,
    -- The step's return value, or its error if it failed. The type json keeps the order of keys.
    value       json,
    -- How often it has failed since the job was enqueued or retried.
    failures    integer     not null default 0,
    last_error  text,
    began_at    timestamptz not null default clock_timestamp(),
    ended_at    timestamptz,
    -- For a waiting step: when the wait ends at the latest, and the signal or the jobs that it waits for.
    until       timestamptz,
    signal      text        collate "C",
    jobs        bigint[],
    primary key (job_id, name, number),
    constraint step_name_check  check (octet_length(name) between 1 and 512),
    constraint step_kind_check  check (kind in ('step', 'transaction', 'sleep', 'signal', 'jobs')),
    constraint step_state_check check (state in ('begun', 'waiting', 'woken', 'done', 'failed'))
) with (autovacuum_vacuum_scale_factor = 0.02, autovacuum_vacuum_threshold = 1000, autovacuum_vacuum_cost_delay = 0);
create index step_signal on {schema}.step (signal, job_id) where state = 'waiting' and signal is not null;
create index step_waiting on {schema}.step (kind, began_at) where state = 'waiting';

-- Named values that jobs wait for. The first signal of a name applies until it is removed.
create table {schema}.signal (
    name       text        collate "C" primary key,
    value      json        not null,
    sent_at    timestamptz not null default clock_timestamp(),
    expires_at timestamptz not null,
    constraint signal_name_check check (octet_length(name) between 1 and 512)
) with (autovacuum_vacuum_scale_factor = 0.02, autovacuum_vacuum_threshold = 1000);
create index signal_expires on {schema}.signal (expires_at);

-- A note with gate 5 means that a job that waits in a step may go on. Its key is 's:' and a signal's name, or 'j:' and
-- the job's id.
alter table {schema}.gate_note drop constraint gate_note_gate_check;
alter table {schema}.gate_note add constraint gate_note_gate_check check (gate between 1 and 5) not valid;

-- gather: the child has enqueued the parent and waits for it. Cancelling the child cancels the parent too.
alter table {schema}.job_after drop constraint job_after_failed_check;
alter table {schema}.job_after add constraint job_after_failed_check check (failed in ('hold', 'cancel', 'run', 'gather')) not valid;

-- The steps of a done job, as a JSON array.
alter table {schema}.history add column steps json;
