"""Finds a variable that the block of a transaction sets, and that the code after the block reads.

In a later run the block does not run. If such a variable has no value, Python raises an error. But if it has one from
before the block, the handler would silently go on with that.

Always true: without the handler's source code, nothing is found.
"""

from __future__ import annotations

import ast
import linecache
from collections.abc import Iterable, Iterator
from functools import lru_cache
from types import CodeType, FrameType

_SCOPES = (ast.FunctionDef, ast.AsyncFunctionDef, ast.Lambda)
_COMPREHENSIONS = (ast.ListComp, ast.SetComp, ast.DictComp, ast.GeneratorExp)


def stale_variable(frame: FrameType) -> str | None:
    """Such a variable that has a value now. *frame* is about to enter the block."""
    names = _passed_on(frame.f_code, frame.f_lineno)
    return next((name for name in names if name in frame.f_locals), None) if names else None


@lru_cache(256)
def _passed_on(code: CodeType, line: int) -> tuple[str, ...]:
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
    set_there = {one.id for one in _names(block.body) if isinstance(one.ctx, ast.Store)}
    first: dict[str, ast.Name] = {}
    for one in _names(ast.iter_child_nodes(function)):
        if one.lineno > (block.end_lineno or 0):
            first.setdefault(one.id, one)
    return tuple(sorted(name for name in set_there if name in first and isinstance(first[name].ctx, ast.Load)))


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
