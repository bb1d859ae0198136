"""Operations that send and remove signals on a caller's connection."""

from __future__ import annotations

from typing import TYPE_CHECKING

from supervisor.db.sending import ask

if TYPE_CHECKING:
    from supervisor.adapters.operation import Operation


def signal(schema: str, name: str, value: str, keep_s: float) -> Operation[bool]:
    """Send the signal *name* with *value* (JSON text). Return whether it is the first one of this name."""
    [row] = yield from ask(schema, "signal", name=name, value=value, keep_s=keep_s)
    return bool(row[0])


def remove(schema: str, name: str) -> Operation[bool]:
    """Erase the signal *name*. Return whether there was one."""
    [row] = yield from ask(schema, "remove_signal", name=name)
    return bool(row[0])
