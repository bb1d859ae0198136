"""What only Linux has is used in one package, and the portable ways of that package work."""

import ast
import contextlib
import os
import re
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

import supervisor
from supervisor.core.runtime.platform import processes
from supervisor.core.runtime.platform.machine import Suspensions
from supervisor.core.runtime.platform.packets import StreamPackets
from supervisor.core.runtime.platform.process_tags import NotedTags
from tests.support import proc, tools
from tests.support.waiting import wait_until
from tests.support.without_linux.names import ONLY_LINUX

PACKAGE: Final = Path(supervisor.__path__[0])
PLATFORM: Final = PACKAGE / "core/runtime/platform"
NAMES: Final = re.compile("|".join([*ONLY_LINUX.values(), "SOCK_SEQPACKET", "prctl", "syscall", "CDLL", "ru_maxrss"]))
PATHS: Final = re.compile(r"(^|\s)/(proc|sys|dev/shm)\b")


def uses_of_linux(source: str) -> list[str]:
    """The names and paths in *source* that only Linux has. Docstrings and comments may speak of them."""
    nodes = list(ast.walk(ast.parse(source)))
    docstrings = {id(node.value) for node in nodes if isinstance(node, ast.Expr)}
    found = []
    for node in nodes:
        match node:
            case ast.Attribute(attr=name) | ast.alias(name=name) if NAMES.fullmatch(name):
                found.append(name)
            case ast.Constant(value=str(text)) if id(node) not in docstrings:
                found += [text] if PATHS.search(text) or NAMES.fullmatch(text) else []
    return found


@pytest.mark.parametrize(
    "source", ["os.pidfd_open(1)", "from os import waitid", "getattr(os, 'O_PATH')", "open(f'/proc/{pid}/stat')"]
)
def test_a_use_of_linux_is_found(source: str) -> None:
    assert uses_of_linux(source)


def test_only_the_platform_package_uses_what_only_linux_has() -> None:
    others = [path for path in PACKAGE.rglob("*.py") if not path.is_relative_to(PLATFORM)]
    assert len(others) > 100
    assert {str(path): uses for path in others if (uses := uses_of_linux(path.read_text()))} == {}


def test_the_platform_package_imports_no_module_that_windows_lacks() -> None:
    statements = [node for path in PLATFORM.glob("*.py") for node in ast.parse(path.read_text()).body]
    imported = {alias.name for node in statements if isinstance(node, ast.Import) for alias in node.names}
    imported |= {node.module for node in statements if isinstance(node, ast.ImportFrom)}
    assert "os" in imported
    assert imported.isdisjoint({"fcntl", "resource", "pwd", "grp", "termios"})


# ---- packets over a stream


@pytest.fixture
def pair() -> Iterator[tuple[socket.socket, socket.socket]]:
    """A stream with the smallest buffers, which never blocks."""
    one, other = socket.socketpair()
    with one, other:
        for end in (one, other):
            end.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1)
            end.setblocking(False)
        yield one, other


def test_packets_larger_than_the_buffer_arrive_whole_and_in_order(pair: tuple[socket.socket, socket.socket]) -> None:
    writer, reader = map(StreamPackets, pair)
    packets = [os.urandom(size) for size in (1, 32_769, 2, 255, 256, 65_535, 3)]
    unsent, arrived, turns = list(packets), [], 0
    while len(arrived) < len(packets):
        turns += 1
        with contextlib.suppress(BlockingIOError):
            while unsent:
                writer.send(unsent[0])
                del unsent[0]
        with contextlib.suppress(BlockingIOError):
            arrived.append(reader.recv(65_535))
    assert arrived == packets
    assert turns > len(packets), "the buffer has split no packet"


@pytest.mark.parametrize("half", [b"\0", b"\0\5", b"\0\5abcd"])
def test_the_half_packet_of_a_killed_writer_is_dropped(pair: tuple[socket.socket, socket.socket], half: bytes) -> None:
    writer, reader = map(StreamPackets, pair)
    writer.send(b"whole")
    pair[0].send(half)
    assert reader.recv(100) == b"whole"
    with pytest.raises(BlockingIOError):
        reader.recv(100)
    pair[0].close()
    assert reader.recv(100) == b""


# ---- the clock


def test_without_a_boot_clock_a_jump_forward_of_the_wall_clock_is_a_suspension(monkeypatch: pytest.MonkeyPatch) -> None:
    wall, monotonic = 5000.0, 10.0
    with monkeypatch.context() as patch:
        patch.delattr(time, "CLOCK_BOOTTIME")
        patch.setattr(time, "time", lambda: wall)
        patch.setattr(time, "monotonic", lambda: monotonic)
        suspensions, totals = Suspensions(), []
        # It runs, sleeps for a minute, is set back by an hour, and sleeps again.
        for wall_s, monotonic_s in ((7, 7), (61, 1), (-3600, 0), (30, 0)):
            wall, monotonic = wall + wall_s, monotonic + monotonic_s
            totals.append(suspensions.total_s())
    assert totals == [0, 60, 60, 90]


# ---- processes


@pytest.mark.parametrize("with_proc", [True, False], ids=["proc", "ps"])
def test_a_process_is_identified_by_its_start_time_and_arguments(
    monkeypatch: pytest.MonkeyPatch, with_proc: bool
) -> None:
    """The `ps` of Linux reads /proc, so this cannot be tested where that is taken away."""
    if not with_proc:
        tools.require("ps", "procps")
        monkeypatch.setattr(processes, "has_proc", lambda: False)
    word = "/a long path" * 30
    with subprocess.Popen([sys.executable, "-c", "import sys; sys.stdin.read()", word], stdin=subprocess.PIPE) as child:
        first = processes.start_time_of(child.pid)
        monkeypatch.setenv("TZ", "Asia/Tokyo")
        assert first
        assert processes.start_time_of(child.pid) == first
        wait_until(lambda: str(processes.command_line(child.pid)).endswith(word))
        child.kill()
        wait_until(lambda: (found := proc.look(child.pid)) and not found.alive)
        assert (processes.start_time_of(child.pid), processes.command_line(child.pid)) == (None, None)
    assert (processes.start_time_of(child.pid), processes.command_line(child.pid)) == (None, None)


def test_a_note_tags_no_process_that_has_got_the_pid_later(tmp_path: Path) -> None:
    tags = NotedTags(tmp_path)
    line = "sleep 60 & echo $!; wait"
    with subprocess.Popen(["sh", "-c", line], start_new_session=True, stdout=subprocess.PIPE) as program:
        try:
            assert program.stdout is not None
            tags.note(program.pid, 7)
            tags.note(int(program.stdout.readline()), 8)  # it neither leads a session, nor is in ours
            assert (tags.pids_with(range(7, 9)), tags.pids_with(range(8, 9))) == ([program.pid], [])
        finally:
            tags.send(program.pid, 9)
    wait_until(lambda: not proc.in_session(program.pid))
    wait_until(lambda: tags.forget_ended() or not list(tmp_path.iterdir()))
