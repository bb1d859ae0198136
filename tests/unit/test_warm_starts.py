"""A command that the tests fork from a template is the process that its caller believes it to be."""

import os
import sys

import pytest

from tests.support import warm
from tests.support.waiting import wait_until


def test_an_interrupted_start_does_not_give_its_pid_to_the_next(tmp_path, monkeypatch):
    """The next test would signal another process, and wait forever for the output of its own."""

    def start(code):
        words = [sys.executable, "-c", code]
        return warm.fork(warm.ROOT, warm.Program(words, dict(os.environ), str(tmp_path), False, {0: 0, 1: 1, 2: 2}))

    send = warm.Program.send

    def interrupted(program, template):
        send(program, template)
        raise TimeoutError

    with monkeypatch.context() as patch:
        patch.setattr(warm.Program, "send", interrupted)
        with pytest.raises(TimeoutError):
            start("pass")

    pid = start("import os; os.mkdir(str(os.getpid()))")
    [made] = wait_until(lambda: list(tmp_path.iterdir()), 60, "the command has run")
    assert made.name == str(pid)
