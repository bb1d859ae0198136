"""Checks of what keeps the tables small: whether autovacuum runs, and what holds it back."""

from collections.abc import Iterable
from datetime import UTC, datetime

from supervisor.core.db.queries.database_health import HolderKind, SnapshotHolder
from supervisor.core.db.queries.doctor import identifier, literal
from supervisor.core.runtime.formatting import count, format_duration
from supervisor.tools.doctor.context import Context
from supervisor.tools.doctor.report import Verdict, note, ok, problem, warning


async def autovacuum(context: Context) -> Iterable[Verdict]:
    """Checks that autovacuum is on, and that it keeps up with the dead rows."""
    server = await context.server()
    health = await context.health()
    limits = context.limits
    verdicts = [
        problem(
            f"{name} is off on this server: dead rows are never removed, and every claim becomes slower",
            f"`alter system set {name} = on`, then `select pg_reload_conf()`",
        )
        for name in ("autovacuum", "track_counts")
        if server.settings.get(name) == "off"
    ]
    now = datetime.fromtimestamp(health.server_now, UTC)
    for table in health.tables:
        recently_vacuumed = (
            table.vacuumed_at is not None and (now - table.vacuumed_at).total_seconds() < limits.vacuum_s
        )
        if recently_vacuumed or table.dead_rows < limits.dead_rows or table.dead_rows < limits.dead_share * table.rows:
            continue
        last_vacuum = (
            "never"
            if table.vacuumed_at is None
            else f"{format_duration((now - table.vacuumed_at).total_seconds())} ago"
        )
        verdicts.append(
            warning(
                f"table {table.name} has {count(table.dead_rows)} dead rows and {count(table.rows)} live ones; last "
                f"vacuum: {last_vacuum}",
                "check that nothing holds back vacuum (see the horizon check) and that the supervisors have the right "
                "to vacuum (their log says vacuum.refused if not), then `vacuum (analyze) "
                f"{identifier(context.schema)}.{identifier(table.name)}`",
            )
        )
    return verdicts or [ok("autovacuum is on and keeps up")]


async def horizon(context: Context) -> Iterable[Verdict]:
    """Finds old transactions, prepared transactions, slots and standbys that keep vacuum from removing dead rows."""
    server = await context.server()
    health = await context.health()
    verdicts = [verdict for holder in health.holders if (verdict := _check_holder(holder, context)) is not None]
    if not server.sees_sessions:
        verdicts.append(
            note(
                f"role {server.role} cannot see the transactions of other roles, so this check may miss some that hold "
                "back vacuum",
                f"`grant pg_read_all_stats to {identifier(server.role)}`",
            )
        )
    return verdicts or [ok("nothing has held back vacuum for long")]


def _check_holder(holder: SnapshotHolder, context: Context) -> Verdict | None:
    if holder.age_s is None:
        # A slot does not show since when it holds back vacuum, nor does a session that this role may not see.
        if holder.kind is HolderKind.SLOT and (holder.xids or 0) > 0:
            return warning(
                f"replication slot {holder.name} ({holder.state}) has held back vacuum for {count(holder.xids or 0)} "
                "transactions",
                "start the client that reads the slot, or drop the slot: "
                f"`select pg_drop_replication_slot({literal(holder.name)})`",
            )
        return None
    if holder.age_s < context.limits.long_s:
        return None
    verdict = problem if holder.age_s >= context.limits.very_long_s else warning
    age = format_duration(holder.age_s)
    if holder.kind is HolderKind.PREPARED:
        return verdict(
            f"prepared transaction {holder.name} of {holder.user} has been open for {age} and holds back vacuum",
            f"let its transaction manager end it, or run `rollback prepared {literal(holder.name)}`",
        )
    if holder.kind is HolderKind.STANDBY:
        return verdict(
            f"standby {holder.name} (pid {holder.pid}) runs a query that began {age} ago and holds back vacuum here",
            "end that query on the standby, or set hot_standby_feedback = off there",
        )
    session = f"pid {holder.pid}, user {holder.user}, application {holder.name or 'without a name'}, {holder.state}"
    return verdict(
        f"a transaction has been open for {age} and holds back vacuum: {session}",
        f"let its owner end it, or run `select pg_terminate_backend({holder.pid})`",
    )
