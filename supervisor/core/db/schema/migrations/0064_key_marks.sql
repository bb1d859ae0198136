-- 0064_key_marks: where the scans of a busy key begin while an old snapshot keeps its dead rows.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

-- Unlogged, because a key without a mark is only slower.
create unlogged table {schema}.key_mark (
    gate         smallint    not null,
    -- In both tables, this is the SHA-256 of the key. They outlast the jobs, and a key may name a person.
    key          bytea       not null,
    -- Transaction ids mean nothing on another server, such as one that a dump is restored to.
    server_start timestamptz not null default pg_postmaster_start_time(),
    made_by      xid8        not null default pg_current_xact_id(),
    seen         pg_snapshot not null default pg_current_snapshot(),
    made_at      timestamptz not null default statement_timestamp(),
    primary key (gate, key, server_start, made_by)
);

create table {schema}.key_bound (
    gate       smallint not null,
    key        bytea    not null,
    made_by    xid8     not null default pg_current_xact_id(),
    id         uuid     not null default gen_random_uuid(),
    -- Of jobs that wait at the gate. The pair `undealt` is of those that have a fair_key and no turn yet.
    priority   smallint,
    due_at     timestamptz,
    job_id     bigint,
    turn       bigint,
    undealt_at timestamptz,
    undealt_id bigint,
    -- Jobs that have passed the gate.
    holders    bigint[],
    -- The lowest id in `rate`, and ids in rate_owed.
    start_id   bigint,
    debts      bigint[],
    primary key (gate, key, made_by, id)
);
