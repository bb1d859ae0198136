"""A reader of docs/tutorial.md, who does what its code blocks say.

    ```python PATH    saves the file in the shop's folder
    ```sh TERMINAL    types each line there, after Ctrl-C if a command still runs
    ```text TERMINAL  waits until that terminal has shown these lines, since the last block that looked at it

Always true: a command must succeed, unless the page shows a traceback after it. Only times may differ from the page.
"""

import re
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final, NamedTuple

import pytest

from tests.support.service import ROOT
from tests.support.terminal import CTRL_C, Terminal
from tests.support.waiting import wait_until

_KEEPS_RUNNING: Final = ("supervisor run", "supervisor dashboard")
_PROMPT: Final = re.compile(r"\[exit (\d+)\]")
_TIME: Final = re.compile(r"\d\d:\d\d:\d\d|[\d.]+ ?m?s\b")
# Without job control, all commands stay in the process group that `Terminal` ends.
_SHELL: Final = ("-c", "import os; os.execv('/bin/sh', ['sh', '-i', '+m'])")


class Block(NamedTuple):
    language: str
    where: str
    text: str


def read_blocks(replaced: Mapping[str, str]) -> list[Block]:
    """The code blocks of the page. *replaced* has words that a test must change."""
    page = (ROOT / "docs" / "tutorial.md").read_text(encoding="utf-8")
    for printed, used in replaced.items():
        assert printed in page, printed
        page = page.replace(printed, used)
    return [Block(*found) for found in re.findall(r"^```(\w*) ?(.*)\n((?s:.*?))^```$", page, re.MULTILINE)]


class Shell:
    """A terminal with a shell in it."""

    def __init__(self, terminal: Terminal) -> None:
        self._terminal = terminal
        self._prompts = 1  # how many it will have shown when the last command has ended
        self._seen = 0
        self._exit_code()

    @property
    def text(self) -> str:
        """All that it has shown."""
        return self._terminal.text

    def run(self, line: str, *, fails: bool = False) -> None:
        """Type a command, and wait for its end if it has one."""
        self.interrupt()
        self._seen = len(self.text)
        self._prompts += 1
        self._terminal.type(line + "\n")
        if not line.startswith(_KEEPS_RUNNING):
            assert (self._exit_code() != 0) == fails, self.text

    def interrupt(self) -> None:
        """Press Ctrl-C if a command still runs."""
        if len(_PROMPT.findall(self.text)) < self._prompts:
            self._terminal.type(CTRL_C)
            self._exit_code()
            self._prompts = len(_PROMPT.findall(self.text))

    def shows(self, text: str) -> None:
        """Wait for these lines, in any order."""
        wanted = {_plain(line) for line in text.splitlines() if line != "..."}

        def shown() -> bool:
            lines = self.text[self._seen :].splitlines(keepends=True)
            plain = [_plain(line) for line in lines]
            if not wanted <= set(plain):
                return False
            self._seen += sum(map(len, lines[: max(map(plain.index, wanted)) + 1]))
            return True

        with self._explained():
            wait_until(shown, 60, f"the terminal shows {text!r}")

    def _exit_code(self) -> int:
        with self._explained():
            codes = wait_until(lambda: _PROMPT.findall(self.text)[self._prompts - 1 :], 500, "a prompt")
        return int(codes[0])

    @contextmanager
    def _explained(self) -> Iterator[None]:
        try:
            yield
        except pytest.fail.Exception as failure:
            failure.add_note(self.text[-8000:])
            raise


class Reader(ExitStack):
    """Opens the first terminal in *place*, and the second one in *place*/shop. At the end it closes both."""

    def __init__(self, place: Path, env: Mapping[str, str]) -> None:
        super().__init__()
        self.shop = place / "shop"
        self._folders = {"first": place, "second": self.shop}
        unset = dict.fromkeys(("ENV", "PYTHONPATH", "PYTHONUNBUFFERED", "PYTHONDONTWRITEBYTECODE"), "")
        self._env = {**env, **unset, "PS1": "[exit $?] "}
        self._shells: dict[str, Shell] = {}

    def shell(self, name: str) -> Shell:
        """The terminal that the page calls *name*."""
        if name not in self._shells:
            self._shells[name] = Shell(self.enter_context(Terminal((), self._folders[name], self._env, _SHELL)))
            self.callback(self._shells[name].interrupt)
        return self._shells[name]

    def follow(self, blocks: list[Block]) -> None:
        """Do what these blocks say."""
        for block, after in zip(blocks, [*(one.text for one in blocks[1:]), ""], strict=True):
            match block.language:
                case "python":
                    (self.shop / block.where).write_text(block.text, encoding="utf-8")
                case "sh":
                    for line in block.text.splitlines():
                        self.shell(block.where).run(line, fails=after.startswith("Traceback"))
                case "text":
                    self.shell(block.where).shows(block.text)
                case _:
                    pytest.fail(f"a reader would not know what to do with {block}")


def _plain(line: str) -> str:
    return " ".join(_TIME.sub("TIME", line).split())
