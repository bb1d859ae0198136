"""This tree as users get it: as a wheel or a git repository, and installed where nothing else is."""

import functools
import importlib.util
import os
import shutil
import struct
import subprocess
import sys
import sysconfig
import tomllib
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from types import ModuleType
from typing import Final

from tests.support import once
from tests.support.sizes import FULL
from tests.support.tools import require

ROOT: Final = Path(__file__).parents[2]
TOOLS: Final = Path(sys.executable).parent
CONSTRAINTS: Final = str(ROOT / "constraints.txt")
PSYCOPG2: Final = "psycopg2-binary==2.9.13"
CELERY_BEAT: Final = (
    "django-celery-beat==2.9.0",
    "cron-descriptor==1.4.5",
    "django-timezone-field==7.2.2",
    "python-crontab==3.4.0",
)
_DROP_DATABASE: Final = r"""supervisor database --psql <<'END'
\set ON_ERROR_STOP on
\set own :DBNAME
\connect template1
drop database :"own" with (force);
END"""
EXTRAS: Final = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]


def run(*words: object, cwd: Path = ROOT) -> str:
    done = subprocess.run(list(map(str, words)), cwd=cwd, capture_output=True, text=True, timeout=300)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


def wheel() -> Path:
    [built] = once.made("wheel", lambda place: run(TOOLS / "uv", "build", "--wheel", "--out-dir", place)).glob("*.whl")
    return built


def beside(requirement: str) -> Path:
    """A directory for the import path, with a package that the environment of the tests must not have."""
    words = (TOOLS / "uv", "pip", "install", "--python", sys.executable, "--no-deps", requirement, "--target")
    return once.made(requirement, lambda place: run(*words, place))


def with_celery_beat(path: Path) -> str:
    """A PYTHONPATH with *path* and django-celery-beat. Installed as usual, that would hold the newest Django back."""
    return os.pathsep.join(map(str, (path, *map(beside, CELERY_BEAT))))


@functools.cache
def psycopg2() -> ModuleType:
    """The package psycopg2. It is not installed, because every Django project of the tests would be warned of it."""
    place = str(beside(PSYCOPG2))
    sys.path.append(place)
    try:
        for part in ("extras", "pool"):
            importlib.import_module(f"psycopg2.{part}")
    finally:
        sys.path.remove(place)
    return sys.modules["psycopg2"]


def repository(place: Path) -> Path:
    """Make *place* a git repository of its own. Its one commit has the files of this tree as they are now."""
    require("git", "git")
    for name in run("git", "ls-files", "--cached", "--others", "--exclude-standard").splitlines():
        if (ROOT / name).is_file():
            (place / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, place / name)
    for words in ("init", "config user.name Test", "config user.email test@example.com", "add .", "commit -m All"):
        run("git", "-c", "core.compression=0", *words.split(), cwd=place)
    return place


def pins(place: Path, unpinned: tuple[str, ...]) -> Path:
    """Write a copy of constraints.txt without the packages in *unpinned* into *place*."""
    kept = [line for line in Path(CONSTRAINTS).read_text().splitlines() if line.partition("==")[0] not in unpinned]
    (copy := place / "constraints.txt").write_text("\n".join(kept))
    return copy


def installed(place: Path, *more: str, unpinned: tuple[str, ...] = ()) -> Path:
    """Make *place* an environment with the wheel and *more*. Returns the directory of its programs.

    Every package has the release of constraints.txt, except for those in *unpinned*.
    """
    run(TOOLS / "uv", "venv", "--no-project", "--python", sys.executable, place)
    run(TOOLS / "uv", "pip", "install", "--python", place, "--constraint", pins(place, unpinned), wheel(), *more)
    lend_bytecode(place)
    return place / "bin"


def lend_bytecode(environment: Path) -> None:
    """Give the modules of *environment* the bytecode that this run has for the same sources. Not at full size.

    To compile them takes longer than most programs run. The bytecode names the hash of its source, so Python ignores it
    if the installed source is another one.
    """
    if FULL:
        return
    ours = Path(sysconfig.get_path("purelib"))
    packages = environment / ours.relative_to(sys.prefix)
    for source in packages.rglob("*.py"):
        name = source.relative_to(packages)
        twin = (ROOT if name.parts[0] == "supervisor" else ours) / name
        with suppress(FileNotFoundError):
            compiled, found = Path(importlib.util.cache_from_source(twin)).read_bytes(), twin.stat()
            if compiled[4:16] == struct.pack("<3I", 0, int(found.st_mtime), found.st_size):  # PEP 552: it is current
                checked = struct.pack("<I8s", 0b11, importlib.util.source_hash(twin.read_bytes()))
                target = Path(importlib.util.cache_from_source(source))
                target.parent.mkdir(exist_ok=True)
                target.write_bytes(compiled[:4] + checked + compiled[16:])


class NewUser:
    """A shell in an empty directory with an empty home. It has Python, uv and pipx, and uv's downloads."""

    def __init__(self, place: Path) -> None:
        self.directory, home, tools = place / "project", place / "home", place / "tools"
        for made in (self.directory, home, tools):
            made.mkdir()
        for name in ("uv", "pipx"):
            (tools / name).symlink_to(TOOLS / name)
        (tools / "python3").symlink_to(Path(sys.executable).resolve())
        dropped = ("SUPERVISOR_", "PYTHON", "PG", "XDG_", "PIPX_", "UV_TOOL_", "VIRTUAL_ENV")
        self.env = {
            **{name: value for name, value in os.environ.items() if not name.startswith(dropped)},
            "HOME": str(home),
            "PATH": f"{home}/.local/bin:{tools}:/usr/sbin:/usr/bin:/bin",
            "UV_CACHE_DIR": run(TOOLS / "uv", "cache", "dir"),
            "UV_CONSTRAINT": CONSTRAINTS,
            "PIP_CONSTRAINT": CONSTRAINTS,
            "PIP_COMPILE": "0",  # most modules are never imported
            "PIP_NO_CACHE_DIR": "1",  # it would end with the home
            "SUPERVISOR_HEALTH_PORT": "auto",  # tests run side by side
            "SUPERVISOR_RUN_DIR": str(place / "run"),
        }

    def narrow_index(self, requirement: str) -> None:
        """Let pip see only the files that uv selects for *requirement*. Else it spends seconds on 25,000 others."""
        wanted, page = self.directory.with_name("wanted.txt"), self.directory.with_name("index.html")
        wanted.write_text(requirement)
        lock = run(TOOLS / "uv", "pip", "compile", wanted, f"--python={sys.executable}", "--format=pylock.toml",
                   f"--constraint={CONSTRAINTS}")  # fmt: skip
        files = [file for package in tomllib.loads(lock)["packages"] for file in package.get("wheels", [])]
        page.write_text("".join(f'<a href="{file.get("url") or file["path"]}"></a>\n' for file in files))
        self.env |= {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(page)}

    def types(self, lines: str, *, code: int = 0) -> subprocess.CompletedProcess[str]:
        """Run *lines*, which must end with *code*."""
        done = subprocess.run(
            ["sh", "-ec", lines],
            cwd=self.directory,
            env=self.env,
            input="",
            capture_output=True,
            text=True,
            timeout=500,
        )
        assert done.returncode == code, done.stdout + done.stderr
        return done

    @contextmanager
    def embedded_database(self) -> Iterator[None]:
        """Drop the project's database after the block. Root's embedded server is outside of the home."""
        try:
            yield
        finally:
            self.types(_DROP_DATABASE)

    @contextmanager
    def running(self, command: str, *, until: str) -> Iterator[Iterator[str]]:
        """Run *command* in another terminal. Gives the lines that it prints after one that contains *until*."""
        with subprocess.Popen(
            command.split(), cwd=self.directory, env=self.env,
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
        ) as process:  # fmt: skip
            try:
                seen = ""
                while until not in seen:
                    line = process.stdout.readline()
                    assert line, seen
                    seen += line
                yield process.stdout
            finally:
                process.terminate()
                process.communicate(timeout=60)
