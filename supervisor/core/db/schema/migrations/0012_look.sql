-- 0012_look: when a supervisor last checked the leases, and how long each lease is.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

-- One row. If a lease passed while no supervisor checked, its worker may still be alive: the machine was suspended, or
-- the database was unavailable. functions/040_session.sql describes what happens then.
create table {schema}.look (
    only_one  boolean primary key default true check (only_one),
    looked_at timestamptz not null
) with (fillfactor = 20, autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 500);
insert into {schema}.look (looked_at) values ('-infinity');  -- no earlier check is known

-- lease_s: seconds from a renewal to the end of the lease. spared: the lease passed while no supervisor checked, and
-- was given its whole length again; the next renewal clears that.
alter table {schema}.session
    add column lease_s float8  not null default 30,
    add column spared  boolean not null default false;
