"""The adapter for Django: `django.db.connection`, or `connections["name"]`.

The connection may be in `atomic()`, in ATOMIC_REQUESTS, or in neither. Statements go through Django's own cursor:

* Django begins the transaction as for any query.
* Django refuses a broken atomic block, a connection of another thread, and a call from an event loop.
* `execute_wrapper`, `connection.queries` and the tools that use them see the statements.
* Errors are those of `django.db`.

Without `atomic()` Django commits each statement, and so a job is committed at once. `on_commit` is not needed.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from typing import TYPE_CHECKING, Any, Final

from django.db import DatabaseError, connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper
from django.utils.connection import ConnectionProxy
from psycopg import Connection, OperationalError, pq
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from supervisor.adapters import psycopg
from supervisor.adapters.base import SyncAdapter
from supervisor.adapters.operation import Statement
from supervisor.adapters.transaction_state import in_transaction
from supervisor.errors import InvalidJob, NotExactlyOnce

if TYPE_CHECKING:
    from supervisor.adapters.operation import Rows

_IDENTITY: Final = "select current_database(), pg_postmaster_start_time()"


def adapt(conn: object) -> DjangoAdapter | None:
    """The adapter for *conn*. None if it is not a connection of Django."""
    # Django uses the same proxy class for caches. Caches have no vendor.
    if not (isinstance(conn, BaseDatabaseWrapper) or (isinstance(conn, ConnectionProxy) and hasattr(conn, "vendor"))):
        return None
    wrapper: Any = conn
    if wrapper.vendor != "postgresql":
        raise InvalidJob("conn", f"is Django's connection {wrapper.alias!r} to {wrapper.vendor}: must be PostgreSQL")
    if wrapper.closed_in_transaction:
        raise InvalidJob("conn", f"is Django's connection {wrapper.alias!r}, closed inside an atomic block")
    return DjangoAdapter(wrapper)


def address(wrapper: Any) -> str:
    """The address of the database that *wrapper* connects to, for connections that are not Django's."""
    known = {option.keyword.decode() for option in pq.Conninfo.get_defaults()} - {"client_encoding"}
    given = {name: value for name, value in wrapper.get_connection_params().items() if name in known}
    if role := wrapper.settings_dict["OPTIONS"].get("assume_role"):
        given["options"] = f"{given.get('options', '')} -c role={role}".strip()
    return make_conninfo(**given)


def differs(wrapper: Any, other: str) -> str | None:
    """How the database of *wrapper* differs from that of the address *other*, in words; None if it is the same.

    Two hosts or ports may lead to one server, such as a pooler and a direct address. So then both servers are asked.
    """
    settings = wrapper.settings_dict
    if not (settings["NAME"] or settings["OPTIONS"].get("service")):
        return None  # Django reports that at the first query
    addresses = (other, address(wrapper))
    theirs, ours = ([conninfo_to_dict(one).get(key) or "" for key in ("host", "port", "dbname")] for one in addresses)
    if theirs == ours or settings["NAME"] in (f"test_{theirs[2]}", settings["TEST"].get("NAME")):
        return None
    names = " and ".join(
        f"{name!r} at {host or 'the default host'}:{port or 5432}" for host, port, name in (theirs, ours)
    )
    if theirs[:2] != ours[:2] or not (theirs[2] and ours[2]):
        try:
            if len({_identity(one) for one in addresses}) == 1:
                return None
        except OperationalError:
            return f"may name different databases, {names}, and one of them does not answer"
    return f"name different databases: {names}"


def _identity(conninfo: str) -> object:
    with Connection.connect(conninfo, connect_timeout=2) as conn:
        return conn.execute(_IDENTITY).fetchone()


@contextmanager
def own_transaction(alias: str, job_id: int, read_committed: bool) -> Iterator[Any]:
    """Run a transaction of Django, and yield the psycopg connection that it is on. The end of the block commits.

    Args:
        job_id: The job that is to end in it.
        read_committed: Lower the isolation level to READ COMMITTED.

    Raises:
        NotExactlyOnce: The job could not end in this transaction.
        RuntimeError: The caller is in `atomic()` already, so that the end of this block would not commit.
    """
    wrapper = connections[alias]
    if not wrapper.in_atomic_block and not wrapper.get_autocommit():
        raise NotExactlyOnce(
            job_id,
            f"autocommit is off for the database {alias!r}, so Django would not commit job_atomic",
            "Turn AUTOCOMMIT on in the settings of the workers",
        )
    with transaction.atomic(using=alias, durable=True):
        conn = DjangoAdapter(wrapper)
        if read_committed:
            conn.fetch(Statement("set transaction isolation level read committed"))
        # A statement begins the transaction, so that further blocks are savepoints.
        [(level,)] = conn.fetch(Statement("select upper(current_setting('transaction_isolation'))"))
        if level != "READ COMMITTED":
            raise NotExactlyOnce(
                job_id,
                f"the database {alias!r} has the isolation level {level}, and a job can end only at READ COMMITTED",
                "If the block is right at that level, use job_atomic(job, read_committed=True)",
            )
        yield conn.driver


def connected_like(conn: Any) -> Any:
    """The project's connection to the database of the psycopg connection *conn*. None if it has none.

    Only the settings of the project are read. Its apps need not be loaded.
    """
    wanted = conn.execute(_IDENTITY).fetchone()
    for wrapper in connections.all():
        if wrapper.vendor == "postgresql":
            with suppress(DatabaseError), wrapper.cursor() as cursor:
                cursor.execute(_IDENTITY)
                if cursor.fetchone() == wanted:
                    return wrapper
            wrapper.close()
    return None


@contextmanager
def around_runs(alias: str) -> Iterator[None]:
    """Run a transaction of Django. Blocks in it may ask to be durable, as in Django's own tests."""
    block: Any = transaction.atomic(using=alias)
    block._from_testcase = True
    with block:
        yield


@contextmanager
def undone(alias: str) -> Iterator[None]:
    """Run such a transaction and roll it back."""
    with around_runs(alias):
        yield
        transaction.set_rollback(True, using=alias)


class DjangoAdapter(SyncAdapter):
    """A connection of Django. There is no async one, because Django's transactions are sync only."""

    def __init__(self, wrapper: Any) -> None:
        self._wrapper = wrapper

    @property
    def driver(self) -> Any:
        self._wrapper.ensure_connection()
        return self._wrapper.connection

    @property
    def in_transaction(self) -> bool:
        return not self._wrapper.get_autocommit() or in_transaction(self._wrapper.connection)

    @property
    def listener(self) -> psycopg.PsycopgAdapter | psycopg.PsycopgAsyncAdapter | None:
        return psycopg.adapt(self.driver)

    def take_rollback_mark(self) -> bool:
        marked, self._wrapper.needs_rollback = self._wrapper.needs_rollback, False
        return bool(marked)

    def fetch(self, statement: Statement) -> Rows:
        with self._wrapper.cursor() as cursor:
            cursor.execute(statement.texts, statement.args or None)
            return list(cursor.fetchall()) if cursor.description else []

    def block(self) -> AbstractContextManager[Any]:
        # atomic() finds the connection by its alias, and does not notice a transaction that was begun by a statement.
        begun_by_hand = self._wrapper.get_autocommit() and self.in_transaction
        if begun_by_hand or connections[self._wrapper.alias].connection is not self._wrapper.connection:
            return self.by_hand()
        block: AbstractContextManager[Any] = transaction.atomic(using=self._wrapper.alias)
        return block
