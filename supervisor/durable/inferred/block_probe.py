"""The sample block for the probe in transaction_block.py. Every new worker parses this file, so keep it small."""

from collections.abc import Callable
from contextlib import nullcontext

from supervisor.durable.inferred.skipped_block import BlockWatch


def change_is_seen(watch_caller: Callable[[], BlockWatch]) -> bool:
    """Whether the watch notices that a block has changed a variable which is read afterwards."""
    values: list[int] = []
    with nullcontext():
        watch = watch_caller()
        values.append(1)
    return "values" in watch.changes(failed=True) and bool(values)
