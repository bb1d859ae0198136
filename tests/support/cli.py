"""Runs `supervisor` commands as a user does. Import the fixture `cli` to run them on `db`."""

import json
import os
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote

import pytest

from tests.support import logins, warm
from tests.support.database import Database
from tests.support.service import ROOT

CLEAN: Final = {key: value for key, value in os.environ.items() if not key.startswith(("SUPERVISOR_", "PG", "COLUMNS"))}
COMMAND: Final = [sys.executable, "-m", "supervisor"]
SECRET: Final = "s3kr1t@#%/?: x"
CODED: Final = quote(SECRET, safe="")


@pytest.fixture
def cli(db: Database, tmp_path: Path) -> Cli:
    return Cli(tmp_path, SUPERVISOR_DATABASE_URL=db.conninfo)


@dataclass(frozen=True)
class Ran:
    """A command that has ended."""

    code: int
    out: str
    err: str

    @property
    def document(self) -> Any:
        """What a program reads: stdout as one JSON document."""
        assert self.code == 0, self.err
        assert self.out.count("\n") == 1
        return json.loads(self.out)

    def refused(self, code: int, *words: str) -> None:
        """Assert that it ended with *code* and one line on stderr that has *words*."""
        assert (self.code, self.out) == (code, ""), self
        [line] = [line for line in self.err.splitlines() if not line.startswith("{")]
        assert line.startswith("supervisor: ")
        assert "Traceback" not in self.err
        for word in words:
            assert word in line


class Cli:
    """Runs commands with an environment of its own, and with the rights that docs/reference/roles.md gives to each."""

    def __init__(self, run_dir: Path, **env: str) -> None:
        self.command = COMMAND
        self.env = {**CLEAN, "PYTHONPATH": str(ROOT), "SUPERVISOR_RUN_DIR": str(run_dir), **env}

    def __call__(self, *words: str, stdin: str = "", **env: str) -> Ran:
        env = logins.as_documented({**self.env, **env}, words)
        done = warm.run([*self.command, *words], cwd=ROOT, env=env, input=stdin, text=True, timeout=60)
        return Ran(done.returncode, done.stdout, done.stderr)
