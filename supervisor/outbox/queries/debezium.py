"""Debezium as the relay: its state, the SQL that prepares a database for it, and the switch in both directions.

Always true: a switch may be interrupted and repeated at any point. No event is lost or overtaken by that.

Elsewhere: how events reach the log (outbox/sql/debezium.sql); the connector's configuration (outbox/debezium.py).
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, NamedTuple

from psycopg import Connection, errors, sql

from supervisor.core.db.connections.link import first_line
from supervisor.core.db.fetch import rows_sync
from supervisor.errors import SupervisorError

MAX_MOVED_EVENTS: Final = 2000
"""The most events that one transaction of a switch moves. Publishers wait meanwhile."""
LOCK_WAIT_MS: Final = 3000
"""How long a switch waits for open transactions. Longer than deadlock_timeout, after which an autovacuum gives way."""


class SwitchRefused(SupervisorError):
    """The switch did not happen. The message says why, and what to do."""


class DebeziumState(NamedTuple):
    """What the database knows of the connector.

    Attributes:
        name: The name of its slot and of its publication.
        used: New events go to the log.
        handing_over: New events go to relays, but these wait until the connector has delivered the earlier ones.
        problem: Why an event in the log would not reach the connector. None if it would.
        slot_status: The slot's wal_status. None if there is no slot.
        kept_bytes: The write-ahead log that the slot keeps.
        heartbeat_s: The age of the last heartbeat. None if there was none.
        lag_s: No event in the log has waited longer than this. None if there was no heartbeat.
        confirmed: A heartbeat has reached the broker.
    """

    name: str
    used: bool
    handing_over: bool
    max_bytes: int | None
    problem: str | None
    slot_status: str | None
    connected: bool
    kept_bytes: int | None
    heartbeat_s: float | None
    lag_s: float | None
    confirmed: bool
    heartbeats_published: bool
    wal_level: str


class Server(NamedTuple):
    """Where the database is. *host* is a directory if the connection uses a Unix socket."""

    host: str
    port: int
    version: int
    sslmode: str
    database: str
    wal_level: str


def state(conn: Connection, schema: str) -> DebeziumState | None:
    """The state of the connector. None if nothing is set up for Debezium."""
    rows = rows_sync(conn, schema, "debezium_state")
    return DebeziumState(*rows[0]) if rows else None


def server(conn: Connection, schema: str) -> Server:
    """The server that *conn* leads to."""
    [row] = rows_sync(conn, schema, "debezium_server")
    info = conn.info
    return Server(info.host, info.port, info.server_version, info.get_parameters().get("sslmode", "prefer"), *row)


def publication_statement(schema: str, name: str) -> str:
    """One statement that creates the publication, or repairs it."""
    return _format_sql(
        "do $$ begin\n"
        "    if not exists (select from pg_publication where pubname = {text}) then\n"
        "        create publication {name};\n"
        "    end if;\n"
        "    alter publication {name} set (publish = 'insert, update');\n"
        "    alter publication {name} set table {schema}.outbox_log, {schema}.outbox_connector;\n"
        "end $$",
        schema,
        name,
    )


def setup_script(schema: str, name: str, database: str) -> str:
    """A script that creates the connector's role and publication. It may be run more than once.

    RDS and Aurora have no superuser. There a role of theirs gives the right to replicate.
    """
    role = _format_sql(
        "do $$ begin\n"
        "    if not exists (select from pg_roles where rolname = {text}) then\n"
        "        create role {name} login;\n"
        "    end if;\n"
        "    if exists (select from pg_roles where rolname = 'rds_replication') then\n"
        "        grant rds_replication to {name};\n"
        "    elsif not (select rolreplication from pg_roles where rolname = {text}) then\n"
        "        alter role {name} replication;\n"
        "    end if;\n"
        "end $$;\n"
        "grant connect on database {database} to {name};\n"
        "grant usage on schema {schema} to {name};\n"
        "grant execute on function {schema}.debezium_beat(text) to {name};\n",
        schema,
        name,
        database=sql.Identifier(database),
    )
    return f"{role}{publication_statement(schema, name)};"


def heartbeat_statement(schema: str, name: str) -> str:
    """The statement that the connector sends as its heartbeat."""
    return _format_sql("select {schema}.debezium_beat({text})", schema, name)


def use_debezium(conn: Connection, schema: str, *, source: str, max_bytes: int) -> int:
    """Send waiting and new events through the log. Return how many were waiting. Raises SwitchRefused."""
    total, done = 0, False
    while not done:
        with _switch_transaction(conn):
            [(moved, done)] = rows_sync(
                conn, schema, "use_debezium", source=source, max_bytes=max_bytes, most=MAX_MOVED_EVENTS
            )
        total += moved
    return total


def use_relay(conn: Connection, schema: str) -> None:
    """Keep new events in the outbox, for relays. Raises SwitchRefused."""
    with _switch_transaction(conn):
        rows_sync(conn, schema, "use_relay")


@contextmanager
def _switch_transaction(conn: Connection) -> Iterator[None]:
    try:
        with conn.transaction():
            conn.execute("set transaction isolation level read committed")
            conn.execute("select set_config('lock_timeout', %s, true)", (str(LOCK_WAIT_MS),))
            yield
    except errors.ObjectNotInPrerequisiteState as error:
        raise SwitchRefused(f"not switched: {first_line(error)}") from error
    except errors.InvalidParameterValue as error:
        reason = first_line(error).removeprefix("event refused: ")
        raise SwitchRefused(
            f"not switched: Kafka would refuse a waiting event: {reason}; let a relay send or park it first"
        ) from error
    except errors.LockNotAvailable as error:
        raise SwitchRefused(
            f"not switched: a transaction that uses the outbox did not end within {LOCK_WAIT_MS / 1000:g} s; "
            "repeat this when it has ended"
        ) from error
    except errors.InsufficientPrivilege as error:
        raise SwitchRefused(f"not switched: {first_line(error)}; only the owner of the schema can switch") from error


def _format_sql(text: str, schema: str, name: str, **extra_names: sql.Composable) -> str:
    names = {"schema": sql.Identifier(schema), "name": sql.Identifier(name), "text": sql.Literal(name), **extra_names}
    return sql.SQL(text).format(**names).as_string(None)
