-- 0044_identity: keys and items of steps, steps that a job has left behind, and what outlasts the end of a job.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

alter table {schema}.step
    -- Its key and its item (`Identity` in db/queries/steps.py), encrypted as its value is. null: an earlier release has
    -- stored the step.
    add column identity json,
    -- Stands for its item: a number and a dot for each part of it. So that of (7, 'a') begins with that of 7. null: the step
    -- names no item.
    add column item text collate "C";

-- Steps that no longer count, because they were undone or are to be repeated. They stay as long as the job's steps do.
-- They are not in `step`, where workers of earlier releases would take them for finished ones.
create table {schema}.past_step (
    like {schema}.step,
    left_at   timestamptz not null,
    -- The follow-up that has undone this step, or one that it followed from. null: an operator lets the job repeat it.
    follow_up bigint,
    undone_at timestamptz,
    -- Whether the step that repeats it gets a new key.
    renewed   boolean     not null,
    primary key (job_id, name, number, left_at)
);

-- A job has ended, and the next job with its key waits until job_id has: its follow-up, or a job that it has gathered.
create table {schema}.key_hold (
    key      text    collate "C" not null,
    -- true: an ordering_key. false: a unique_key.
    ordering boolean not null,
    job_id   bigint  not null,
    ended    bigint  not null,
    primary key (key, ordering, job_id)
);
create index key_hold_job on {schema}.key_hold (job_id);

-- For a message of send_or_start: the key, and the job to add (as enqueue_many takes it) if this one is done without it.
alter table {schema}.message add column unique_key text collate "C", add column starts jsonb;
create index concurrently message_key on {schema}.message (unique_key) where unique_key is not null and not taken;

-- Until when supervisors of a release may have run here.
create table {schema}.past_release (
    release text        primary key,
    until   timestamptz not null
);
insert into {schema}.past_release select '0.2', m.applied_at from {schema}.migration m where m.version = 30;
