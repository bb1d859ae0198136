"""This tree as users get it: as a wheel or a git repository, and installed where nothing else is."""

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from tests.support import once

ROOT: Final = Path(__file__).parents[2]
TOOLS: Final = Path(sys.executable).parent
CONSTRAINTS: Final = str(ROOT / "constraints.txt")


def run(*words: object, cwd: Path = ROOT) -> str:
    done = subprocess.run(list(map(str, words)), cwd=cwd, capture_output=True, text=True, timeout=300)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


def wheel() -> Path:
    [built] = once.made("wheel", lambda place: run(TOOLS / "uv", "build", "--wheel", "--out-dir", place)).glob("*.whl")
    return built


def repository(place: Path) -> Path:
    """Make *place* a git repository of its own. Its one commit has the files of this tree as they are now."""
    for name in run("git", "ls-files", "--cached", "--others", "--exclude-standard").splitlines():
        if (ROOT / name).is_file():
            (place / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, place / name)
    for words in ("init", "config user.name Test", "config user.email test@example.com", "add .", "commit -m All"):
        run("git", "-c", "core.compression=0", *words.split(), cwd=place)
    return place


def installed(place: Path, *more: str, python: str = sys.executable) -> Path:
    """Make *place* an environment with the wheel and *more*. Returns the directory of its programs."""
    run(TOOLS / "uv", "venv", "--no-project", "--python", python, place)
    run(TOOLS / "uv", "pip", "install", "--python", place, "--constraint", CONSTRAINTS, wheel(), *more)
    return place / "bin"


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
            "SUPERVISOR_HEALTH_PORT": "auto",  # tests run side by side
            "SUPERVISOR_RUN_DIR": str(place / "run"),
        }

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
