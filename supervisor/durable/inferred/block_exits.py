"""Analyses the bytecode at the end of a `with` block: whether a jump leaves it, and which variables are still live.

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
    """Return whether *frame*, which is exiting a block normally, continues somewhere other than right after it."""
    return _jumps(frame.f_code, frame.f_lasti)


def used_since(frame: FrameType, offset: int) -> set[str]:
    """Return the variables that the code of *frame* uses between *offset* and the current instruction."""
    steps = dis.get_instructions(frame.f_code)
    return {name for one in steps if offset < one.offset < frame.f_lasti for name, _ in _uses(one)}


def read_after(frame: FrameType) -> set[str]:
    """The variables whose present values *frame* may still read."""
    return {name for name in frame.f_locals if _is_read(frame.f_code, frame.f_lasti, name)}


@lru_cache(1024)
def _is_read(code: CodeType, offset: int, name: str) -> bool:
    compiled: Any = dis.Bytecode(code)
    steps = list(compiled)
    places = {one.offset: index for index, one in enumerate(steps)}
    ahead, passed = {max(index for at, index in places.items() if at <= offset)}, {len(steps)}
    while ahead := ahead - passed:
        passed.add(index := ahead.pop())
        one = steps[index]
        if (reads := next((reads for used, reads in _uses(one) if used == name), None)) is not None:
            if reads:
                return True
            continue
        ahead |= {places[entry.target] for entry in compiled.exception_entries if entry.start <= one.offset < entry.end}
        if one.opcode in dis.hasjrel:
            ahead.add(places[one.argval])
        if not one.opname.startswith(("RETURN", "RAISE", "RERAISE", "JUMP_FORWARD", "JUMP_BACKWARD")):
            ahead.add(index + 1)
    return False


def _uses(one: dis.Instruction) -> list[tuple[str, bool]]:
    """The variables of an instruction, each with whether it is read. Python 3.13 joins two instructions into one."""
    if (one.opcode not in dis.haslocal and one.opcode not in dis.hasfree) or one.opname.endswith("CLEAR"):
        return []
    reads = [word == "LOAD" for word in one.opname.split("_") if word in ("LOAD", "STORE", "DELETE")]
    return list(zip(one.argval if isinstance(one.argval, tuple) else [one.argval], reads, strict=False))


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
    """Summarize the instructions from *index* up to the first conditional jump."""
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
