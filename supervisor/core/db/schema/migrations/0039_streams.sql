-- 0039_streams: what the steps of jobs write for clients that read along.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

-- What one try of a step has written to one stream. It is kept or taken back as a whole.
create table {schema}.stream_part (
    job_id      bigint  not null,
    -- The run, and which of its parts this is. A worker knows it by these.
    claims      bigint  not null,
    nth         integer not null,
    stream      text    collate "C" not null,
    -- The offset of its first chunk. Readers know it by this.
    part        bigint  not null,
    -- null: the job has started afresh since.
    step_name   text    collate "C",
    step_number integer,
    chunks      integer not null default 0,
    state       text    not null default 'open',
    -- prune puts it off while the job may still run, or has just ended.
    expires_at  timestamptz not null,
    primary key (job_id, claims, nth),
    constraint stream_part_state_check check (state in ('open', 'kept', 'taken_back'))
) with (autovacuum_vacuum_scale_factor = 0.02, autovacuum_vacuum_threshold = 1000);
create index stream_part_step on {schema}.stream_part (job_id, step_name, step_number);
create index stream_part_open on {schema}.stream_part (job_id) where state = 'open';
create index stream_part_expires on {schema}.stream_part (expires_at);

-- What readers get, in the order of `seq`, which they call the offset.
create table {schema}.stream_event (
    job_id bigint not null,
    seq    bigint not null,
    part   bigint not null,
    stream text   collate "C" not null,
    -- chunk; or what has become of the part: kept, taken_back.
    what   text   not null,
    value  json,
    primary key (job_id, stream, seq)
) with (autovacuum_vacuum_scale_factor = 0.02, autovacuum_vacuum_threshold = 1000);
