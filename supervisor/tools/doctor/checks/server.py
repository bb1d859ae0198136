"""Checks of the server: its version, the defaults of this role's sessions, and how much of its limits is used."""

from collections.abc import Iterable

from supervisor.core.db.connections.demand import PARENT_CONNECTIONS, DjangoDemand, links_per_worker, own_connections
from supervisor.core.db.queries.doctor import ServerFacts, identifier
from supervisor.core.runtime.address_setting import url_setting_name
from supervisor.core.runtime.formatting import count, format_duration
from supervisor.tools.doctor.context import Context
from supervisor.tools.doctor.report import Level, Verdict, note, ok, problem, warning

MIN_VERSION, MAX_VERSION = 15, 19


async def version(context: Context) -> Iterable[Verdict]:
    """Checks the server's version, its encoding, and whether it takes writes."""
    server = await context.server()
    major = server.version // 10_000
    version_name = f"PostgreSQL {major}.{server.version % 10_000}"
    verdicts = []
    if major < MIN_VERSION:
        verdicts.append(
            problem(
                f"{version_name} is too old: {MIN_VERSION} to {MAX_VERSION} are supported",
                f"upgrade the server to {MAX_VERSION}",
            )
        )
    elif major > MAX_VERSION:
        verdicts.append(
            note(
                f"{version_name} is newer than the versions that this release was tested with ({MIN_VERSION} to "
                f"{MAX_VERSION})",
                "upgrade pg-supervisor to a release that supports it, or test it before you rely on it",
            )
        )
    if server.standby:
        verdicts.append(
            problem(
                f"this server is a standby and does not accept writes ({version_name})",
                f"list all hosts in {url_setting_name()} (host1,host2) without target_session_attrs, so that the "
                "supervisor finds the host that accepts writes",
            )
        )
    return [*verdicts, *_check_encoding(server)] or [ok(f"{version_name}, database {server.database}")]


def _check_encoding(server: ServerFacts) -> Iterable[Verdict]:
    encoding = server.settings.get("server_encoding", "UTF8")
    if encoding == "SQL_ASCII":
        yield note(
            f"database {server.database} has no encoding (SQL_ASCII): if a client enqueues a job with text that is not "
            "UTF-8, the job is dead as soon as it is claimed",
            f"`alter database {identifier(server.database)} set client_encoding = 'UTF8'`: the server then rejects "
            "such text, unless the client sets another encoding",
        )
    elif encoding != "UTF8":
        yield note(
            f"database {server.database} is encoded in {encoding}: enqueueing a job that contains a character outside "
            "this encoding fails, and aborts the producer's transaction",
            "keep the jobs in a database that is encoded in UTF8, or encode such text as ASCII, for example in base64",
        )


async def durability(context: Context) -> Iterable[Verdict]:
    """Checks that committed transactions survive a crash of the server."""
    server = await context.server()
    verdicts = [
        warning(
            f"{name} is off: a crash of the machine can destroy the whole database, including all jobs",
            f"`alter system set {name} = on`, then `select pg_reload_conf()`",
        )
        for name in ("fsync", "full_page_writes")
        if server.settings.get(name) == "off"
    ]
    if server.settings.get("synchronous_commit") == "off":
        verdicts.append(
            warning(
                f"synchronous_commit is off for role {server.role}: a crash of the server can lose the last "
                "commits, so that new jobs disappear and finished ones run again",
                f"`alter role {identifier(server.role)} in database {identifier(server.database)} "
                "set synchronous_commit = on`",
            )
        )
    return verdicts or [ok("commits are durable")]


async def role(context: Context) -> Iterable[Verdict]:
    """Checks the defaults of the role's sessions. The service overrides them, but cannot do so behind a pooler."""
    server = await context.server()
    pooled = await context.pooled()
    role_clause = f"role {identifier(server.role)} in database {identifier(server.database)}"
    verdicts = []

    def report_overridden(name: str, message: str, value: str) -> None:
        remedy = f"`alter {role_clause} set {name} = {value}`"
        verdicts.append(
            problem(message, remedy)
            if pooled
            else note(f"{message}; the supervisor's own sessions override it", remedy)
        )

    level = server.settings.get("default_transaction_isolation", "read committed")
    if level != "read committed":
        report_overridden(
            "default_transaction_isolation", f"role {server.role} begins transactions as {level}", "'read committed'"
        )
    if server.settings.get("default_transaction_read_only") == "on":
        # The service does not override this setting: it leaves a server that forbids writes and looks for another.
        is_set_on_role = await context.db.read_only_source() in ("user", "database user")
        verdicts.append(
            problem(
                f"role {server.role} begins read-only transactions: the supervisor does not connect, because it needs "
                "a server that accepts writes",
                f"`alter {role_clause} set default_transaction_read_only = off`"
                if is_set_on_role
                else "find out why the server or the database was made read-only, for example for a move or because "
                "of a full disk. If it has been replaced, connect to the new one",
            )
        )
    limit = server.setting_s("statement_timeout")
    if 0 < limit < context.settings.statement_timeout_s:
        report_overridden("statement_timeout", f"role {server.role} has a statement_timeout of {limit:g} s", "0")
    idle_timeout_s = server.setting_s("idle_in_transaction_session_timeout")
    if pooled and idle_timeout_s > 0:  # without a pooler the service overrides it, and for other sessions it is useful
        verdicts.append(
            warning(
                f"role {server.role} has an idle_in_transaction_session_timeout of {idle_timeout_s:g} s, which also "
                "applies to the handlers' transactions, because they connect through a pooler",
                f"`alter {role_clause} set idle_in_transaction_session_timeout = 0`",
            )
        )
    for name, message in (
        ("idle_session_timeout", "the server closes connections that are idle for longer"),
        ("transaction_timeout", "the server aborts handlers' transactions that take longer"),
    ):
        if server.setting_s(name) > 0:
            timeout_text = f"role {server.role} has a {name} of {server.setting_s(name):g} s"
            remedy = f"`alter {role_clause} set {name} = 0`"
            verdicts.append(
                warning(f"{timeout_text}: {message}", remedy)
                if pooled
                else note(f"{timeout_text}; the supervisor's own sessions override it", remedy)
            )
    if server.superuser:
        verdicts.append(
            note(
                f"role {server.role} is a superuser", "`supervisor migrate --roles` creates roles with fewer privileges"
            )
        )
    if server.remote and not server.encrypted:
        verdicts.append(
            note("the connection to the server is not encrypted", "add sslmode=verify-full to the connection string")
        )
    return verdicts or [ok(f"the session defaults of role {server.role} are suitable for a supervisor")]


async def connections(context: Context) -> Iterable[Verdict]:
    """Checks that the server allows as many connections as this service may open."""
    return [*await _own_connections(context), *await _django_connections(context)]


async def _django_connections(context: Context) -> Iterable[Verdict]:
    """A shortage is only advice, because jobs that do not use the ORM open no connection."""
    demand = DjangoDemand(context.settings, context.django_databases, *context.db.host_and_port)
    verdicts = [
        ok(
            f"Django may open {context.settings.processes * database.per_worker} connections for "
            f"DATABASES[{database.alias!r}], to another host or port, whose limit was not checked"
        )
        for database in context.django_databases
        if database not in demand.databases
    ]
    if not demand.databases:
        return verdicts
    if await context.pooled():
        return [ok(f"{demand}, to a pooler"), *verdicts]
    server = await context.server()
    limits = {
        "the server's max_connections": server.max_connections - server.reserved,
        "the connection limit of the role": server.role_limit,
        "the connection limit of the database": server.database_limit,
    }
    allowed, name = min((limit, name) for name, limit in limits.items() if limit is not None)
    if (shortage := demand.shortage(name, allowed)) is None:
        return [ok(str(demand)), *verdicts]
    return [Verdict(Level.WARNING, shortage, demand.remedy, is_advice=True), *verdicts]


async def _own_connections(context: Context) -> Iterable[Verdict]:
    server = await context.server()
    settings = context.settings
    per_worker, pool_size, needed = links_per_worker(settings), settings.least_pool_size, own_connections(settings)
    formula = f"{PARENT_CONNECTIONS} + {settings.processes} workers x ({per_worker} + SUPERVISOR_POOL_SIZE={pool_size})"
    if settings.pool_size == "auto":
        max_pool_size = min(settings.concurrency, settings.pool_max or settings.concurrency)
        formula += f"; with auto, each pool grows to {max_pool_size} only while the server has connections to spare"
    if await context.pooled():
        return [ok(f"this supervisor opens up to {needed} connections ({formula}), to a pooler")]
    limits = {
        f"the server allows {server.max_connections - server.reserved} (max_connections minus the reserved ones)": (
            server.max_connections - server.reserved,
            "raise max_connections, which needs a restart",
        ),
        f"role {server.role} is limited to {server.role_limit}": (
            server.role_limit,
            f"`alter role {identifier(server.role)} connection limit -1`",
        ),
        f"database {server.database} is limited to {server.database_limit}": (
            server.database_limit,
            f"`alter database {identifier(server.database)} connection limit -1`",
        ),
    }
    verdicts = [
        problem(
            f"this supervisor may open {needed} connections ({formula}), and {limit_text}",
            f"lower SUPERVISOR_PROCESSES or SUPERVISOR_POOL_SIZE, connect through a pooler, or {remedy}",
        )
        for limit_text, (limit, remedy) in limits.items()
        if limit is not None and needed > limit
    ]
    if verdicts:
        return verdicts
    health = await context.health()
    free = server.max_connections - server.reserved - health.connections
    if health.connections and free < needed // 4:
        return [
            warning(
                f"{health.connections} of {server.max_connections} connections are in use, by this supervisor and "
                f"others; this supervisor may open {needed} ({formula})",
                "raise max_connections, let the other clients connect through a pooler, or lower SUPERVISOR_PROCESSES",
            )
        ]
    usage = f"{health.connections} of {server.max_connections} are in use"
    return [ok(f"this supervisor opens up to {needed} connections, {usage}")]


async def notifications(context: Context) -> Iterable[Verdict]:
    """Checks how full the server's notification queue is. If it is full, every commit that notifies fails."""
    usage = (await context.health()).notification_queue
    if usage < context.limits.notices:
        return [ok(f"the notification queue is {usage:.0%} full")]
    message = (
        f"the notification queue is {usage:.0%} full: a session that uses LISTEN is in a long-running transaction, and "
        "is not reading its notifications"
    )
    remedy = (
        "end the oldest idle transaction: `select pg_terminate_backend(pid) from pg_stat_activity "
        "where state like 'idle in transaction%' and xact_start = (select min(xact_start) from pg_stat_activity "
        "where state like 'idle in transaction%')`"
    )
    return [problem(message, remedy) if usage > 0.75 else warning(message, remedy)]


async def wraparound(context: Context) -> Iterable[Verdict]:
    """Checks the age of the oldest transaction id."""
    health = await context.health()
    if health.xid_age > health.xid_limit * 1.2:
        return [
            warning(
                f"the oldest transaction id of this database is {count(health.xid_age)} transactions old, and vacuum "
                f"should have frozen it at {count(health.xid_limit)}: at 2 billion the server refuses all writes",
                "remove whatever holds back vacuum (see the horizon check), then `vacuum (freeze)`",
            )
        ]
    return [
        ok(
            f"the oldest transaction id is {count(health.xid_age)} transactions old; vacuum freezes it at "
            f"{count(health.xid_limit)}"
        )
    ]


async def clock(context: Context) -> Iterable[Verdict]:
    """Compares this host's clock with the server's. Only the server's clock decides when jobs run."""
    skew = await context.db.clock_skew()
    min_skew_s = abs(skew.seconds) - skew.max_error_s
    direction = "behind" if skew.seconds > 0 else "ahead of"
    message = f"this host's clock is {format_duration(abs(skew.seconds))} {direction} the database's"
    precision = f"(measured to within {max(1, round(skew.max_error_s * 1000))} ms)"
    if min_skew_s > context.limits.skew_s:
        return [
            warning(
                f"{message} {precision}: jobs use the database's clock and are not affected, but the log lines of this "
                "host have wrong times, and so do any times that applications compute on this host",
                "run a time service (chrony, systemd-timesyncd) on this host and on the database's",
            )
        ]
    return [ok(f"the clocks of this host and of the database agree {precision}")]
