"""Checks of what reads the write-ahead log: replication slots, publications, and Debezium as the relay."""

from collections.abc import Iterable

from supervisor.core.db.queries.database_health import ReplicationSlot
from supervisor.core.db.queries.doctor import identifier, literal
from supervisor.core.runtime import id_ranges
from supervisor.core.runtime.formatting import count_with_noun, format_duration, size
from supervisor.outbox.queries.debezium import DebeziumState, publication_statement
from supervisor.tools.doctor.context import Context
from supervisor.tools.doctor.report import Verdict, note, ok, problem, warning


async def slots(context: Context) -> Iterable[Verdict]:
    """Finds replication slots that keep much write-ahead log, which can fill the disk."""
    verdicts = [
        _slot_warning(slot)
        for slot in (await context.health()).slots
        if _retains_too_much(slot, context.limits.slot_bytes)
    ]
    return verdicts or [ok("no replication slot retains a large amount of write-ahead log")]


async def publications(context: Context) -> Iterable[Verdict]:
    """Finds tables that the server refuses to change, because a publication cannot identify their rows."""
    verdicts = [
        problem(
            f"publication {names} covers table {table}, which has no replica identity: the server refuses to update "
            "or delete its rows",
            f"`alter table {identifier(context.schema)}.{identifier(table)} replica identity "
            f"{'default' if has_key else 'full'}`",
        )
        for table, names, has_key in await context.db.tables_without_replica_identity()
    ]
    return verdicts or [ok("no publication covers a table without a replica identity")]


async def ddl(context: Context) -> Iterable[Verdict]:
    """Finds publications whose subscribers would stop at the next daily partition, or at a delete from one."""
    runs_ddl = context.settings.runtime_ddl
    verdicts = [
        warning(
            f"publication {name} covers the queue's daily partitions. A PostgreSQL subscriber lacks each new "
            "partition, which stops the replication of all its tables",
            "set SUPERVISOR_RUNTIME_DDL=false for all supervisors, relays and consumers before you copy the schema "
            "(docs/postgresql.md#move-or-upgrade-the-database), or publish only your application's tables",
        )
        for name in await context.db.published_partitions()
        if runs_ddl
    ]
    # Without a key, a subscriber compares all columns, and the type json of `steps` has no equality.
    verdicts += [
        (warning if runs_ddl else note)(
            f"publication {name} covers the job history. Unless a PostgreSQL subscriber has a primary key on it, "
            "deleting a finished workflow stops the replication",
            f"on the subscriber only: alter table {identifier(context.schema)}.history "
            "add primary key (id, finished_at)",
        )
        for name in await context.db.published_deletes()
    ]
    return verdicts or [ok("new partitions break no publication")]


async def sequences(context: Context) -> Iterable[Verdict]:
    """Finds sequences that were not copied together with the rows."""
    verdicts = []
    for name, max_id in await context.db.sequences_behind():
        sequence = literal(f"{identifier(context.schema)}.{name}")
        if name == "job_id_seq" and max_id >= await _end_of_id_range(context):
            verdicts.append(
                warning(
                    f"job {max_id} has an id above this database's range, so sequence {name} could not be checked",
                    "if the jobs were moved here, copy the sequences of their old database too",
                )
            )
            continue
        verdicts.append(
            problem(
                f"sequence {name} is behind the stored id {max_id}, as after logical replication, so ids would be "
                "used twice",
                f"`select setval({sequence}, greatest({max_id}, nextval({sequence})))`",
            )
        )
    return verdicts or [ok("found no sequence that is behind the stored ids")]


async def _end_of_id_range(context: Context) -> int:
    identity = await context.db.identity()
    return id_ranges.id_range_of(identity.name or id_ranges.DEFAULT).stop


async def debezium(context: Context) -> Iterable[Verdict]:
    """Follows the way of an event through server, publication, slot and connector, and names the first fault."""
    state = await context.db.debezium()
    if state is None:
        return [ok("Debezium is not set up as the relay")]
    if fault := _setup_fault(state, context.schema) or _connector_fault(state, context):
        message, remedy = fault
        if state.used:
            return [problem(message + ("; new events stay in the outbox" if state.problem else ""), remedy)]
        if state.handing_over:
            return [problem(f"{message}; relays wait for its last events", remedy)]
        return [warning(message, f"{remedy}; if Debezium is no longer wanted, drop its slot and its publication")]
    if state.handing_over:
        return [note(f"relays wait until connector {state.name} has delivered its last events", "keep it running")]
    if not state.confirmed:
        return [note(f"connector {state.name} runs, but has confirmed nothing yet", "check again in a minute")]
    if not state.used:
        return [
            note(f"connector {state.name} is ready, but events go to relays", "`supervisor outbox switch debezium`")
        ]
    if pending := (await context.db.outbox()).pending:
        return [
            problem(
                f"{count_with_noun(pending, 'event', 'events')} stayed in the "
                "outbox while the slot or the publication was "
                "missing, and later events are blocked",
                "move them to the log: `supervisor outbox switch debezium`",
            )
        ]
    return [ok(f"connector {state.name} sends the events, and is at most {format_duration(state.lag_s)} behind")]


def _setup_fault(state: DebeziumState, schema: str) -> tuple[str, str] | None:
    """What is wrong in the database, and the remedy."""
    restart_remedy = "start the connector without stored offsets; it creates the slot"
    if state.wal_level != "logical":
        return (
            f"wal_level is {state.wal_level}, so Debezium cannot read the log",
            "`alter system set wal_level = logical`, then restart the server",
        )
    if state.slot_status is None:
        return f"this database has no replication slot {state.name}", restart_remedy
    if state.slot_status == "lost":
        return (
            f"replication slot {state.name} has lost its write-ahead log, with all events that were not delivered",
            f"raise max_slot_wal_keep_size, run `select pg_drop_replication_slot({literal(state.name)})`, and "
            f"{restart_remedy}",
        )
    if state.problem or not state.heartbeats_published:
        return (
            state.problem
            or f"publication {state.name} does not include the heartbeats, so an idle slot may retain write-ahead log "
            "without limit",
            f"`{' '.join(publication_statement(schema, state.name).split())}`",
        )
    return None


def _connector_fault(state: DebeziumState, context: Context) -> tuple[str, str] | None:
    """What is wrong with the connector, and the remedy."""
    retained_log = f"its slot keeps {size(state.kept_bytes or 0)} of write-ahead log"
    if not state.connected:
        return (
            f"connector {state.name} is not connected, and {retained_log}",
            "see its status in Kafka Connect, and start it",
        )
    if state.heartbeat_s is None or state.heartbeat_s > context.limits.waited_s:
        since = "" if state.heartbeat_s is None else f" for {format_duration(state.heartbeat_s)}"
        return (
            f"connector {state.name} has sent no heartbeat{since}, and {retained_log}",
            "see its log, and compare its rights and its heartbeat settings with `supervisor outbox debezium`",
        )
    if (state.lag_s or 0.0) > context.limits.late_s:
        return (
            f"connector {state.name} runs, but has not confirmed anything from "
            f"the last {format_duration(state.lag_s)}, and "
            f"{retained_log}",
            f"see its log: Kafka may be down, or lack the topic of an event or __debezium-heartbeat.{state.name}",
        )
    return None


def _retains_too_much(slot: ReplicationSlot, limit: int) -> bool:
    has_size_limit = not slot.active or slot.type == "logical"
    return slot.wal_status in ("lost", "unreserved") or (has_size_limit and (slot.retained_bytes or 0) > limit)


def _slot_warning(slot: ReplicationSlot) -> Verdict:
    retained_size = "an unknown amount" if slot.retained_bytes is None else size(slot.retained_bytes)
    state = "in use" if slot.active else "not in use"
    return warning(
        f"replication slot {slot.name} ({slot.type}) is {state} and keeps {retained_size} of write-ahead log"
        + (f"; its log is {slot.wal_status}" if slot.wal_status in ("lost", "unreserved") else "")
        + ": if the disk is full, no job can be stored",
        "see whether its client keeps up and sends heartbeats (heartbeat.interval.ms of Debezium), and whether a "
        "transaction has been open for a long time"
        if slot.active
        else "start the client that reads the slot, or drop the slot, which discards everything that it has not "
        f"delivered: `select pg_drop_replication_slot({literal(slot.name)})`",
    )
