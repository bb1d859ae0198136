"""The first step of startup: wait for the database, check that its schema is compatible, and get its hash seed.

Elsewhere: which schema versions are compatible (core/db/schema/migrate.py).
"""

import asyncio
from typing import Final

from supervisor.core.db.connections.driver_check import check_driver
from supervisor.core.db.connections.link import DatabaseError, first_line
from supervisor.core.db.connections.shared_links import AnyLink
from supervisor.core.db.queries import citus as citus_sql
from supervisor.core.db.queries import hash_seed as hash_seed_sql
from supervisor.core.db.queries import parent as parent_sql
from supervisor.core.db.schema import naming
from supervisor.core.db.schema.migrate import check_version
from supervisor.core.runtime import id_ranges, inherited_seed
from supervisor.core.runtime.log import get_logger
from supervisor.core.runtime.pauses import RetryDelays, wait_at_most
from supervisor.errors import DatabaseUnavailable, SchemaMissing, SchemaTooNew
from supervisor.service.parent.health import Degraded, HealthState
from supervisor.service.parent.periodic import Periodic

_SCHEMA_MISSING_SQLSTATES: Final = ("42P01", "42703", "3F000")

log = get_logger("parent")


async def wait_for_schema(
    link: AnyLink, schema: str, name: str | None, *, periodic: Periodic, health: HealthState, until: asyncio.Event
) -> bool:
    """Wait until the database answers, however long that takes, or until *until* is set.

    Returns:
        Whether the database has answered.

    Raises:
        SchemaMissing: the schema does not exist or is too old.
        DriverUnsupported: no job can run with the installed psycopg.
        CitusUnsupported: Citus manages tables of the queue.
        SettingsInvalid: the database has another name than *name*.
    """
    pauses = RetryDelays(0.1, 2.0)
    while not until.is_set():
        try:
            await check_driver(link)
            version = await link.call(lambda conn: parent_sql.version(conn, schema))
            citus = await link.call(lambda conn: citus_sql.facts(conn, schema))
            seed = await link.call(lambda conn: hash_seed_sql.read_async(conn, schema))
            identity = None if name is None else await link.call(lambda conn: naming.identity_async(conn, schema))
        except DatabaseUnavailable as error:
            periodic.note_database_down(error.reason)
        except DatabaseError as error:
            if error.sqlstate in _SCHEMA_MISSING_SQLSTATES:
                raise SchemaMissing(schema) from error
            periodic.note_database_down(first_line(error))
        else:
            periodic.note_database_up()
            citus_sql.refuse_managed_tables(citus, schema)
            try:
                check_version(version, schema)
            except SchemaTooNew as error:
                # Migrations only add things, so an older release can work with a newer schema.
                health.set_degraded(Degraded.SCHEMA_NEWER, True)
                log.warning("schema.newer", reason=str(error), did="started anyway: this release can work with it")
            if identity is not None:
                identity.require_name(name, schema)
                if identity.name is None and name != id_ranges.DEFAULT:
                    log.warning(
                        "database.unnamed",
                        reason="other databases may use the same job ids, so a lookup may find the wrong database's "
                        "job",
                        remedy=f"run `supervisor migrate --database {name}`",
                    )
            if citus is not None and citus.commits_in_one_phase:
                log.error(
                    "citus.one_phase",
                    reason="this Citus coordinator commits a node's rows before the queue's: a crash can lose a job",
                    remedy="run `supervisor migrate`",
                )
            inherited_seed.fill(seed)  # no fork server or spare has been started yet
            return True
        health.tick()
        await wait_at_most(until, pauses.next_s())
    return False
