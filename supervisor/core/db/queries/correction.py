"""The statements that edit a stored job (`correct_job`), as operations for any connection.

Elsewhere: what they do (functions/083_edit_job.sql); their order (core/control/correction.py).
"""

from typing import Final

from supervisor.core.adapters.operation import Operation, Row, database_message, sqlstate
from supervisor.core.db.fetch import rows_sync
from supervisor.core.db.sending import ask
from supervisor.errors import InvalidJob
lazy from supervisor.core.model.connections import SyncConn

_INVALID_PARAMETER: Final = "22023"


def run_edit_statement(schema: str, name: str, /, **arguments: object) -> Operation[Row]:
    """Send the statement *name* of correction.sql, and return its row. Raises InvalidJob if the database refuses."""
    try:
        [row] = yield from ask(schema, name, **arguments)
    except Exception as error:
        if sqlstate(error) != _INVALID_PARAMETER:
            raise
        field, _, reason = database_message(error).partition(": ")
        raise InvalidJob(field, reason) from None
    return row


def queue_names_sync(conn: SyncConn, schema: str) -> list[str]:
    """The queues that are in use."""
    return [row[0] for row in rows_sync(conn, schema, "queue_names")]
