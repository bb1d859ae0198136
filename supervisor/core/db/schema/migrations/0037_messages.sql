-- 0037_messages: messages to jobs.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

-- It refers to no other table, so a sender never waits for a job, and no job waits for a sender.
create table {schema}.message (
    job_id   bigint      not null,
    id       bigint      generated always as identity,
    topic    text        collate "C" not null,
    value    json        not null,
    sent_at  timestamptz not null default clock_timestamp(),
    -- The step to which it is offered, or which has taken it. That has the topic as its name, and this number.
    step     integer,
    taken    boolean     not null default false,
    -- When prune checks whether its job still needs it.
    check_at timestamptz not null default clock_timestamp() + interval '1 day',
    primary key (job_id, id),
    constraint message_topic_check check (octet_length(topic) between 1 and 512)
) with (autovacuum_vacuum_scale_factor = 0.02, autovacuum_vacuum_threshold = 1000);
create index message_waiting on {schema}.message (job_id, topic, id) where not taken;
create index message_offered on {schema}.message (job_id, topic) where not taken and step is not null;
create index message_check on {schema}.message (check_at);

-- message: a wait for the next message of the topic that is its name.
alter table {schema}.step drop constraint step_kind_check;
alter table {schema}.step add constraint step_kind_check
    check (kind in ('step', 'transaction', 'sleep', 'signal', 'jobs', 'branch', 'message')) not valid;
