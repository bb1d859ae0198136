-- 0047_celery: what Celery keeps beside its tasks: their states, chords, revoked ids, and the times of schedules.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

create table {schema}.celery_state (
    key        text collate "C" not null,
    part       text collate "C" not null default '',  -- the member of a chord; empty in all other rows
    value      json,
    final      boolean     not null default false,    -- no other value replaces it
    size       integer,                               -- of a chord: how many members it has, once that is known
    ended      integer     not null default 0,        -- of a chord: how many have ended, less those that were added later
    expires_at timestamptz not null,
    primary key (key, part)
);
create index celery_state_expires on {schema}.celery_state (expires_at);
