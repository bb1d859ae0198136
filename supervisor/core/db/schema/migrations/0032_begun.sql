-- 0032_begun: what needs, signals and operators must know about jobs that have begun their steps.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

-- Where jobs have lacked a need lately. Only a success at such a site shows that the need works.
create table {schema}.need_site (
    need text        collate "C" not null,
    kind text        collate "C" not null,
    -- a step's function and name (worker/step_calls.py); '': code that is in no step
    site text        collate "C" not null,
    at   timestamptz not null default clock_timestamp(),
    primary key (need, kind, site)
);

-- An operator has put the job off: the end of this wait does not make it due before that time.
alter table {schema}.step add column not_before timestamptz;

-- The waits that read their signal from the table signal. It is handed to them before it leaves that table.
create index step_unsignalled on {schema}.step (signal, job_id)
    where state in ('waiting', 'woken') and signal is not null and value is null;
