"""Runs a command in a real terminal, as a person does."""

import fcntl
import os
import pty
import re
import select
import signal
import struct
import subprocess
import sys
import termios
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, Self

import pytest

from tests.support.service import ROOT
from tests.support.waiting import wait_until

CTRL_C: Final = "\x03"
_ESCAPE: Final = re.compile(r"\x1b(\[[0-9;?]*[@A-Za-z]|[=>])")
_NOT_INHERITED: Final = ("SUPERVISOR_", "PG", "COLUMNS", "LINES", "PYTHONBREAKPOINT")


class Terminal:
    """`supervisor WORDS` in a terminal of 80 columns. None of its processes outlives the block."""

    def __init__(
        self, words: Sequence[str], cwd: Path, env: Mapping[str, str], program: Sequence[str] = ("-m", "supervisor")
    ) -> None:
        self._fd, theirs = pty.openpty()
        fcntl.ioctl(theirs, termios.TIOCSWINSZ, struct.pack("HHHH", 24, 80, 0, 0))
        inherited = {name: value for name, value in os.environ.items() if not name.startswith(_NOT_INHERITED)}
        self._read = b""
        self._process = subprocess.Popen(
            [sys.executable, *program, *words],
            cwd=cwd,
            env={**inherited, "PYTHONPATH": str(ROOT), "TERM": "xterm", **env},
            stdin=theirs,
            stdout=theirs,
            stderr=theirs,
            start_new_session=True,
            preexec_fn=_take_terminal,  # noqa: PLW1509 - it takes no lock
        )
        os.close(theirs)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        with suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)
        self._process.wait()
        os.close(self._fd)

    @property
    def text(self) -> str:
        """What the terminal has shown so far, without colours."""
        with suppress(OSError):  # the command has closed the terminal
            while select.select([self._fd], [], [], 0.02)[0] and (more := os.read(self._fd, 65536)):
                self._read += more
        return _ESCAPE.sub("", self._read.decode(errors="replace")).replace("\r", "")

    def shows(self, text: str, times: int = 1) -> None:
        """Wait until *text* has appeared so many *times*."""
        with suppress(pytest.fail.Exception):  # the next line says what it shows instead
            wait_until(lambda: self._process.poll() is not None or self.text.count(text) >= times, 60, "it shows it")
        assert self.text.count(text) >= times, self.text

    def type(self, keys: str) -> None:
        """Press *keys*."""
        os.write(self._fd, keys.encode())

    def ends(self) -> int:
        """Wait for the end of the command, and return its exit code."""
        wait_until(lambda: self.text is not None and self._process.poll() is not None, 60, "the command has ended")
        return self._process.returncode


def _take_terminal() -> None:
    fcntl.ioctl(0, termios.TIOCSCTTY, 0)
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # a test run in the background ignores it
