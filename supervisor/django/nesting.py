"""Which of the open `atomic()` blocks of several databases is the innermost one.

Django keeps a list of blocks for each connection, and no order between two connections. So each connection gets a list
that numbers its blocks. A function of `on_commit` counts as a block of its database: it is inside the blocks that were
open when it was called, and around those that it begins.

Always true: the default database is left as it is. A project with only that one pays nothing.

Elsewhere: what follows from the order (surrounding.py).
"""

from __future__ import annotations

import itertools
import sys
from types import FrameType
from typing import Any, Final, NamedTuple

from django.db import DEFAULT_DB_ALIAS, connections

_CALL_HOOKS: Final = frozenset({"run_and_clear_commit_hooks", "on_commit", "captureOnCommitCallbacks"})
_numbers: Final = itertools.count(1)


class Nesting(NamedTuple):
    """Where a block is among those of its thread. The inner one is greater.

    Attributes:
        hooks: In how many functions of `on_commit` it has begun.
        number: Rises with each block. It is 0 for such a function itself.
    """

    hooks: int
    number: int


class _NumberedBlocks(list[Any]):
    """The `atomic_blocks` of a connection. Django only appends to it, and pops."""

    def __init__(self) -> None:
        super().__init__()
        self.nestings: dict[int, Nesting] = {}  # by position: one decorator may be in the list twice

    def append(self, block: Any) -> None:
        self.nestings[len(self)] = Nesting(len(committed_aliases()), next(_numbers))
        super().append(block)


def number_blocks(connection: Any, **_: Any) -> None:
    """Note the order of the blocks of *connection* from now on. A receiver of connection_created."""
    if connection.alias != DEFAULT_DB_ALIAS and not connection.atomic_blocks:
        connection.atomic_blocks = _NumberedBlocks()


def nesting_of(alias: str) -> Nesting | None:
    """Where the innermost open block of *alias* is. None if that was not noted."""
    blocks = connections[alias].atomic_blocks
    return blocks.nestings.get(len(blocks) - 1) if isinstance(blocks, _NumberedBlocks) else None


def committed_aliases() -> list[str]:
    """The aliases of the databases whose `on_commit` has called the caller, the innermost first.

    Django itself keeps no note of them.
    """
    found = []
    frame: FrameType | None = sys._getframe(1)
    while frame is not None:
        if frame.f_code.co_name in _CALL_HOOKS and frame.f_globals.get("__name__", "").startswith("django."):
            names = frame.f_locals
            found.append(str(names["self"].alias if "self" in names else names["using"] or DEFAULT_DB_ALIAS))
        frame = frame.f_back
    return found
