"""Finds the tests that use a definition of the suite, by reading their source.

A test uses what its own body names, and what its fixtures and helper functions use in turn. A class of tests
counts as one test function.
"""

import ast
from collections import defaultdict
from collections.abc import Iterator, Mapping

HARNESS = {
    "tests.conftest",
    *(f"tests.support.{name}" for name in ("database", "gates", "logins", "queue", "roles", "servers", "service")),
    "tests.support.warm",
    "tests.upgrade.releases",
}
"""These modules start servers and processes for nearly every test, so what they use does not count."""

_FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)
_SKIPPED_FIELDS = {"annotation", "returns", "ctx", "lineno", "end_lineno", "col_offset", "end_col_offset"}


class Module:
    """The definitions and imports of one file."""

    def __init__(self, source: str) -> None:
        self.definitions: dict[str, list[ast.AST]] = defaultdict(list)
        self.imports: dict[str, tuple[str, str]] = {}
        self.tests: dict[str, ast.AST] = {}
        self.body = ast.parse(source).body
        for node in self.body:
            self.imports |= _imported(node)
            if isinstance(node, (*_FUNCTIONS, ast.ClassDef)):
                self.definitions[node.name].append(node)
                if node.name.startswith(("test_", "Test")):
                    self.tests[node.name] = node
            elif isinstance(node, ast.Assign | ast.AnnAssign):
                for name in nodes_of(node):
                    if isinstance(name, ast.Name) and isinstance(name.ctx, ast.Store):
                        self.definitions[name.id].append(node)


class Suite:
    """The tests. *sources* has the text of each Python file by its path."""

    def __init__(self, sources: Mapping[str, str]) -> None:
        self.modules = {_module_name(path): Module(text) for path, text in sources.items()}
        self._files = [path for path in sources if path.rpartition("/")[2].startswith("test_")]
        self._direct: dict[ast.AST, list[tuple[str, ast.AST]]] = {}

    def tests(self) -> Iterator[tuple[str, str, ast.AST]]:
        """The id, the module and the definition of each test function."""
        for path in self._files:
            module = _module_name(path)
            yield from ((f"{path}::{name}", module, node) for name, node in self.modules[module].tests.items())

    def tests_that_use(self, module: str, name: str) -> list[str]:
        """The ids of the test functions that use this definition of the suite, directly or not."""
        wanted = set(self.modules[module].definitions[name])
        return [test for test, place, node in self.tests() if wanted & self.reachable(place, node)]

    def reachable(self, module: str, node: ast.AST) -> set[ast.AST]:
        """*node* and the definitions that it uses, directly or not, except those of HARNESS."""
        pending, seen = [(module, node)], set()
        while pending:
            module, node = pending.pop()
            if node not in seen and module not in HARNESS:
                seen.add(node)
                if node not in self._direct:
                    self._direct[node] = self._read(module, node)
                pending += self._direct[node]
        return seen

    def _read(self, module: str, node: ast.AST) -> list[tuple[str, ast.AST]]:
        """The definitions of the suite that *node* itself refers to."""
        paths, imports = _uses(node)
        definitions = []
        for path in paths:
            where, name, *_ = self._resolve(*imports.get(path[0], (module, path[0])), *path[1:])
            if where in self.modules:
                definitions += [(where, one) for one in self.modules[where].definitions.get(name, [])]
        for fixture in _fixtures(node):
            definitions += self._fixture(module, fixture)
        return definitions

    def _resolve(self, module: str, name: str, *rest: str) -> tuple[str, ...]:
        """Follow a dotted name through the suite's imports."""
        if rest and f"{module}.{name}" in self.modules:
            return self._resolve(f"{module}.{name}", *rest)
        origin = self.modules[module].imports.get(name) if module in self.modules else None
        return self._resolve(*origin, *rest) if origin and origin != (module, name) else (module, name, *rest)

    def _fixture(self, module: str, name: str) -> list[tuple[str, ast.AST]]:
        for place in (module, f"{module.rpartition('.')[0]}.conftest"):
            where, own_name = self._resolve(place, name)
            nodes = self.modules[where].definitions.get(own_name, []) if where in self.modules else []
            if fixtures := [(where, node) for node in nodes if _is_fixture(node)]:
                return fixtures
        return []


def _uses(root: ast.AST) -> tuple[set[tuple[str, ...]], dict[str, tuple[str, str]]]:
    """The dotted global names in *root*, and its own imports."""
    paths, local, imports = set(), set(), {}
    for node in nodes_of(root):
        if isinstance(node, ast.arg):
            local.add(node.arg)
        elif isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
            local.add(node.id)
        elif isinstance(node, (ast.Name, ast.Attribute)):
            paths.add(_path(node))
        elif isinstance(node, ast.ImportFrom):
            imports |= _imported(node)
    return {path for path in paths if path[0] not in local}, imports


def nodes_of(root: ast.AST) -> list[ast.AST]:
    """Like `ast.walk`, but without annotations, and faster."""
    found = [root]
    for node in found:
        for field, value in vars(node).items():
            if field not in _SKIPPED_FIELDS:
                if type(value) is list:
                    found += [one for one in value if isinstance(one, ast.AST)]
                elif isinstance(value, ast.AST):
                    found.append(value)
    return found


def _path(node: ast.AST) -> tuple[str, ...]:
    if isinstance(node, ast.Attribute):
        return (*_path(node.value), node.attr)
    return (node.id if isinstance(node, ast.Name) else "",)


def _imported(node: ast.AST) -> dict[str, tuple[str, str]]:
    """The module and the name behind each name that *node* imports."""
    if not isinstance(node, ast.ImportFrom):
        return {}
    return {one.asname or one.name: (node.module or "", one.name) for one in node.names}


def _fixtures(node: ast.AST) -> list[str]:
    if isinstance(node, _FUNCTIONS) and (node.name.startswith("test_") or _is_fixture(node)):
        return [one.arg for one in node.args.args]
    return []


def _is_fixture(node: ast.AST) -> bool:
    return isinstance(node, _FUNCTIONS) and any("fixture" in ast.unparse(one) for one in node.decorator_list)


def _module_name(path: str) -> str:
    return path.removesuffix(".py").removesuffix("/__init__").replace("/", ".")
