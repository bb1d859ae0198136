"""Which test functions may read a file, found from their source.

A test reads its own module, the modules that are imported on the way, and the paths (paths.py) in each definition that
it uses: its helpers, constants and fixtures, and the modules that its strings name. A test that starts pytest also
reads what the tests in those paths read.

Always true: where the source leaves a doubt, the test counts as a reader. Only the two lists below overrule
that. Review an entry when you change its code.
"""

import ast
import posixpath
import re
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from fnmatch import fnmatchcase
from functools import cache, partial
from pathlib import Path
from typing import Final, NamedTuple

from tests.verify import paths

NOT_THE_WHOLE_TREE: Final = frozenset((
    # These pack the pages into a clone or an image, from which a test installs the package. They look at none of them.
    "tests/support/packages.py::repository",
    "tests/deploy/stack.py::clean_copy",
    # These read only below deploy/.
    "tests/deploy/shipped.py::COMPONENTS",
    "tests/deploy/shipped.py::OVERLAYS",
    "tests/deploy/shipped.py::_with_component",
    "tests/deploy/shipped.py::kustomized",
    # These need the root only for the product, or as the place from which a program starts.
    "bench/drawn.py::_measure",
    "bench/limited.py::main",
    "bench/peers/env.py::_python",
    "bench/tools/machine.py::_commit",
    "bench/versus.py::main",
    "bench/waiting_jobs.py::_buffers",
    "bench/waiting_jobs.py::main",
    "tests/celery/compare/sides.py::Side",
    "tests/celery/test_beat.py::test_redbeat_fires_and_frees_its_lock_for_the_next_supervisor",
    "tests/chaos/neighbours.py::main",
    "tests/deploy/test_systemd.py::manager",
    "tests/e2e/test_beside_supervisord.py::Machine",
    "tests/pictures/test_pictures.py::test_the_screenshots_show_an_incident_and_nothing_of_this_machine",
    "tests/support/forking.py::in_new_interpreter",
    "tests/support/packages.py::lend_bytecode",
    "tests/support/warm/__init__.py::Popen",
    "tests/upgrade/releases.py::_edited_migrations",
    "tests/upgrade/test_agents.py::test_agents_go_on_where_the_previous_release_left_them",
    "tests/upgrade/test_begun_workflows.py::test_workflows_that_the_other_release_has_begun_end_as_they_do_in_memory",
    "tests/upgrade/test_compensating_sagas.py::test_each_effect_is_reversed_once_and_before_the_retry",
    "tests/upgrade/test_own_fields.py::test_a_failure_handler_continues_in_the_other_release",
))  # fmt: skip
"""Definitions that pass the root on, and yet read no page, test file or benchmark that they do not name."""
ONLY_NAMING: Final = frozenset((
    "bench/suite.py::arguments",  # the page that `make bench-all` writes; tests name another
    "bench/suite.py::HELP",
    "tests/support/pages.py::examples",  # its caller names the page
    "tests/support/logins.py::PAGE",  # changes.py treats its part of the page as shared code
    "tests/support/logins.py::as_documented",
    "tests/support/order.py",
    "tests/support/second_try.py::ONE_TRY",
    "tests/support/selection.py::entries",
    "tests/support/skips.py::REMEDY",
    "tests/support/warm/__init__.py::_PACKAGES",
    "tests/support/warm/forks.py::_STARTS_OTHERS",
    "tests/upgrade/releases.py::_copy",  # these two link tests/ into another tree
    "tests/upgrade/releases.py::_unpack",
    "tests/verify/test_runner.py::Project",  # these two fill a project of their own
    "tests/verify/test_runner.py::with_pages",
    *(f"tests/verify/{name}.py" for name in ("__main__", "changes", "parts", "paths", "readers", "voided")),
))  # fmt: skip
"""Definitions and files that do not read the paths in their source."""

_FUNCTIONS: Final = (ast.FunctionDef, ast.AsyncFunctionDef)
_PLAIN: Final = re.compile(r"fixture|cache|contextmanager|dataclass")
"""Any other decorator may register its function, as `handler` does, which then runs without being named."""


class Definition(NamedTuple):
    """A name at the top of a file. The name "" stands for what takes effect by the import alone."""

    file: str
    name: str


def sources_of(root: Path) -> dict[str, str]:
    """The text of each Python file that tests can use, apart from the product and the examples."""
    files = (file for top in paths.TOPS if top != "docs" for file in (root / top).rglob("*.py"))
    return {file.relative_to(root).as_posix(): file.read_text(encoding="utf-8") for file in files}


def matches(file: str, pattern: str) -> bool:
    """Whether *pattern* names *file*, a directory above it, its module, or something in that module."""
    is_module = file.endswith(".py") and f"{pattern}/".startswith(f"{file.removesuffix('.py')}/")
    if "*" not in pattern and "?" not in pattern and "[" not in pattern:
        return is_module or f"{file}/".startswith(f"{pattern}/")
    return fnmatchcase(file, pattern) or fnmatchcase(file, f"{pattern}/*")


class Readers:
    """The tests in *sources*, which has the text of each Python file by its path."""

    def __init__(self, sources: Mapping[str, str]) -> None:
        self._statements: dict[str, dict[str, list[ast.stmt]]] = {file: defaultdict(list) for file in sources}
        self._imports: dict[str, dict[str, set[str]]] = {file: defaultdict(set) for file in sources}
        for file, text in sources.items():
            self._parse(file, text)
        self._users: dict[Definition, set[Definition]] = defaultdict(set)
        self._reading: dict[str, set[Definition]] = defaultdict(set)
        self._path_of = cache(self._path_of)
        self._strings_in = cache(self._strings_in)
        self._is_fixture = cache(self._is_fixture)
        self._files_in = cache(self._files_in)
        for file, statements in self._statements.items():
            for name in list(statements):
                self._link(Definition(file, name))
        self.tests = {
            f"{file}::{name}"
            for file in filter(_is_test_file, sources)
            for name in self._statements[file]
            if name.startswith(("test", "Test"))
        }

    def of(self, changed: Collection[str]) -> set[str]:
        """The ids of the test functions that may read one of the files *changed*."""
        patterns = (pattern for pattern in self._reading if any(matches(file, pattern) for file in changed))
        pending = [one for pattern in patterns for one in self._reading[pattern]]
        found = set(pending)
        for one in pending:
            pending += self._users[one] - found
            found |= self._users[one]
        return self.tests.intersection(map("::".join, found))

    def _parse(self, file: str, text: str) -> None:
        statements, imports = self._statements[file], self._imports[file]
        statements[""] = []
        module = ast.parse(text, file)
        for statement in module.body:
            for name in _names_of(statement):
                statements[name].append(statement)
        for node in ast.walk(module):
            if isinstance(node, ast.Import):
                for alias in node.names:
                    top = alias.name.partition(".")[0]
                    imports[alias.asname or top].add((alias.name if alias.asname else top).replace(".", "/"))
                    imports[""].add(alias.name.replace(".", "/"))
            elif isinstance(node, ast.ImportFrom):
                base = posixpath.normpath(file + "/.." * node.level) if node.level else ""
                for alias in node.names:
                    target = posixpath.join(base, *(node.module or "").split("."), alias.name)
                    imports[alias.asname or alias.name].add(target)
                    imports[""].add(target)

    def _link(self, one: Definition) -> None:
        """Note what *one* reads itself, and which definitions it uses."""
        file, name = one
        statements, lookup = self._statements[file][name], partial(self._lookup, file)
        used, reads = {Definition(file, "")}, {file}
        if not name:
            modules = {module for target in self._imports[file][""] for module in _modules_on_the_way(target)}
            modules.update(_modules_on_the_way(posixpath.dirname(file)), _conftests(file))
            reads |= modules
            used.update(Definition(module, "") for module in modules if module in self._statements)
        used.update(self._named_by(file, name))
        named = {pattern for statement in statements for pattern in paths.read_by(statement, file, lookup)}
        if self._path_of(one) or not ONLY_NAMING.isdisjoint((file, f"{file}::{name}")):
            named = set()  # a constant path is read where it is used
        elif f"{file}::{name}" in NOT_THE_WHOLE_TREE:
            named -= {paths.EVERYTHING}
        for pattern in named:
            reads.add(pattern)
            used.update(self._run_by(pattern, one))
        for pattern in reads:
            self._reading[pattern].add(one)
        for other in used:
            self._users[other].add(one)

    def _run_by(self, pattern: str, one: Definition) -> Iterator[Definition]:
        """What *one* may run, as it names *pattern*. Only pytest runs the tests of a directory or of a wildcard."""
        has_pytest = "pytest" in self._strings_in(one.file)
        if has_pytest or ("*" not in pattern and pattern != "tests"):
            for file in self._files_in(pattern):
                is_named = pattern.startswith(file.removesuffix(".py"))
                if not _is_test_file(file) or (file != one.file and (has_pytest or is_named)):
                    yield from (Definition(file, name) for name in self._statements[file])

    def _files_in(self, pattern: str) -> list[str]:
        could_be_ours = pattern != paths.EVERYTHING and pattern.startswith((*paths.TOPS, "*"))
        return [file for file in self._statements if matches(file, pattern)] if could_be_ours else []

    def _strings_in(self, file: str) -> set[object]:
        statements = (statement for found in self._statements[file].values() for statement in found)
        return {node.value for one in statements for node in ast.walk(one) if isinstance(node, ast.Constant)}

    def _named_by(self, file: str, name: str) -> Iterator[Definition]:
        """The definitions behind the names in a definition. An argument or a string may name a fixture."""
        pending: list[ast.AST] = [*self._statements[file][name]]
        for node in pending:
            if dotted := _dotted(node):
                yield from self._resolve(file, *dotted)
                continue
            pending += ast.iter_child_nodes(node)
            if isinstance(node, ast.alias) and name:
                yield from self._resolve(file, node.asname or node.name)
            word = node.arg if isinstance(node, ast.arg) else node.value if isinstance(node, ast.Constant) else None
            if isinstance(word, str) and word.isidentifier():
                for place in filter(self._statements.__contains__, (file, *_conftests(file))):
                    yield from filter(self._is_fixture, self._resolve(place, word))

    def _resolve(
        self, file: str, name: str, *attributes: str, seen: tuple[Definition, ...] = ()
    ) -> Iterator[Definition]:
        """The definitions that a dotted name in *file* stands for. A module alone stands for all that it has."""
        if (here := Definition(file, name)) in seen:
            return
        if name in self._statements[file]:
            yield here
        for target in self._imports[file].get(name, ()):
            parts = [*target.split("/"), *attributes]
            for length in range(len(parts), 0, -1):
                path = "/".join(parts[:length])
                if module := next(filter(self._statements.__contains__, (f"{path}.py", f"{path}/__init__.py")), None):
                    if parts[length:] and not parts[length].startswith("__"):
                        yield from self._resolve(module, *parts[length:], seen=(*seen, here))
                    else:
                        yield from (Definition(module, other) for other in self._statements[module])
                    break

    def _is_fixture(self, one: Definition) -> bool:
        return any(
            "fixture" in text for statement in self._statements[one.file][one.name] for text in _marks(statement)
        )

    def _lookup(self, file: str, node: ast.expr) -> str | None:
        if not (dotted := _dotted(node)):
            return None
        found = {self._path_of(one) for one in self._resolve(file, *dotted) if one.name == dotted[-1]} - {None}
        return "." if len(found) > 1 else next(iter(found), None)

    def _path_of(self, one: Definition) -> str | None:
        """The path that a constant stands for."""
        match self._statements[one.file].get(one.name):
            case [ast.Assign([ast.Name()], given) | ast.AnnAssign(ast.Name(), _, ast.expr() as given)]:
                if f"{one.file}::{one.name}" not in ONLY_NAMING:
                    return paths.value(given, one.file, partial(self._lookup, one.file))
        return None


def _names_of(statement: ast.stmt) -> set[str]:
    """The names that *statement* defines, with "" if it also takes effect without being named."""
    if isinstance(statement, (*_FUNCTIONS, ast.ClassDef)):
        is_implicit = statement.name.startswith(("pytest_", "setup_", "teardown_")) or (
            not statement.name.startswith(("test", "Test"))
            and any("autouse" in mark or not _PLAIN.search(mark) for mark in _marks(statement))
        )
        return {statement.name, ""} if is_implicit else {statement.name}
    if isinstance(statement, ast.Import | ast.ImportFrom):
        return {name for alias in statement.names if (name := alias.asname or alias.name).startswith(("test_", "Test"))}
    nodes = list(ast.walk(statement))
    local = {part for node in nodes if isinstance(node, ast.comprehension) for part in ast.walk(node.target)}
    names = {node.id for node in {*nodes} - local if isinstance(node, ast.Name) and type(node.ctx) is ast.Store}
    names.update(node.name for node in nodes if isinstance(node, (*_FUNCTIONS, ast.ClassDef)))
    is_plain = (
        isinstance(statement, ast.Assign | ast.AnnAssign) and names and not any(n.startswith("pytest") for n in names)
    )
    return names if is_plain else names | {""}


def _marks(statement: ast.stmt) -> list[str]:
    return [ast.unparse(decorator) for decorator in getattr(statement, "decorator_list", ())]


def _dotted(node: ast.AST) -> tuple[str, ...]:
    if isinstance(node, ast.Attribute):
        return (*base, node.attr) if (base := _dotted(node.value)) else ()
    return (node.id,) if isinstance(node, ast.Name) else ()


def _modules_on_the_way(target: str) -> Iterator[str]:
    """The files that an import of *target* may run, whether or not they exist."""
    while target.startswith(paths.TOPS):
        yield from (f"{target}.py", f"{target}/__init__.py")
        target = posixpath.dirname(target)


def _conftests(file: str) -> Iterator[str]:
    while (file := posixpath.dirname(file)).startswith("tests"):
        yield f"{file}/conftest.py"


def _is_test_file(file: str) -> bool:
    name = posixpath.basename(file)
    return file.startswith("tests/") and (name.startswith("test_") or name.endswith("_test.py"))
