"""Operations that send and remove signals on a caller's connection."""

from collections.abc import Sequence

from supervisor.core.adapters.operation import Operation
from supervisor.core.db.sending import array, ask


def signal(
    schema: str, name: str, value: str, unset: str | None, keep_s: float, tags: Sequence[str]
) -> Operation[bool]:
    """Send the signal *name* with *value* and its note (JSON text). Return whether it is the first of this name."""
    [row] = yield from ask(schema, "add_signal", name=name, value=value, unset=unset, keep_s=keep_s, tags=array(tags))
    return bool(row[0])


def signal_many(
    schema: str, values: dict[str, tuple[str, str | None]], keep_s: float, tags: Sequence[str]
) -> Operation[set[str]]:
    """Send a signal for each name in *values*. Return the names that had none yet."""
    vals, notes = (array(value[part] for value in values.values()) for part in (0, 1))
    rows = yield from ask(
        schema, "signal_many", names=array(values), vals=vals, notes=notes, keep_s=keep_s, tags=array(tags)
    )
    return {row[0] for row in rows}


def remove(schema: str, name: str) -> Operation[bool]:
    """Erase the signal *name*. Return whether there was one."""
    [row] = yield from ask(schema, "remove_signal", name=name)
    return bool(row[0])


def count_tagged(schema: str, tags: Sequence[str]) -> Operation[int]:
    """How many signals have all these *tags*."""
    [row] = yield from ask(schema, "count_tagged_signals", tags=array(tags))
    return int(row[0])


def remove_tagged(schema: str, tags: Sequence[str], batch_size: int) -> Operation[int]:
    """Erase the signals that have all these *tags*, in batches. Return how many there were."""
    total = 0
    while True:
        [row] = yield from ask(schema, "remove_tagged_signals", tags=array(tags), most=batch_size)
        total += int(row[0])
        if row[0] < batch_size:
            return total
