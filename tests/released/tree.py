"""The files of a release around this package."""

import ast
import functools
import re
import shutil
import subprocess
from pathlib import Path

from tests.support.service import ROOT

PACKAGES = ("supervisor", "pg_supervisor")
PUBLIC = {"supervisor", *(f"supervisor.{file.stem}" for file in (ROOT / "pg_supervisor").glob("*.py"))}
FOLDERS = ("adapters", "dashboard", "db", "django", "durable", "e2e", "faults", "outbox", "process", "testing", "unit")
"""The others test the release's own benchmarks, deployment files, manual and tools."""
MOVED = {
    "supervisor.db.migrate:migrate": "supervisor.db.schema.migrate:migrate",
    "supervisor.db.roles:names": "supervisor.db.schema.roles:names",
    "supervisor.db:queues": "supervisor.db.queries:queues",
    "supervisor:exit_codes": "supervisor.runtime:exit_codes",
    "supervisor:exits": "supervisor.runtime:exit_codes",
}
"""Internal names that the fixtures import, and that cannot be found by their names alone."""
OF_TODAY = (
    "pyproject.toml",
    "CHANGELOG.md",
    "CONTRIBUTING.md",
    "SECURITY.md",
    "tests/support/gates.py",
    "tests/support/queue.py",
)
"""What the wheel is built from, and fixtures that send the internal statements of a service."""


def unpack(commit: str, root: Path) -> list[str]:
    """Fill *root*, and return the test files that import only public names."""
    archive = subprocess.run(["git", "archive", commit], cwd=ROOT, stdout=subprocess.PIPE, check=True).stdout
    subprocess.run(["tar", "x", "-C", root], input=archive, check=True)
    for name in (*PACKAGES, ".venv"):
        shutil.rmtree(root / name, ignore_errors=True)
        (root / name).symlink_to(ROOT / name)
    for name in OF_TODAY:
        shutil.copy(ROOT / name, root / name)
    tests = sorted(file for folder in FOLDERS for file in (root / "tests" / folder).glob("test_*.py"))
    public = [str(file.relative_to(root)) for file in tests if all(map(_is_public, _imports(file)))]
    for file in (root / "tests").rglob("*.py"):
        _follow_moves(file)
    return public


def patching(root: Path, file: str) -> list[str]:
    """The ids of the tests in *file* that replace something inside of the package."""
    tests = re.findall(r"^(?:async )?def (test_\w+)(.*?)(?=^[\w@]|\Z)", (root / file).read_text(), re.M | re.S)
    return [f"{file}::{name}" for name, body in tests if 'setattr("supervisor.' in body]


@functools.cache
def _imports(file: Path) -> list[ast.ImportFrom]:
    found = (node for node in ast.walk(ast.parse(file.read_text())) if isinstance(node, ast.ImportFrom))
    return [node for node in found if (node.module or "").split(".")[0] == "supervisor"]


def _is_public(node: ast.ImportFrom) -> bool:
    """The exit codes are documented, although their names are not."""
    return node.module in PUBLIC or [one.name for one in node.names] == ["exit_codes"]


def _follow_moves(file: Path) -> None:
    """Let *file* import internal names from where they are now. A public name has to be where it was."""
    lines = file.read_text().split("\n")
    for node in _imports(file):
        places = [_place(node.module or "", one.name) for one in node.names]
        if places != [f"{node.module}:{one.name}" for one in node.names]:
            statements = [
                f"from {place.replace(':', ' import ')} as {name}" if place else f"{name} = None"
                for place, name in zip(places, (one.asname or one.name for one in node.names), strict=True)
            ]
            end = node.end_lineno or node.lineno
            lines[node.lineno - 1 : end] = [" " * node.col_offset + "; ".join(statements), *[""] * (end - node.lineno)]
    file.write_text("\n".join(lines))


def _place(module: str, name: str) -> str | None:
    """Where *name* of *module* is now. None if it is gone: then only the tests that use it fail."""
    old, sources = f"{module}:{name}", _sources()
    if old in MOVED or module in PUBLIC or f"{module}.{name}" in sources or name in sources.get(module, {}):
        return MOVED.get(old, old)
    defining = [one for one, names in sources.items() if names.get(name)]
    nearest = max(defining, key=lambda one: len({*one.split(".")} & {*module.split(".")}), default=None)
    return nearest and f"{nearest}:{name}"


@functools.cache
def _sources() -> dict[str, dict[str, bool]]:
    """The names in each module, and whether the module defines them itself."""
    found = {}
    for file in sorted((ROOT / "supervisor").rglob("*.py")):
        text = file.read_text()
        imported = [one for node in ast.parse(text).body if isinstance(node, ast.ImportFrom) for one in node.names]
        defined = re.findall(r"^(?:class |def |async def )?(\w+)(?:\(|:| =)", text, re.MULTILINE)
        module = ".".join(file.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__")
        found[module] = {one.asname or one.name: False for one in imported} | dict.fromkeys(defined, True)
    return found
