-- 0045_upkeep: what supervisors share about their upkeep, and indexes to count and remove dead jobs by queue and kind.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

-- An item on which a chore has failed. The chore passes over it until its time.
create table {schema}.set_aside (
    chore text collate "C" not null,
    item  text collate "C" not null,
    pause interval    not null,
    until timestamptz not null,
    primary key (chore, item)
);

-- How far the jobs with a shorter retention have been removed from a partition of the history.
create table {schema}.thinning (
    part       text collate "C" not null,
    rules      bigint      not null,            -- a hash of the times of retention
    due_at     timestamptz not null,            -- when the next piece is due
    page       bigint      not null default 0,  -- where the present pass goes on
    next_at    timestamptz,                     -- when the rows that this pass has left need another one
    kept_bytes bigint      not null default 0,  -- their size
    removed_at timestamptz,                     -- null: no row was removed since the partition was last written anew
    primary key (part, rules)
);

-- Counts that one supervisor has made for all who look.
create table {schema}.figure (
    name       text collate "C" primary key,
    value      text        not null,  -- JSON
    counted_at timestamptz not null,
    good_until timestamptz not null,
    turn_at    timestamptz not null   -- when a supervisor last began to count
);

create index concurrently dead_letter_kinds on {schema}.dead_letter (queue, status, kind, finished_at);
-- An expression, so that no look-up by id and status can use the index.
create index concurrently dead_letter_status on {schema}.dead_letter ((status || ''), finished_at);
