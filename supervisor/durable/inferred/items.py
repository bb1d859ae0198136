"""Infers the item of a call that has no arguments: a transaction, a sleep, or a wait for a signal.

If the workers of a pool get different items in a replay, only their local variables show which recorded step belongs to
which worker. Such a call therefore gets a digest of variables from each application frame on its stack: the variables
of enclosing loops, values taken from a queue, and parameters that may be ids.

Changes: nothing. It reads the local variables and bytecode of the calling functions.

For: handlers that use steps and are not strict.

Why: without `item=`, nothing says which item a call is for.

Without it: the workers of a pool may be matched to each other's waits and transactions. Pass `item=` to those calls.

Always true: this digest only chooses among calls that could match a recorded step anyway, or fails the job.

Elsewhere: digests (journal/origin.py); how they are compared (journal/journal.py).
"""

from __future__ import annotations

import dis
import sys
from collections.abc import Iterator
from enum import Enum
from functools import lru_cache
from types import CodeType, FrameType
from typing import Final
from uuid import UUID

from supervisor.durable.inferred.digests import digest_of
from supervisor.durable.journal.origin import NO_DIGEST
from supervisor.patches import Patch
from supervisor.runtime.libraries import is_library

_IDS: Final = (str, int, UUID, Enum)
_LOOPS: Final = ("FOR_ITER", "GET_ANEXT")
_TAKES: Final = ("get", "get_nowait", "pop", "popleft")
_OURS: Final = tuple(f"supervisor.{name}." for name in ("durable", "worker", "inline", "testing", "model"))

patch = Patch(__name__)


def digest_of_item(salt: int, package: str) -> str:
    """The digest for a call that the caller is about to make. *package* is that of the handler."""
    values: list[object] = []
    for frame in _frames(package) if patch.on else ():
        code, local = frame.f_code, frame.f_locals
        parameters = code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]
        values += [local[name] for name in parameters if isinstance(local.get(name), _IDS)]
        values += [local.get(name) for name, lines in _item_variables(code) if frame.f_lineno in lines]
    return f"{NO_DIGEST}.{digest_of(salt, tuple(values)).partition('.')[0].rstrip('?')}." if values else NO_DIGEST


def _frames(package: str) -> Iterator[FrameType]:
    """Yield the application's frames, up to the start of the branch."""
    frame: FrameType | None = sys._getframe()
    outside = False
    while frame is not None:
        if not str(frame.f_globals.get("__name__")).startswith(_OURS):
            outside = True
            if not is_library(frame.f_globals, package):
                yield frame
        elif outside:
            return
        frame = frame.f_back


@lru_cache(1024)
def _item_variables(code: CodeType) -> list[tuple[str, range]]:
    """The variables of *code* that hold an item, each with the lines in which it does."""
    steps = [one for one in dis.get_instructions(code) if one.opname not in ("EXTENDED_ARG", "PRECALL")]
    lines = [(one.positions and one.positions.lineno) or 0 for one in steps]
    found = []
    for index, one in enumerate(steps):
        takes = one.opname in ("LOAD_METHOD", "LOAD_ATTR") and one.argval in _TAKES
        if one.opname in _LOOPS or (takes and (steps[index + 1].opname, steps[index + 1].arg) == ("CALL", 0)):
            end = one.argval if one.opname == "FOR_ITER" else sys.maxsize
            last = max(line for other, line in zip(steps[index:], lines[index:], strict=True) if other.offset < end)
            found += [(name, range(lines[index], last + 1)) for name in _stored(steps[index:], lines[index:])]
    return found


def _stored(steps: list[dis.Instruction], lines: list[int]) -> Iterator[str]:
    """The variables that the first assignment among *steps* sets, if it is in the first line."""
    begun = False
    for one, line in zip(steps, lines, strict=True):
        if one.opname.startswith(("STORE_FAST", "STORE_DEREF")) and line == lines[0]:
            begun = True
            names = (one.argval,) if isinstance(one.argval, str) else one.argval  # two at once, since Python 3.13
            yield from names[: one.opname.count("STORE")]
        elif (begun and one.opname != "UNPACK_SEQUENCE") or line > lines[0]:
            return


@patch.probe
def _finds_a_variable() -> bool:
    return "item" in dict(_item_variables(compile("def f(all):\n for item in all: f()", "", "exec").co_consts[0]))
