"""Operations that send signals on a caller's connection."""

from __future__ import annotations

from typing import TYPE_CHECKING

from supervisor.db.sending import ask

if TYPE_CHECKING:
    from supervisor.adapters.operation import Operation


def signal(schema: str, name: str, value: str, keep_s: float) -> Operation[bool]:
    """Send the signal *name* with *value* (JSON text). Return whether it is the first one of this name."""
    [row] = yield from ask(schema, "signal", name=name, value=value, keep_s=keep_s)
    return bool(row[0])
