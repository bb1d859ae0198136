-- 0050_paused_kinds: the kinds whose jobs no worker may claim.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

-- Every claim reads this table, so its rows are never updated.
create table {schema}.paused_kind (
    kind      text collate "C" primary key,
    paused_at timestamptz not null,
    paused_by text        not null
);

-- How far supervisors have got with the jobs of a paused kind. A row stays until the last of them is released.
create table {schema}.kind_parking (
    kind       text collate "C" primary key,
    -- the search through all jobs has reached this id, and last started over at this time
    last_id    bigint      not null default 0,
    rewound_at timestamptz not null default 'epoch',
    -- the last check, and whether it left work for the next one
    checked_at timestamptz not null default 'epoch',
    behind     boolean     not null default true
) with (fillfactor = 50);
