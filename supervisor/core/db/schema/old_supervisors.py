"""Refuses a migration while a supervisor is alive that could not work on the new schema.

The schema keeps the functions of the last release only. An older supervisor would fail in the middle of its jobs.

A supervisor counts as alive if its heartbeat has not expired. With a long lease, a heartbeat can outlive its supervisor
in a backup, so a heartbeat with minutes left counts only while some supervisor is connected. The others need no
connection, which a pooler may hide. A supervisor that runs from a checkout has no version, and never counts.

Always true: stored data does not stop a migration, so an old backup can be migrated.
"""

from typing import Final

OLDEST_RELEASE: Final = (0, 11)
"""The oldest release whose supervisors can run on this schema."""

REFUSED_SQLSTATE: Final = "PSM03"

_REFUSAL: Final = """
    declare
        alive text;
        is_connected constant boolean := exists (
            select from pg_catalog.pg_stat_activity a
             where a.datname = current_database() and a.application_name ~ '^pg-supervisor (parent|leases|listen)');
    begin
        if to_regclass('{{schema}}.parent') is not null then
            select string_agg(concat(p.name, ' (', p.version, ', pid ', p.pid, ')'), ', ' order by p.name)
              into alive from {{schema}}.parent p
             where p.expires_at > clock_timestamp()
               and (is_connected or p.expires_at < clock_timestamp() + interval '2 minutes')
               and regexp_match(p.version, '^([0-9]+)[.]([0-9]+)')::numeric[] < array[{major}, {minor}]::numeric[];
        end if;
        if alive is not null then
            raise exception using errcode = '{refused}', message = concat(
                'supervisors older than {major}.{minor} cannot work on the new schema, and these are running: ', alive,
                '. Nothing was changed. Stop them and migrate again. ',
                'A supervisor that was killed counts until its lease has expired');
        end if;
    end;
"""


def refusal_sql() -> str:
    """PL/pgSQL that fails with REFUSED_SQLSTATE while such a supervisor is alive."""
    major, minor = OLDEST_RELEASE
    return _REFUSAL.format(major=major, minor=minor, refused=REFUSED_SQLSTATE)
