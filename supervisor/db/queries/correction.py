"""The statements that correct a stored job, as operations for any connection.

Elsewhere: what they do (functions/083_correct.sql); the only caller (control/correction.py).
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from supervisor.adapters.operation import refusal, sqlstate
from supervisor.db.sending import ask
from supervisor.errors import InvalidJob

if TYPE_CHECKING:
    from supervisor.adapters.operation import Operation, Row

_REFUSED: Final = "22023"


def command(schema: str, name: str, /, **arguments: object) -> Operation[Row]:
    """Send the statement *name* of correction.sql, and return its row. Raises InvalidJob if the database refuses."""
    try:
        [row] = yield from ask(schema, name, **arguments)
    except Exception as error:
        if sqlstate(error) != _REFUSED:
            raise
        field, _, reason = refusal(error).partition(": ")
        raise InvalidJob(field, reason) from None
    return row
