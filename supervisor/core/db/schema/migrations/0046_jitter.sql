-- 0046_jitter: schedules that spread their jobs, and the parameters against which a correction is checked.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

-- The most seconds by which the jobs of an entry are due after their ticks: as defined, and as an operator has set it.
alter table {schema}.schedule add column jitter float8 not null default 0, add column set_jitter float8;

-- The parameters of each handler (model/parameters.py). The rows stay while no supervisor runs.
create table {schema}.handler_parameters (
    kind       text collate "C" primary key,
    parameters jsonb not null
);
