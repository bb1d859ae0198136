"""What a later run misses because it skips the block of a transaction.

A variable that the block sets has no value then, and Python raises an error. Two other things would go unnoticed: a
variable that has a value from before the block, and a `return`, `break` or `continue` that has left the block.

Always true: without the handler's source code, no variable is found.

Elsewhere: what follows from them (transaction.py).
"""

from __future__ import annotations

import ast
import dis
import linecache
from collections.abc import Iterable, Iterator
from functools import lru_cache
from itertools import dropwhile
from types import CodeType, FrameType
from typing import Any, Final

_SCOPES: Final = (ast.FunctionDef, ast.AsyncFunctionDef, ast.Lambda)
_COMPREHENSIONS: Final = (ast.ListComp, ast.SetComp, ast.DictComp, ast.GeneratorExp)
_CHANGES: Final = frozenset({"append", "extend", "insert", "add", "update", "setdefault", "pop", "remove", "clear"})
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


def stale_variable(frame: FrameType) -> str | None:
    """A variable that has a value now, that the block changes, and that is read after it. *frame* enters the block."""
    names = _passed_on(frame.f_code, frame.f_lineno)
    for name, by_method in names:
        if name in frame.f_locals and (not by_method or isinstance(frame.f_locals[name], list | dict | set)):
            return name
    return None


@lru_cache(256)
def _passed_on(code: CodeType, line: int) -> tuple[tuple[str, bool], ...]:
    """Those variables, each with whether the block only calls a method that may change it."""
    try:
        module = ast.parse("".join(linecache.getlines(code.co_filename)))
    except (SyntaxError, ValueError):
        return ()
    functions = [one for one in ast.walk(module) if isinstance(one, _SCOPES) and _spans(one, line)]
    blocks = [
        one for one in ast.walk(module) if isinstance(one, ast.With | ast.AsyncWith) and one.lineno <= line
        and line <= (one.items[-1].context_expr.end_lineno or 0)
    ]  # fmt: skip
    if not functions or not blocks:
        return ()
    function, block = max(functions, key=lambda one: one.lineno), blocks[-1]
    conns = {one.id for item in block.items if item.optional_vars for one in _names([item.optional_vars])}
    skipped = list(dropwhile(lambda line: conns.isdisjoint(one.id for one in _names([line])), block.body))
    set_there = dict(sorted((found for line in skipped for found in _changed(line)), reverse=True))
    first: dict[str, ast.Name] = {}
    for one in _names(ast.iter_child_nodes(function)):
        if one.lineno > (block.end_lineno or 0):
            first.setdefault(one.id, one)
    return tuple(one for one in set_there.items() if one[0] in first and isinstance(first[one[0]].ctx, ast.Load))


def _changed(statement: ast.stmt) -> Iterator[tuple[str, bool]]:
    """The variables that *statement* changes, each with whether that is only by a method."""
    yield from ((one.id, False) for one in _names([statement]) if isinstance(one.ctx, ast.Store))
    for one in ast.walk(statement):
        if isinstance(one, ast.Attribute | ast.Subscript) and isinstance(one.value, ast.Name):
            name = one.attr if isinstance(one, ast.Attribute) else None
            if isinstance(one.ctx, ast.Store) and name != "value":
                yield one.value.id, False
            elif name in _CHANGES:
                yield one.value.id, True


def _spans(node: ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda, line: int) -> bool:
    return node.lineno <= line <= (node.end_lineno or 0)


def _names(nodes: Iterable[ast.AST]) -> Iterator[ast.Name]:
    """The uses of variables in *nodes*, in the order in which Python comes to them. Inner functions are left out."""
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
        elif not isinstance(node, _SCOPES):
            yield from _names(ast.iter_child_nodes(node))
