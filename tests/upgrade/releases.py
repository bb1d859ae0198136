"""Trees of other releases, each a directory whose `supervisor` is that release and whose `tests` are these.

    of         an earlier release
    previous   the published release: its commit, or what TEST_UPGRADE_FROM names
    renewed    this package, as version 9.0.0, with a function changed and no migration more
    newer      this package, as version 9.1.0, with one migration more, which only adds

A clone without that commit cannot run these tests: they fail, and say how to get it.
"""

import gzip
import os
import shutil
import subprocess
import sys
import tarfile
import tomllib
from dataclasses import dataclass
from functools import partial
from io import BytesIO
from pathlib import Path

import pytest

from supervisor.core.db.schema.migrate import known_version
from tests.support import once, warm
from tests.support.database import Database
from tests.support.logins import OWNER
from tests.support.service import ROOT, Service
from tests.support.tools import require

COMMITS = {
    "0.1.0": "ecd97b6",
    "0.2.0": "9163243",
    "0.3.0": "ab3f33cb",
    "0.4.0": "e6fb3796",
    "0.5.0": "01deaffa",
    "0.6.0": "15379b18",
    "0.7.0": "6961f5df",
    "0.8.0": "66a36e45",
    "0.9.0": "28c68eaa",
    "0.10.0": "b49fcfa6",
    "0.11.0": "956e0b29",
}
SCHEMAS = {
    "0.1.0": 11,
    "0.2.0": 29,
    "0.3.0": 42,
    "0.4.0": 48,
    "0.5.0": 48,
    "0.6.0": 51,
    "0.7.0": 53,
    "0.8.0": 57,
    "0.9.0": 58,
    "0.10.0": 58,
    "0.11.0": 65,
}
*_, (LAST, PUBLISHED) = COMMITS.items()
MIGRATIONS = "supervisor/core/db/schema/migrations"
EARLIER_MIGRATIONS = ("supervisor/db/migrations", "supervisor/db/schema/migrations")
_MIGRATION = """\
alter table {schema}.job add column tenant text;
alter table {schema}.job add column hurry integer not null default 0;
create table {schema}.tenant (name text primary key);
"""
_PIDFD_CALLS = f"""
import os as _os, runpy as _runpy, signal as _signal
_calls = _runpy.run_path({str(ROOT / "supervisor/core/runtime/platform/system_calls.py")!r})
_os.pidfd_open, _signal.pidfd_send_signal = _calls["pidfd_open"], _calls["pidfd_send_signal"]
"""
_FUNCTION = "create or replace function {schema}.renewed() returns integer language sql as $fn$ select 9 $fn$;\n"


@dataclass(frozen=True)
class Release:
    """One release in its directory."""

    root: Path
    what: str

    @property
    def schema_version(self) -> int:
        """The newest schema version that it knows."""
        folders = [self.root / folder for folder in (MIGRATIONS, *EARLIER_MIGRATIONS)]
        return max(int(file.name[:4]) for folder in folders for file in folder.glob("*.sql"))

    def command(self, db: Database, *words: str) -> subprocess.CompletedProcess[str]:
        """Run its command line."""
        return warm.run(
            [sys.executable, "-m", "supervisor", *words],
            cwd=self.root, env=Service(db, root=self.root, roles=OWNER).env, text=True, timeout=60,
        )  # fmt: skip

    def producer(self, db: Database, kind: str, seconds: float, pause_s: float) -> subprocess.Popen[str]:
        """Enqueue with its client for *seconds*, and until `communicate`; the ids are on its standard output."""
        return self._started(db, "tests.upgrade.producer", kind, seconds, pause_s)

    def publisher(self, db: Database, topic: str, seconds: float, pause_s: float) -> subprocess.Popen[str]:
        """Publish with its client for *seconds*, and until `communicate`; the ids are on its standard output."""
        return self._started(db, "tests.upgrade.publisher", topic, seconds, pause_s)

    def _started(self, db: Database, module: str, what: str, seconds: float, pause_s: float) -> subprocess.Popen[str]:
        return warm.Popen(
            [sys.executable, "-m", module, what, str(seconds), str(pause_s)],
            cwd=self.root, env=Service(db, root=self.root, roles=OWNER).env,
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True,
        )  # fmt: skip


def previous() -> Release:
    """The package of the published release."""
    return of(os.environ.get("TEST_UPGRADE_FROM") or PUBLISHED)


def of(release: str) -> Release:
    """The package of a release, by its version, commit or tag."""
    require("git", "git")
    commit = COMMITS.get(release, release)
    return Release(once.made(f"release-{commit}", partial(_unpack, commit)), f"commit {commit[:8]}")


def has_history() -> bool:
    """Whether the published release is in this clone. A source archive or a shallow clone lacks it."""
    return _git("cat-file", "-e", PUBLISHED) is not None


def create_schema(conninfo: str) -> None:
    """Let the published release create its schema in an empty database."""
    root = of(PUBLISHED).root
    env = {name: value for name, value in os.environ.items() if not name.startswith("SUPERVISOR_")}
    env |= {"SUPERVISOR_DATABASE_URL": conninfo, "PYTHONPATH": str(root)}
    done = subprocess.run([sys.executable, "-m", "supervisor", "migrate"], cwd=root, env=env, capture_output=True)
    assert done.returncode == 0, done.stderr.decode()


def restore(db: Database, release: str) -> None:
    """Fill the blank *db* with the dump of a database of *release*."""
    dump = Path(__file__).with_name(f"stored-{release}.sql.gz")
    psql = [db.server.program("psql"), "-Xq1", "-v", "ON_ERROR_STOP=1", db.conninfo]
    done = subprocess.run(psql, input=gzip.decompress(dump.read_bytes()), capture_output=True)
    assert done.returncode == 0, done.stderr
    if SCHEMAS[release] == known_version():  # `migrate` must have work to do, even if no function has changed yet
        db.execute("update supervisor.migration set functions = 'of that release' where functions is not null")


def renewed() -> Release:
    """This package with other functions at the same schema version."""
    root = once.made("release-renewed", partial(_copy, "9.0.0"))
    return Release(root, "this package as 9.0.0, with a function more")


def newer() -> Release:
    """This package with a migration more."""

    def fill(root: Path) -> None:
        _copy("9.1.0", root)
        (root / MIGRATIONS / f"{known_version() + 1:04}_tenants.sql").write_text(_MIGRATION)

    return Release(once.made("release-newer", fill), "this package as 9.1.0, with a migration more")


def _unpack(commit: str, root: Path) -> None:
    second_name = (_git("ls-tree", "--name-only", commit, "pg_supervisor") or b"").decode().split()
    package = _git("archive", commit, "supervisor", *second_name)
    if package is None:
        pytest.fail(
            f"commit {commit}, the published release, is not in this clone, so nothing shows that it runs beside this"
            " one: get the whole history (git fetch --unshallow --tags)"
        )
    edited = _edited_migrations(commit)
    if edited:
        pytest.fail(f"migrations of the published release {commit} were edited or removed: {', '.join(edited)}")
    with tarfile.open(fileobj=BytesIO(package)) as archive:
        archive.extractall(root)
    if commit == COMMITS["0.1.0"]:  # it cannot start a worker without these calls, which some builds of Python lack
        with (root / "supervisor/__init__.py").open("a") as file:
            file.write(_PIDFD_CALLS)
    (root / "tests").symlink_to(ROOT / "tests")
    # Without metadata of its own it would find that of this tree, and take this tree's version for its own.
    version = tomllib.loads((_git("show", f"{commit}:pyproject.toml") or b"").decode())["project"]["version"]
    (metadata := root / f"pg_supervisor-{version}.dist-info").mkdir()
    (metadata / "METADATA").write_text(f"Metadata-Version: 2.1\nName: pg-supervisor\nVersion: {version}\n")


def _copy(version: str, root: Path) -> None:
    """Fill *root* with this package as *version*, with a function more."""
    # The bytecode comes along and stays valid. Only files that another process is still writing are left out.
    shutil.copytree(ROOT / "supervisor", root / "supervisor", ignore=shutil.ignore_patterns("*.pyc.*"))
    (root / "tests").symlink_to(ROOT / "tests")
    file = root / "supervisor/core/runtime/version.py"
    text = file.read_text()
    changed = text.replace("VERSION: Final = _version()", f'VERSION: Final = "{version}"')
    assert changed != text, "where is the version?"
    file.write_text(changed)
    (root / "supervisor/core/db/schema/functions/999_renewed.sql").write_text(_FUNCTION)


def _edited_migrations(commit: str) -> list[str]:
    """The migrations of *commit* that are not here as they were there."""
    listed = (
        _git("ls-tree", "--name-only", commit, *(f"{folder}/" for folder in (MIGRATIONS, *EARLIER_MIGRATIONS))) or b""
    )
    released = {Path(name).name: name for name in listed.decode().split() if name.endswith(".sql")}
    assert released, f"where are the migrations of {commit}?"
    here = {file.name: file.read_bytes() for file in (ROOT / MIGRATIONS).glob("*.sql")}
    return [file for file, name in released.items() if here.get(file) != _git("show", f"{commit}:{name}")]


def _git(*words: str) -> bytes | None:
    try:
        done = subprocess.run(["git", *words], cwd=ROOT, capture_output=True, check=False)
    except OSError:
        return None
    return done.stdout if done.returncode == 0 else None
