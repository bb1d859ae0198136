"""Decides whether a later suite has a test of a release in the same form, so that it need not run again.

A test consists of its function, and of the helpers, constants and fixtures that it uses, except the shared fixtures
(`HARNESS` in usage.py). Its supervisor also runs handlers, which the test names only in strings: by their kinds, and by
their modules. Each of these definitions is compared by itself, so a new or changed handler concerns only its own tests.

Names of tests, docstrings, and the markers that choose between CI and `make verify` make no difference.
"""

import ast
import copy
import hashlib
import re
from collections import defaultdict
from collections.abc import Collection, Iterable
from functools import cache
from typing import NamedTuple

from tests.released.usage import Suite, nodes_of
from tests.support.selection import NEEDS

_MARKERS = {"release", "completeness", *NEEDS}
_MARKER_IN_DUMP = re.compile(rf"(attr='mark', ctx=Load\(\)\), attr=)'(?:{'|'.join(_MARKERS)})'")
_DEFINITIONS = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)


class Fingerprint(NamedTuple):
    """A hash for each definition of a test."""

    code: frozenset[bytes]
    handlers: frozenset[bytes]


def changed(earlier: dict[str, Fingerprint], later: Iterable[Fingerprint]) -> set[str]:
    """The ids of the *earlier* tests that none of the *later* ones repeats."""
    handlers_by_code = defaultdict(list)
    for fingerprint in later:
        handlers_by_code[fingerprint.code].append(fingerprint.handlers)
    return {test for test, old in earlier.items() if not any(old.handlers <= new for new in handlers_by_code[old.code])}


def fingerprints_of(suite: Suite) -> dict[str, Fingerprint]:
    """The fingerprint of each test function, by its id."""
    by_word = _definitions_by_word(suite)
    hash_of = cache(_hash)

    @cache
    def named_in(node: ast.AST) -> set[ast.AST]:
        strings = (part.value for part in nodes_of(node) if isinstance(getattr(part, "value", None), str))
        words = {word for string in strings for word in (string, *re.findall(r"[\w.-]*\.[\w.-]*", string))}
        return {used for word in words for place in by_word.get(word, ()) for used in suite.reachable(*place)}

    @cache
    def implicit(module: str) -> set[ast.AST]:
        """What applies to each test of *module* without being named."""
        places = [place for place in (module, f"{module.rpartition('.')[0]}.conftest") if place in suite.modules]
        nodes = ((place, node) for place in places for node in _implicit(suite.modules[place].body))
        return {used for place, node in nodes for used in suite.reachable(place, node)}

    fingerprints = {}
    for test, module, node in suite.tests():
        code = suite.reachable(module, node) | implicit(module)
        handlers, pending = set(), code
        while pending := set().union(*map(named_in, pending)) - handlers:
            handlers |= pending
        fingerprints[test] = Fingerprint(frozenset(map(hash_of, code)), frozenset(map(hash_of, handlers)))
    return fingerprints


def _definitions_by_word(suite: Suite) -> dict[str, list[tuple[str, ast.AST]]]:
    """Each handler by its kind and by the prefix in `f"prefix.{name}"`, and all other statements by their module."""
    found = defaultdict(list)
    for name, module in suite.modules.items():
        for node in module.body:
            if kind := _kind_of(node):
                for word in {kind, kind.rpartition(".")[0] + "."} - {"."}:
                    found[word].append((name, node))
            elif not (module.tests or isinstance(node, ast.Import | ast.ImportFrom) or _is_docstring(node)):
                found[name].append((name, node))
    return found


def _kind_of(node: ast.AST) -> str | None:
    """The kind of a handler that runs only if someone enqueues it."""
    for decorator in getattr(node, "decorator_list", ()):
        match decorator:
            case ast.Call(ast.Name("handler" | "workflow"), [ast.Constant(str(kind))], options):
                return None if any(option.arg == "cron" for option in options) else kind
    return None


def _implicit(body: Collection[ast.stmt]) -> Iterable[ast.AST]:
    for node in body:
        match node:
            case ast.Assign([ast.Name("pytestmark")], marks):
                yield from (mark for mark in getattr(marks, "elts", [marks]) if not _is_marker(mark))
            case ast.FunctionDef(decorator_list=[ast.Call(keywords=options)]):
                yield from (node for option in options if option.arg == "autouse")


def _hash(node: ast.AST) -> bytes:
    if isinstance(node, _DEFINITIONS):
        node = copy.copy(node)
        node.name = "" if node.name.startswith("test_") else node.name
        node.body = [statement for statement in node.body if not _is_docstring(statement)]
        node.decorator_list = [decorator for decorator in node.decorator_list if not _is_marker(decorator)]
    return hashlib.sha256(_MARKER_IN_DUMP.sub(r"\1", ast.dump(node)).encode()).digest()


def _is_marker(node: ast.AST) -> bool:
    return isinstance(node, ast.Attribute) and node.attr in _MARKERS


def _is_docstring(node: ast.AST) -> bool:
    return isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)
