"""Runs all checks, one after the other, on one connection.

    CHECKS --run each--> verdicts --add the check's name, mask passwords--> Report

If the database cannot be reached, the checks that need it are skipped. If the schema is missing, the checks that need
the schema are skipped. The report names the skipped ones. If the server stops answering in the middle, the report keeps
what was found before.
"""

from collections.abc import Awaitable, Callable, Iterable
from enum import Enum
from pathlib import Path
from typing import Final, NamedTuple

from supervisor.db.connections.link import DatabaseError, answered, first_line
from supervisor.db.queries.doctor import Asker
from supervisor.db.queries.worker import Connection
from supervisor.doctor.checks import gates, jobs, local, outbox, path, replication, schedules, server, tables, vacuum
from supervisor.doctor.context import CGROUP, Context, Limits
from supervisor.doctor.report import Finding, Level, Report, Verdict, note, problem, warning
from supervisor.runtime.formatting import clean
from supervisor.runtime.secrets import mask
from supervisor.settings import Settings


class Needs(Enum):
    """What a check needs to run."""

    NOTHING = 0
    SERVER = 1
    SCHEMA = 2


class Check(NamedTuple):
    """A check: its name in the report, what it needs, and its function."""

    name: str
    needs: Needs
    run: Callable[[Context], Awaitable[Iterable[Verdict]]]


CHECKS: Final[tuple[Check, ...]] = (
    Check("settings", Needs.NOTHING, local.settings),
    Check("drain", Needs.NOTHING, local.drain),
    Check("memory", Needs.NOTHING, local.memory),
    Check("version", Needs.SERVER, server.version),
    Check("role", Needs.SERVER, server.role),
    Check("durability", Needs.SERVER, server.durability),
    Check("clock", Needs.SERVER, server.clock),
    Check("pooler", Needs.SERVER, path.pooler),
    Check("listening", Needs.SERVER, path.listening),
    Check("schema", Needs.SERVER, tables.schema),
    Check("rights", Needs.SCHEMA, tables.rights),
    Check("connections", Needs.SERVER, server.connections),
    Check("notifications", Needs.SERVER, server.notifications),
    Check("wraparound", Needs.SERVER, server.wraparound),
    Check("slots", Needs.SERVER, replication.slots),
    Check("publications", Needs.SERVER, replication.publications),
    Check("horizon", Needs.SERVER, vacuum.horizon),
    Check("autovacuum", Needs.SERVER, vacuum.autovacuum),
    Check("options", Needs.SCHEMA, tables.options),
    Check("indexes", Needs.SCHEMA, tables.indexes),
    Check("history", Needs.SCHEMA, tables.history),
    Check("ids", Needs.SCHEMA, tables.ids),
    Check("presence", Needs.SCHEMA, jobs.presence),
    Check("leases", Needs.SCHEMA, jobs.leases),
    Check("kinds", Needs.SCHEMA, jobs.kinds),
    Check("queues", Needs.SCHEMA, gates.queues),
    Check("keys", Needs.SCHEMA, gates.keys),
    Check("parents", Needs.SCHEMA, gates.parents),
    Check("gates", Needs.SCHEMA, gates.odd),
    Check("schedules", Needs.SCHEMA, schedules.schedules),
    Check("outbox", Needs.SCHEMA, outbox.outbox),
    Check("debezium", Needs.SCHEMA, replication.debezium),
)


async def examine(
    conn: Connection | None,
    settings: Settings,
    *,
    address: str | None = None,
    kinds: frozenset[str] | None = None,
    purpose: str = "worker",
    limits: Limits | None = None,
    unreachable: str | None = None,
    cgroup: Path | None = None,
) -> Report:
    """Run every check that can run. What a check finds never raises an error.

    Args:
        conn: A connection that nothing else uses. None if the database cannot be reached; *unreachable* says why.
        address: LISTEN is tried on this address, with separate connections, for up to 3 s. None skips that test.
        kinds: The kinds that the configured handlers declare. None if they are not known.
        purpose: The role whose rights the role of *conn* must have: worker, operator, reader or producer.
        cgroup: The directory from which this container's limits are read.
    """
    limits = limits or Limits()
    ask = None if conn is None else Asker(conn, settings.schema_, patience_s=limits.patience_s)
    context = Context(settings, ask, address, kinds, purpose, limits, cgroup or CGROUP)
    findings: list[Finding] = []
    skipped: list[str] = []
    schema_missing = False

    def add(name: str, verdicts: Iterable[Verdict]) -> None:
        findings.extend(
            Finding(name, level, clean(mask(what)), clean(mask(remedy))) for level, what, remedy in verdicts
        )

    if conn is None:
        add("database", [_unreachable(unreachable or "no connection")])
    for check in CHECKS:
        if check.needs is not Needs.NOTHING and (conn is None or (schema_missing and check.needs is Needs.SCHEMA)):
            skipped.append(check.name)
            continue
        try:
            if check.needs is Needs.NOTHING or conn is None:
                verdicts = list(await check.run(context))
            else:
                verdicts = list(await answered(conn, _as_coroutine(check, context), limits.check_s))
        except TimeoutError:
            add("database", [_unreachable(f"no answer within {limits.check_s:g} s to check {check.name}")])
            conn = None
        except DatabaseError as error:
            if conn is None or conn.closed or conn.broken:
                add("database", [_unreachable(first_line(error))])
                conn = None
            else:
                add(check.name, [_refused(error)])
        else:
            add(check.name, verdicts)
            if check.name == "schema":
                schema_missing = any(verdict.level is Level.PROBLEM for verdict in verdicts)
    if skipped:
        add("skipped", [note(f"not checked: {', '.join(skipped)}")])
    return Report(tuple(findings), tuple(skipped))


async def _as_coroutine(check: Check, context: Context) -> Iterable[Verdict]:
    return await check.run(context)


def _unreachable(reason: str) -> Verdict:
    return problem(
        f"the database cannot be reached: {reason}",
        "check that the server is up, that SUPERVISOR_DATABASE_URL is right, and that no firewall blocks this host",
    )


def _refused(error: DatabaseError) -> Verdict:
    reason = first_line(error)
    if error.sqlstate == "42501":
        return note(
            f"could not be checked: {reason}",
            "run the doctor as a role with that right, such as the owner of the schema",
        )
    if error.sqlstate in ("57014", "55P03"):
        return warning(
            f"could not be checked in time: {reason}",
            "find out what keeps the server busy; another session may be holding a lock",
        )
    return warning(f"could not be checked: {reason}", "see the server's log")
