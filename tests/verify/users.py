"""Finds the tests, the make targets and the files of the product that use an area, by reading their source.

A file uses an area if it names the area or one of its entrances, or if it refers to a file that uses the area. It
refers to the modules, scripts, pages and examples that it names, in an import or in a string, and to its conftest.py.
Docstrings, lines of comments and the prose of a page do not count. A doubtful case counts as a use.
"""

import ast
import re
from collections.abc import Iterator
from fnmatch import filter as matching
from functools import cached_property
from pathlib import Path, PurePosixPath
from typing import Final

from tests.verify.areas import Area

_USERS: Final = ("tests/**/*.py", "bench/**/*.py", "scripts/*.*", "README.md", "docs/**/*.md", "docs/examples/**/*.py")
_PRODUCT: Final = ("supervisor/**/*.py", "pg_supervisor/**/*.py", "handlers/**/*.py")
_MODULE: Final = re.compile(r"""\b(?:pg_)?((?:tests|bench|supervisor)(?:\.\w+)+|bench(?=["' ]))""")
_FROM: Final = re.compile(r"\bfrom ([\w.]+) import (\([^)]*\)|.*)")
_PATH: Final = re.compile(r"(?<![\w/*.-])(?:[\w/*-]+\.(?:py|sh|md)\b|tests/[\w/]+(?![\w/.]))")
_EXAMPLE: Final = re.compile(r"(?<!\[\")\bexamples[/\"' ]+(\w*)")


def without_remarks(name: str, text: str) -> str:
    """The code in the file *name*."""
    if name.endswith(".md"):
        return "\n".join(re.split(r"(?m)^ *```.*", text)[1::2])
    lines = text.split("\n")
    pending: list[ast.AST] = [ast.parse(text, name)] if name.endswith(".py") else []
    for node in pending:
        if isinstance(node, ast.Module | ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef):
            pending += node.body
        elif isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant) and node.end_lineno:
            lines[node.lineno - 1 : node.end_lineno] = [""] * (node.end_lineno - node.lineno + 1)
    return "\n".join(line for line in lines if not line.lstrip().startswith("#"))


def module_files(code: str) -> set[str]:
    """Each file that could be run if the modules that *code* names are imported or started."""
    imported = (f"{package}.{name}" for package, names in _FROM.findall(code) for name in re.findall(r"[\w*]+", names))
    files = set()
    for module in set(_MODULE.findall(" ".join([_FROM.sub(r"\2", code), *imported]))):
        path = PurePosixPath(*module.split("."))
        files.add(f"{path}/__main__.py")
        files |= {f"{part}{end}" for part in (path, *path.parents[:-1]) for end in (".py", "/__init__.py")}
    return files


def recipes(root: Path) -> dict[str, str]:
    """The commands of each make target."""
    return dict(re.findall(r"(?m)^([\w-]+):.*\n((?:\t.*\n)+)", (root / "Makefile").read_text(encoding="utf-8")))


class Sources:
    """The files in *root*."""

    def __init__(self, root: Path) -> None:
        self._root = root

    def users(self, area: Area) -> set[str]:
        """The files that use *area* or belong to its tests, and the commands that do, such as `make forms`."""
        names = {name for name in self._code if not name.startswith(area.harness)}
        found = {name for name in names if area.contains(name) or area.is_named_in(self._code[name])}
        while more := {name for name in names - found if self._references[name] & found}:
            found |= more
        return found

    def entrances(self, area: Area) -> set[str]:
        """The files of the product outside *area* that refer to one of its modules."""
        own = set(filter(area.contains, self._product))
        return {
            name
            for name, text in self._product.items()
            if name not in own
            and any(PurePosixPath(code).name in text for code in area.code)  # parsing each file would take long
            and own & module_files(without_remarks(name, text))
        }

    @cached_property
    def _product(self) -> dict[str, str]:
        return dict(self._read(_PRODUCT))

    @cached_property
    def _code(self) -> dict[str, str]:
        code = {name: without_remarks(name, text) for name, text in self._read(_USERS)}
        return code | {f"make {target}": recipe for target, recipe in recipes(self._root).items()}

    @cached_property
    def _references(self) -> dict[str, set[str]]:
        return {name: set(self._referred_to(name, code)) for name, code in self._code.items()}

    def _referred_to(self, name: str, code: str) -> Iterator[str]:
        place = PurePosixPath(name)
        if place.suffix == ".md":
            return
        yield from module_files(code)
        if place.name.startswith("test_"):
            yield from (f"{folder}/conftest.py" for folder in place.parents)
        for example in set(_EXAMPLE.findall(code)):
            yield from matching(self._code, f"docs/examples/{example}*")
        for path in set(_PATH.findall(code)):
            for whole in (path, f"{place.parent}/{path}", f"docs/{path}"):
                if "." not in path:
                    yield from matching(self._code, f"{whole.rstrip('/')}/*")
                else:
                    yield from matching(self._code, whole) if "*" in path and "test" in path else [whole]

    def _read(self, patterns: tuple[str, ...]) -> Iterator[tuple[str, str]]:
        for file in (file for pattern in patterns for file in self._root.glob(pattern)):
            yield file.relative_to(self._root).as_posix(), file.read_text(encoding="utf-8")
