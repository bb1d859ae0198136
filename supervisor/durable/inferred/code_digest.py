"""Detects whether a handler's code has changed since a step was recorded.

The digest has three parts: the loaded functions, the files of the handler's module and of the application modules that
it imports, and the statements in those files. The last part ignores comments, docstrings and formatting. Release 0.3.0
writes and reads only the first two.

Changes: nothing. It reads the bytecode and source files of the handler's module and the application modules it imports.

For: handlers that use steps, are not strict, and have no `version`.

Why: a replay that diverges from the recorded steps may continue after a deploy, but must stop if the code is the same.

Without it: the code counts as changed only when the handler's `version` changes.

Elsewhere: what a run may do after a change (journal/journal.py, stuck.py).
"""

from __future__ import annotations

import ast
import inspect
import sys
from collections.abc import Callable, Iterator
from functools import lru_cache
from importlib.machinery import PathFinder
from importlib.util import resolve_name
from pathlib import Path
from types import CodeType, FunctionType, ModuleType
from typing import Any

from supervisor.durable.inferred.digests import text_of
from supervisor.durable.journal.origin import OUT_OF_TURN, hash_of
from supervisor.patches import Patch
from supervisor.runtime.libraries import is_library
from supervisor.runtime.syntax_trees import parse

patch = Patch(__name__)


def is_same_code(stored: str, code: str) -> bool:
    """Return whether a step with the digest *stored* was recorded by the current *code*."""
    stored = stored.removesuffix(OUT_OF_TURN)
    return code.startswith(stored) or "" != stored[12:] == code[12:18]


@lru_cache(1024)
def code_of(handler: Callable[..., Any]) -> str:
    """A digest of the module of *handler*, and of the application's modules that this one uses."""
    home = sys.modules.get(getattr(handler, "__module__", ""))
    modules = {} if home is None else {home.__name__: home}
    package = "" if home is None else home.__name__.partition(".")[0]
    for one in list(vars(home).values()) if home is not None else ():
        kind = type(one)
        module = (
            one if kind is ModuleType else sys.modules.get(one.__module__) if kind in (FunctionType, type) else None
        )
        if module is not None and not is_library(vars(module), package):
            modules[module.__name__] = module
    codes = [code for name in sorted(modules) for code in _codes_in(modules[name], name)]
    own = getattr(inspect.unwrap(handler), "__code__", None)
    names = {*modules, *(() if home is None else _imports(_source(_file_of(home.__name__)), home.__package__))}
    files = [(name, _file_of(name)) for name in sorted(names)]
    sources = [_source(path) for name, path in files if not is_library({"__name__": name, "__file__": path}, package)]
    functions = "".join(map(_code_text, codes if own is None else [own, *codes]))
    has_source = home is not None and bool(_source(_file_of(home.__name__)))
    statements = f"{getattr(own, 'co_qualname', '')} {'' if has_source else functions} {[*map(_statements, sources)]}"
    return "".join(hash_of(text)[:6] for text in (functions, b"".join(sources).decode("latin-1"), statements))


@lru_cache(256)
def _statements(source: bytes) -> str:
    """Return a digest of the statements in *source*, ignoring comments, docstrings and formatting."""
    try:
        tree = parse(source)
    except (SyntaxError, ValueError):  # the file is being edited, and is not what was loaded
        return hash_of(source.decode("latin-1"))
    for node in ast.walk(tree):
        if isinstance(body := getattr(node, "body", None), list):
            body[:] = [one for one in body if not (isinstance(one, ast.Expr) and isinstance(one.value, ast.Constant))]
    return hash_of(ast.dump(tree))


def _codes_in(holder: Any, module: str, depth: int = 0) -> Iterator[CodeType]:
    for one in list(vars(holder).values()):
        if type(one) is FunctionType and one.__module__ == module:
            yield getattr(inspect.unwrap(one), "__code__", one.__code__)
        elif issubclass(type(one), type) and one.__module__ == module and not depth:
            yield from _codes_in(one, module, depth + 1)


def _code_text(code: CodeType) -> str:
    constants = [_code_text(one) if isinstance(one, CodeType) else text_of(one) for one in code.co_consts]
    return f"{code.co_code.hex()}{code.co_names}{constants}"


def _file_of(name: str) -> str | None:
    """The file of the module *name*, whether or not it is imported yet. This imports nothing."""
    if (module := sys.modules.get(name)) is not None:
        return getattr(module, "__dict__", {}).get("__file__")
    parts, path, file = name.split("."), None, None
    for end in range(1, len(parts) + 1):
        if (module := sys.modules.get(".".join(parts[:end]))) is not None:
            path = getattr(module, "__dict__", {}).get("__path__", [])
        elif (spec := PathFinder.find_spec(parts[end - 1], path)) is not None:
            path, file = list(spec.submodule_search_locations or ()), spec.origin
        else:
            return None
    return file


def _source(path: str | None) -> bytes:
    """Read a module's source. Empty if it is unreadable, as in an archive, in which case only functions count."""
    try:
        return Path(path).read_bytes() if path is not None and path.endswith(".py") else b""
    except OSError:
        return b""


@lru_cache(64)
def _imports(source: bytes, package: str | None) -> list[str]:
    """Return the names that *source* imports, including inside functions. Not all of them are modules."""
    try:
        nodes = list(ast.walk(parse(source)))
    except (SyntaxError, ValueError):  # the file is being edited, and is not what was loaded
        return []
    found = [one.name for node in nodes if isinstance(node, ast.Import) for one in node.names]
    for node in nodes:
        if isinstance(node, ast.ImportFrom) and node.level <= (package.count(".") + 1 if package else 0):
            module = resolve_name("." * node.level + (node.module or ""), package)
            found += [module, *(f"{module}.{one.name}" for one in node.names)]
    return found


@patch.probe
def _sees_a_change() -> bool:
    return _code_text(compile("a + b", "", "eval")) != _code_text(compile("a - b", "", "eval"))
