"""Whether a `with` block is left by `return`, `break` or `continue`. Only the bytecode says so.

Elsewhere: why that matters (skipped_block.py).
"""

from __future__ import annotations

import dis
from functools import lru_cache
from types import CodeType, FrameType
from typing import Any, Final

_PLUMBING: Final = ("NOP", "NOT_TAKEN", "POP_TOP", "POP_EXCEPT", "END_SEND", "EXTENDED_ARG", "RESUME", "PRECALL")
_MOST_COMPARED: Final = 40


def has_jumped(frame: FrameType) -> bool:
    """Whether *frame*, which is leaving a block without an error, goes on elsewhere than after a skipped block."""
    return _jumps(frame.f_code, frame.f_lasti)


@lru_cache(1024)
def _jumps(code: CodeType, offset: int) -> bool:
    """Compare what follows the call of `__exit__` at *offset* with what follows one that swallows an error."""
    steps = list(dis.get_instructions(code))
    places = {one.offset: index for index, one in enumerate(steps)}
    at = max(index for index, one in enumerate(steps) if one.offset <= offset)
    while steps[at].opname == "PRECALL":
        at += 1
    handlers = [
        next(later for later in steps[index:] if later.opname.endswith("IF_TRUE")).argval
        for index, one in enumerate(steps)
        if one.opname == "WITH_EXCEPT_START" and one.positions == steps[at].positions
    ]
    after = places[steps[at].argval] if steps[at].opname == "SEND" else at + 1
    return bool(handlers) and _way(steps, places, after) not in [_way(steps, places, places[one]) for one in handlers]


def _way(steps: list[dis.Instruction], places: dict[int, int], index: int) -> list[Any]:
    """What the instructions from *index* on do, up to the first decision."""
    way: list[Any] = []
    for _ in steps:
        one = steps[index]
        if one.opname == "SEND" or one.opname.startswith(("JUMP_FORWARD", "JUMP_BACKWARD")):
            index = places[one.argval]
            continue
        index += 1
        if one.opname.startswith(_PLUMBING):
            continue
        way.append((one.opname, None if one.opcode in dis.hasjrel else one.argrepr))
        ends = one.opname.startswith(("RETURN", "RAISE", "RERAISE"))
        if ends or one.opcode in dis.hasjrel or len(way) == _MOST_COMPARED:
            break
    return way
