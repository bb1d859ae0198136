"""How long `supervisor drain --wait` waits."""

import itertools
from types import SimpleNamespace

import pytest

from supervisor.tools.cli import drain
from supervisor.tools.cli.error_report import CommandFailed


def test_it_waits_as_long_as_the_supervisor_does_unless_it_has_a_timeout(monkeypatch, capsys):
    """A supervisor waits without a limit for a job that cannot be repeated."""
    states = itertools.cycle(["draining"] * 10 + ["drained"])
    clock = SimpleNamespace(monotonic=itertools.count(step=3600).__next__, sleep=lambda _: None)
    monkeypatch.setattr(drain, "time", clock)
    monkeypatch.setattr(drain, "os", SimpleNamespace(kill=lambda *_: None))
    monkeypatch.setattr(drain, "_find_run_file", lambda *_: {"pid": 7})
    monkeypatch.setattr(drain, "state_of", lambda *_: next(states))
    drain.drain(wait=True)
    assert "has drained" in capsys.readouterr().out
    with pytest.raises(CommandFailed, match="within 60 s"):
        drain.drain(wait=True, timeout=60)
