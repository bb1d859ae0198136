"""The files of a release around this package."""

import ast
import re
import shutil
import subprocess
from pathlib import Path

from tests.released import rewordings
from tests.released.exceptions import EDITS, QUOTED_OUTPUT, of_release
from tests.released.names import ROOT, place, with_from_imports

PACKAGES = ("supervisor", "pg_supervisor")
OF_TODAY = (
    "pyproject.toml",
    "CHANGELOG.md",
    "CONTRIBUTING.md",
    "SECURITY.md",
    "tests/support/gates.py",
    "tests/support/queue.py",
)
"""What the wheel is built from, and fixtures that send the internal statements of a service."""
GONE = "__import__('unittest.mock').mock.MagicMock()"
"""Lets a file be imported that uses a removed name, as in a decorator. The tests that use the name are left out."""

_MIGRATE = "migrate(server.conninfo(making), schema=SCHEMA)"
_PREPARE = (  # a test may run the fixture in the tree of a still earlier release, which has no plugin
    '__import__("importlib.util").util.find_spec("released_plugin")'
    ' and __import__("released_plugin").prepare(server.conninfo(making))'
)
_IMPORT = re.compile(r"^( *)from (supervisor(?:\.\w+)*) import (?:\([^)]*\)|[\w, ]*\w(?=$| +#))", re.MULTILINE)


def unpack(release: str, commit: str, root: Path, old_package: Path) -> None:
    """Fill *root* with the release's files, except for its package, which goes into *old_package*."""
    root.mkdir()
    old_package.mkdir()
    subprocess.run(["tar", "x", "-C", root], input=_git("archive", commit), check=True)
    for name in (*PACKAGES, ".venv"):
        if (root / name).exists():
            (root / name).rename(old_package / name)
        (root / name).symlink_to(ROOT / name)
    for name in OF_TODAY:
        shutil.copy(ROOT / name, root / name)
    shutil.copy(Path(__file__).with_name("plugin.py"), root / "released_plugin.py")
    _share_history(root)
    edits = {"tests/support/database.py": (_MIGRATE, f"{_PREPARE}; {_MIGRATE}")} | of_release(release, EDITS)
    new_wording = rewordings.listed()
    for file in (root / "tests").rglob("*.py"):
        text, pairs = file.read_text(), edits.get(str(file.relative_to(root)), ())
        for old, new in zip(pairs[::2], pairs[1::2], strict=True):
            before, after = text.split(old)
            text = before + new + after
        file.write_text(follow_moves(rewordings.reworded(text, new_wording)))
    for file in (root / "manual").rglob("*.py"):  # the test of the public surface imports these
        file.write_text(follow_moves(file.read_text()))
    for page in root.glob("docs/**/*.md"):
        text = page.read_text()
        for old, new in QUOTED_OUTPUT.items():
            text = text.replace(old, new)
        page.write_text(text)


def follow_moves(source: str) -> str:
    """Let *source* import internal names from where they are now. A name that is gone becomes GONE."""
    return _IMPORT.sub(_moved_import, with_from_imports(source))


def _moved_import(match: re.Match[str]) -> str:
    indent, module, aliases = match[1], match[2], ast.parse(match[0].lstrip()).body[0].names
    places = [place(module, one.name) for one in aliases]
    if places == [f"{module}:{one.name}" for one in aliases]:
        return match[0]
    statements = [
        f"from {found.replace(':', ' import ')} as {name}" if found else f"{name} = {GONE}"
        for found, name in zip(places, (one.asname or one.name for one in aliases), strict=True)
    ]
    return indent + "; ".join(statements) + "\n" * match[0].count("\n")  # the line numbers stay


def _share_history(root: Path) -> None:
    """Tests of upgrades read the commits of still earlier releases."""
    _git("init", "--quiet", str(root))
    objects = _git("rev-parse", "--path-format=absolute", "--git-path", "objects")
    (root / ".git/objects/info/alternates").write_bytes(objects)


def _git(*words: str) -> bytes:
    return subprocess.run(["git", *words], cwd=ROOT, stdout=subprocess.PIPE, check=True).stdout
