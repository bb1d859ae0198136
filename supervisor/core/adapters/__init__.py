"""A common interface for sending statements on a caller's connection: psycopg, psycopg2, asyncpg, SQLAlchemy, Django.

    of(conn) --> Adapter.run(operation)   operation.py: what to send, and what to make of the answers
                       |
                       '--> psycopg.py | psycopg2.py | asyncpg.py | sqlalchemy.py | django.py: how it is sent

Connections are recognised by type. Only psycopg is imported eagerly. Each other adapter is loaded on demand, and only
if the program has already imported its library.

Always true: statements go through the caller's library. So it begins its transaction as usual, its hooks and logs show
the statements, and errors have its own classes. An adapter never commits, rolls back or closes anything of the
caller's. On an autocommit connection, where the caller has no transaction, a block is a transaction of its own.

Elsewhere: the interface (base.py); types of connections (core/model/connections.py); the statements (db/queries).
"""

import sys
from collections.abc import Callable
from importlib import import_module
from typing import Final

from supervisor.core.adapters import psycopg
from supervisor.core.adapters.base import Adapter, AsyncAdapter, SyncAdapter
from supervisor.core.model.steps import inside_workflow
from supervisor.errors import InvalidJob

__all__ = ["SUPPORTED", "Adapter", "of"]

#: For each library, a module that must be imported before a connection can exist, and the adapter's module.
_LIBRARIES: Final = {
    "django.db.backends.base.base": "supervisor.core.adapters.django",
    "sqlalchemy.engine": "supervisor.core.adapters.sqlalchemy",
    "asyncpg.connection": "supervisor.core.adapters.asyncpg",
    "psycopg2.extensions": "supervisor.core.adapters.psycopg2",
}

#: The accepted connections, for the text of errors.
SUPPORTED: Final = (
    "a psycopg Connection or AsyncConnection, an asyncpg Connection, a psycopg2 connection, a Django connection, or a "
    "SQLAlchemy Connection, Session, AsyncConnection or AsyncSession"
)


def of(
    conn: object, error_class: Callable[[str, str], Exception] = InvalidJob, *, effect: str | None = None
) -> SyncAdapter | AsyncAdapter:
    """Return the adapter for *conn*.

    Args:
        effect: The name of the caller, such as `enqueue`, if a workflow may call it only in a step.

    Raises:
        error_class: *conn* is not a connection, or is closed, not started, or not connected to PostgreSQL.
            The exception is created as `error_class("conn", reason)`.
    """
    if (workflow := inside_workflow.get()) is not None:
        if effect is not None:
            workflow.check_effect(effect)
        workflow.note_queue_call()
    adapter: SyncAdapter | AsyncAdapter | None = psycopg.adapt(conn)
    if adapter is not None:
        return adapter
    try:
        for library, adapter_module in _LIBRARIES.items():
            if library in sys.modules:
                adapter = import_module(adapter_module).adapt(conn)
                if adapter is not None:
                    return adapter
    except InvalidJob as error:
        raise error_class(error.field, error.reason) from None
    name = type(conn).__name__
    is_factory = any(word in name for word in ("Pool", "Engine", "sessionmaker"))
    hint = f"; take a connection from the {'pool' if 'Pool' in name else 'engine'}" if is_factory else ""
    raise error_class("conn", f"must be {SUPPORTED}, not {name}{hint}")
