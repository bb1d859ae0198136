"""Detects what a replay misses when it skips a transaction block.

A variable that the block first assigns is unbound in the replay, so Python raises an error. Two other effects would go
unnoticed: a change to an existing variable or object, and a `return`, `break` or `continue` out of the block. The run
that commits the block records these effects, and a replay that misses one of them fails.

The watch covers the enclosing function's variables that are read after the block, and the objects that its caller
passed to it.

Always true: only names are recorded, never values. If the handler's source is unavailable, all variables are compared,
and the bytecode determines which of them matter.

Elsewhere: jumps (block_exits.py); how the findings are used (transaction_block.py).
"""

from __future__ import annotations

import ast
import asyncio
import io
import linecache
import queue
from collections import deque
from collections.abc import Iterable, Iterator
from functools import lru_cache
from itertools import count
from operator import length_hint
from types import CodeType, FrameType
from typing import Any, Final, NamedTuple

from supervisor.durable.inferred.block_exits import has_jumped, read_after, used_since
from supervisor.durable.inferred.digests import state_of
from supervisor.runtime.syntax_trees import parse

JUMP: Final = "return"
"""Represents a jump in a list of variable names. It is a keyword, so no variable has this name."""

_SCOPES: Final = (ast.FunctionDef, ast.AsyncFunctionDef, ast.Lambda)
_LOOPS: Final = (ast.For, ast.AsyncFor, ast.While)
_COMPREHENSIONS: Final = (ast.ListComp, ast.SetComp, ast.DictComp, ast.GeneratorExp)
_ENTERS: Final = ("__enter__", "__aenter__")


class _Source(NamedTuple):
    """What the source code says about a block."""

    used: frozenset[str] = frozenset()
    assigned: frozenset[str] = frozenset()
    read_later: frozenset[str] = frozenset()
    jumps: bool = True
    digest: str = ""


class Unwatched:
    """An object that has the same state after a skipped block."""


class BlockWatch:
    """Watches the variables around one block for changes.

    Args:
        frame: The caller of `__enter__`. If that is only a wrapper, the frame of its caller is watched.
        alone: Whether no other branch can change the variables meanwhile.
        handler: The handler's code object. Its arguments are ignored, because no caller sees them afterwards.
    """

    def __init__(self, frame: FrameType, *, alone: bool, handler: CodeType | None) -> None:
        frame = _holder(frame)
        code = frame.f_code
        self._frame = frame
        self._source = source = _source(code, frame.f_lineno)
        self._entered_at = None if source.digest else frame.f_lasti
        if self._entered_at is not None:
            self._source = source = _Source(used=frozenset(frame.f_locals), read_later=frozenset(frame.f_locals))
        passed = () if code is handler else (*code.co_varnames[: code.co_argcount], *code.co_freevars)
        shared = {*code.co_cellvars, *code.co_freevars} if alone else set()  # an inner function may change these
        watched = (source.used | shared) & source.read_later | source.assigned.intersection(code.co_freevars)
        local = frame.f_locals
        self._passed = {name: local[name] for name in passed if name in source.used and name in local}
        self._watched = [name for name in watched if name in local]
        self._before = self._states()

    def _values(self) -> dict[str, object]:
        local = self._frame.f_locals
        values = {**self._passed, **{name: local.get(name) for name in self._watched}}
        return {name: one for name, one in values.items() if not isinstance(one, Unwatched)}

    def _states(self) -> dict[str, str]:
        return {name: state_of(_shown(one)) for name, one in self._values().items()}

    def changes(self, *, failed: bool = False) -> list[str]:
        """Return the block's effects that a replay would miss. Call this while the block is exiting."""
        changed = [name for name, state in self._states().items() if state != self._before.get(name)]
        used = {name: one for name, one in self._values().items() if name in self._source.used and name not in changed}
        changed += [name for name, one in used.items() if _is_iterator(one) and _shown(one) is one]
        if self._entered_at is not None:
            matter = used_since(self._frame, self._entered_at) & {*read_after(self._frame), *self._passed}
            changed = [name for name in changed if name in matter]
        return [JUMP, *changed] if not failed and has_jumped(self._frame) else changed

    @property
    def likely_changes(self) -> list[str]:
        """The variables that the block assigns and later code reads. Release 0.2.0 did not record `changes`."""
        return sorted(self._source.assigned & self._source.read_later)

    def missed(self, changes: Iterable[str]) -> str | None:
        """Return the first of the recorded *changes* that still matters, and that the skipped block did not make."""
        now = self._states()
        same = {name for name, state in self._before.items() if now.get(name) == state}
        return next((name for name in changes if name in same or (name == JUMP and self._source.jumps)), None)


def digest_of_block(frame: FrameType) -> str:
    """A digest of the code in the block that *frame* enters. It tells two blocks of one name apart after a deploy."""
    frame = _holder(frame)
    return _source(frame.f_code, frame.f_lineno).digest


def _holder(frame: FrameType) -> FrameType:
    while frame.f_back is not None and _wraps(frame):
        frame = frame.f_back
    return frame


def _is_iterator(value: object) -> bool:
    return hasattr(type(value), "__next__") or hasattr(type(value), "__anext__")


def _shown(value: Any) -> object:
    """Return a queue's contents or an iterator's position, else *value*. An opaque iterator counts as changed."""
    if isinstance(value, asyncio.Queue | queue.Queue | queue.SimpleQueue):
        return value.qsize(), list(getattr(value, "_queue", getattr(value, "queue", ())))
    if isinstance(value, deque):
        return list(value)
    if not _is_iterator(value):
        return value
    if isinstance(value, io.IOBase) and (value.closed or not value.readable()):
        return None  # writing is a side effect, which a replay is meant to skip
    if isinstance(value, count):
        return repr(value)
    if hasattr(type(value), "__length_hint__"):
        return length_hint(value)
    return getattr(value, "line_num", value)  # of csv


def _wraps(frame: FrameType) -> bool:
    """Whether *frame* only enters a block for its caller."""
    both = (frame, frame.f_back)
    return frame.f_code.co_name in _ENTERS or any(one and one.f_globals.get("__name__") == "contextlib" for one in both)


@lru_cache(256)
def _source(code: CodeType, line: int) -> _Source:
    try:
        module = parse("".join(linecache.getlines(code.co_filename)))
    except (SyntaxError, ValueError):
        return _Source()
    around = [
        one
        for one in ast.walk(module)  # outer nodes come first
        if isinstance(one, (*_SCOPES, *_LOOPS, ast.With, ast.AsyncWith)) and one.lineno <= line <= (one.end_lineno or 0)
    ]
    function = next((one for one in reversed(around) if isinstance(one, _SCOPES)), None)
    block = next((one for one in reversed(around) if isinstance(one, ast.With | ast.AsyncWith)), None)
    if function is None or block is None:
        return _Source()
    end = block.end_lineno or 0
    ways = [[one for one in _names(ast.iter_child_nodes(function)) if one.lineno > end]]
    for loop in around[around.index(function) :]:
        if isinstance(loop, _LOOPS):  # its next round
            again = list(_names([loop.test if isinstance(loop, ast.While) else loop.target, *loop.body]))
            ways.append([one for one in again if one.lineno > end] + again)
    inside = [one for statement in block.body for one in ast.walk(statement)]
    return _Source(
        frozenset(one.id for one in inside if isinstance(one, ast.Name)),
        frozenset(one.id for one in inside if isinstance(one, ast.Name) and isinstance(one.ctx, ast.Store)),
        frozenset(name for way in ways for name in _read_first(way)),
        any(isinstance(one, ast.Return | ast.Break | ast.Continue) for one in inside),
        state_of([ast.dump(one) for one in block.body]),
    )


def _read_first(names: list[ast.Name]) -> list[str]:
    """The variables whose first use among *names* reads them."""
    first = {one.id: one for one in reversed(names)}
    return [name for name, one in first.items() if isinstance(one.ctx, ast.Load)]


def _names(nodes: Iterable[ast.AST]) -> Iterator[ast.Name]:
    """Yield the variable uses in *nodes*, in evaluation order. Inner functions count only as reads."""
    for node in nodes:
        if isinstance(node, ast.Name):
            yield node
        elif isinstance(node, ast.AugAssign) and isinstance(node.target, ast.Name):
            yield ast.copy_location(ast.Name(node.target.id, ast.Load()), node)
            yield from _names([node.value, node.target])
        elif isinstance(node, ast.Assign):
            yield from _names([node.value, *node.targets])
        elif isinstance(node, _COMPREHENSIONS):
            own = {one.id for one in _names(each.target for each in node.generators)}
            yield from (one for one in _names(ast.iter_child_nodes(node)) if one.id not in own)
        elif isinstance(node, _SCOPES):
            own = {one.arg for one in ast.walk(node.args) if isinstance(one, ast.arg)}
            inner = list(_names(ast.iter_child_nodes(node)))
            own |= {one.id for one in inner if isinstance(one.ctx, ast.Store)}
            yield from (one for one in inner if one.id not in own)
        else:
            yield from _names(ast.iter_child_nodes(node))
