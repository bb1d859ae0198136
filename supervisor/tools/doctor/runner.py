"""Runs all checks, one after the other, on one connection.

    CHECKS --run each--> verdicts --add the check's name, mask passwords--> Report

If the database cannot be reached, the checks that need it are skipped. If the schema is missing, the checks that need
the schema are skipped. The report names the skipped ones. If the server stops answering in the middle, the report keeps
what was found before.
"""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from enum import Enum
from pathlib import Path
from typing import Final, NamedTuple

from supervisor.core.db.connections.demand import DjangoDatabase
from supervisor.core.db.connections.link import TIMEOUT_SQLSTATES, DatabaseError, await_or_close, first_line
from supervisor.core.db.queries.doctor import DoctorQueries
from supervisor.core.db.queries.worker import Connection
from supervisor.core.runtime.address_setting import url_setting_name
from supervisor.core.runtime.database_faults import fault_of, remedy_for
from supervisor.core.runtime.formatting import clean
from supervisor.core.runtime.platform.cgroup import ROOT
from supervisor.core.runtime.secrets import mask
from supervisor.core.settings import Settings
from supervisor.tools.doctor.checks import (
    citus,
    connection,
    failure_handlers,
    gates,
    isolation,
    jobs,
    local,
    names,
    outbox,
    replication,
    schedules,
    server,
    stuck,
    tables,
    vacuum,
)
from supervisor.tools.doctor.context import Context, Thresholds
from supervisor.tools.doctor.report import Finding, Level, Report, Verdict, note, problem, warning


class Prerequisite(Enum):
    """What a check needs to run."""

    NOTHING = 0
    SERVER = 1
    SCHEMA = 2


class Check(NamedTuple):
    """A check: its name in the report, what it needs, and its function."""

    name: str
    needs: Prerequisite
    run: Callable[[Context], Awaitable[Iterable[Verdict]]]


CHECKS: Final[tuple[Check, ...]] = (
    Check("settings", Prerequisite.NOTHING, local.settings),
    Check("drain", Prerequisite.NOTHING, local.drain),
    Check("memory", Prerequisite.NOTHING, local.memory),
    Check("patches", Prerequisite.NOTHING, local.patches),
    Check("version", Prerequisite.SERVER, server.version),
    Check("role", Prerequisite.SERVER, server.role),
    Check("durability", Prerequisite.SERVER, server.durability),
    Check("clock", Prerequisite.SERVER, server.clock),
    Check("pooler", Prerequisite.SERVER, connection.pooler),
    Check("listening", Prerequisite.SERVER, connection.listening),
    Check("schema", Prerequisite.SERVER, tables.schema),
    Check("citus", Prerequisite.SERVER, citus.cluster),
    Check("rights", Prerequisite.SCHEMA, tables.rights),
    Check("connections", Prerequisite.SERVER, server.connections),
    Check("notifications", Prerequisite.SERVER, server.notifications),
    Check("wraparound", Prerequisite.SERVER, server.wraparound),
    Check("slots", Prerequisite.SERVER, replication.slots),
    Check("publications", Prerequisite.SERVER, replication.publications),
    Check("ddl", Prerequisite.SERVER, replication.ddl),
    Check("horizon", Prerequisite.SERVER, vacuum.horizon),
    Check("autovacuum", Prerequisite.SERVER, vacuum.autovacuum),
    Check("options", Prerequisite.SCHEMA, tables.options),
    Check("indexes", Prerequisite.SCHEMA, tables.indexes),
    Check("sequences", Prerequisite.SCHEMA, replication.sequences),
    Check("history", Prerequisite.SCHEMA, tables.history),
    Check("ids", Prerequisite.SCHEMA, tables.ids),
    Check("presence", Prerequisite.SCHEMA, jobs.presence),
    Check("leases", Prerequisite.SCHEMA, jobs.leases),
    Check("kinds", Prerequisite.SCHEMA, jobs.kinds),
    Check("isolation", Prerequisite.SCHEMA, isolation.isolation),
    Check("stuck", Prerequisite.SCHEMA, stuck.stuck),
    Check("held", Prerequisite.SCHEMA, stuck.held),
    Check("names", Prerequisite.SCHEMA, names.names),
    Check("queues", Prerequisite.SCHEMA, gates.queues),
    Check("served", Prerequisite.SCHEMA, jobs.served),
    Check("keys", Prerequisite.SCHEMA, gates.keys),
    Check("parents", Prerequisite.SCHEMA, gates.parents),
    Check("needs", Prerequisite.SCHEMA, gates.needs),
    Check("follow-ups", Prerequisite.SCHEMA, failure_handlers.blocking),
    Check("compensations", Prerequisite.SCHEMA, failure_handlers.held),
    Check("rollbacks", Prerequisite.SCHEMA, failure_handlers.stranded),
    Check("gates", Prerequisite.SCHEMA, gates.damaged_gates),
    Check("set-aside", Prerequisite.SCHEMA, gates.set_aside),
    Check("schedules", Prerequisite.SCHEMA, schedules.schedules),
    Check("outbox", Prerequisite.SCHEMA, outbox.outbox),
    Check("debezium", Prerequisite.SCHEMA, replication.debezium),
)


async def examine(
    conn: Connection | None,
    settings: Settings,
    *,
    address: str | None = None,
    kinds: frozenset[str] | None = None,
    purpose: str = "worker",
    limits: Thresholds | None = None,
    unreachable: str | None = None,
    cgroup: Path | None = None,
    queues: frozenset[str] = frozenset(),
    django_databases: Sequence[DjangoDatabase] = (),
) -> Report:
    """Run every check that can run. What a check finds never raises an error.

    Args:
        conn: A connection that nothing else uses. None if the database cannot be reached; *unreachable* says why.
        address: LISTEN is tried on this address, with separate connections, for up to 3 s. None skips that test.
        kinds: The kinds that the configured handlers declare. None if they are not known.
        purpose: The role whose rights the role of *conn* must have: worker, operator, reader or producer.
        cgroup: The directory from which this container's limits are read.
        queues: The queues that the configured handlers declare.
        django_databases: The databases that the handlers may use through Django.
    """
    limits = limits or Thresholds()
    queries = (
        None if conn is None else DoctorQueries(conn, settings.schema_, statement_timeout_s=limits.statement_timeout_s)
    )
    context = Context(settings, queries, address, kinds, purpose, limits, cgroup or ROOT, queues, django_databases)
    findings: list[Finding] = []
    skipped: list[str] = []
    schema_missing = False

    def add(name: str, verdicts: Iterable[Verdict]) -> None:
        findings.extend(
            Finding(name, level, clean(mask(message)), clean(mask(remedy)), is_advice)
            for level, message, remedy, is_advice in verdicts
        )

    if conn is None:
        add("database", [_unreachable_verdict(unreachable or "no connection")])
    for check in CHECKS:
        if check.needs is not Prerequisite.NOTHING and (
            conn is None or (schema_missing and check.needs is Prerequisite.SCHEMA)
        ):
            skipped.append(check.name)
            continue
        try:
            if check.needs is Prerequisite.NOTHING or conn is None:
                verdicts = list(await check.run(context))
            else:
                verdicts = list(await await_or_close(conn, check.run(context), limits.check_s))
        except TimeoutError:
            add("database", [_unreachable_verdict(f"no answer within {limits.check_s:g} s to check {check.name}")])
            conn = None
        except DatabaseError as error:
            if conn is None or conn.closed or conn.broken:
                add("database", [_unreachable_verdict(first_line(error))])
                conn = None
            else:
                add(check.name, [_error_verdict(error)])
        else:
            add(check.name, verdicts)
            if check.name == "schema":
                schema_missing = any(verdict.level is Level.PROBLEM for verdict in verdicts)
    if skipped:
        add("skipped", [note(f"not checked: {', '.join(skipped)}")])
    return Report(tuple(findings), tuple(skipped))


def _unreachable_verdict(reason: str) -> Verdict:
    return problem(
        f"the database cannot be reached: {reason}",
        remedy_for(fault_of(reason))
        or f"check that the server is up, that {url_setting_name()} is right, and that no firewall blocks this host",
    )


def _error_verdict(error: DatabaseError) -> Verdict:
    reason = first_line(error)
    if error.sqlstate == "42501":
        return note(
            f"could not be checked: {reason}",
            "run the doctor as a role with that privilege, such as the owner of the schema",
        )
    if error.sqlstate in TIMEOUT_SQLSTATES:
        return warning(
            f"could not be checked in time: {reason}",
            "find out what keeps the server busy; another session may be holding a lock",
        )
    return warning(f"could not be checked: {reason}", remedy_for(fault_of(error)) or "see the server's log")
