"""The parent's client for requesting a job's stack from one worker.

    a request ---> the worker's thread answers with the job's stacks
        |
        '-- no Python code has run for a while, so C code holds the GIL
                --> a signal --> faulthandler dumps all threads --> the job's mark identifies its thread

Always true: the signal is a last resort, because faulthandler reads frames without a lock. It is sent to the answering
thread, so it does not interrupt a job's system calls. Every wait has a timeout.

Elsewhere: the worker's side and the protocol (worker.py); the marks (patches/stacks.py).
"""

import asyncio
import contextlib
import itertools
import json
import re
import socket
import time
from collections.abc import Callable
from typing import Final, NamedTuple

from supervisor.features.stacks.model import Position, Stack, from_data, gathered
from supervisor.patches.stacks import DUMP_SIGNAL, mark_of
from supervisor.runtime.log import get_logger
from supervisor.wire.scoreboard import Scoreboard, ScoreboardEntry

_STEP_S: Final = 0.005
_DUMP_S: Final = 0.5
_ANSWER_S: Final = 2.0
_MOST_BYTES: Final = 4 * 2**20
_FRAME: Final = re.compile(r'  File "(.*)", line (\d+) in (.*)')
_ESCAPE: Final = re.compile(r"\\(?:x([0-9a-f]{2})|u([0-9a-f]{4})|U(00(?:0[0-9a-f]|10)[0-9a-f]{4}))")
_POOL: Final = "concurrent/futures/thread.py"
_LAST_FRAME: Final = "run_worker"  # the main thread is written last

log = get_logger("fleet")


class Sighting(NamedTuple):
    """The stacks found for a job.

    Attributes:
        held: C code holds the GIL, so only threads could be read.
        on_loop: If `held`, the id of another job that is blocking the event loop, if any.
        holds: If `held`, whether this job must be the holder, because no other has a thread or the event loop.
    """

    stacks: list[Stack]
    held: bool = False
    on_loop: int | None = None
    holds: bool = False


class StackReader:
    """The parent's end of a worker's stack socket. It is read only while a request is pending.

    Args:
        send_signal: Sends a signal to the worker, directed at the given thread if the platform supports that.
    """

    def __init__(self, sock: socket.socket, board: Scoreboard, send_signal: Callable[[int, int], None]) -> None:
        sock.setblocking(False)
        self._sock = sock
        self._board = board
        self._send_signal = send_signal
        self._numbers = itertools.count(1)
        self._answers: dict[int, list[Stack] | None] = {}
        self._unread = b""
        self._thread: int | None = None
        self._begun_at = 0.0
        self._dump: list[list[Position]] = []
        self._dump_asked_at = 0.0
        self._dump_whole = False
        self._closed = False

    async def read(self, entry: ScoreboardEntry, *, patience_s: float) -> Sighting | None:
        """Return the stacks of the run of *entry*, or None if the worker does not provide them.

        Args:
            patience_s: If no Python code has run for this long, assume that C code holds the GIL.
        """
        number, asked_at = next(self._numbers), time.monotonic()
        self._answers[number] = None
        try:
            with contextlib.suppress(OSError):  # the worker is dead or stuck, so it will not answer
                self._sock.send(f"{number} {entry.job_id} {entry.token}\n".encode())
            while not self._closed and time.monotonic() < asked_at + patience_s + _ANSWER_S:
                self._receive()
                if (stacks := self._answers[number]) is not None:
                    return Sighting(stacks) if stacks else None
                now = time.monotonic()
                if self._dump_asked_at > asked_at:
                    if self._dump_whole or now > self._dump_asked_at + _DUMP_S:
                        return self._from_dump(entry)
                elif now > max(asked_at, self._begun_at, self._board.read_header().tick_ns / 1e9) + patience_s:
                    if self._thread is None:
                        return None
                    self._dump, self._dump_asked_at, self._dump_whole = [], now, False
                    self._send_signal(DUMP_SIGNAL, self._thread)
                await asyncio.sleep(_STEP_S)
            return None
        finally:
            del self._answers[number]

    def close(self) -> None:
        """Mark the worker as gone. Pending requests return None."""
        self._closed = True

    def _receive(self) -> None:
        with contextlib.suppress(OSError):  # nothing more has arrived
            while len(self._unread) < _MOST_BYTES and (data := self._sock.recv(2**16)):
                self._unread += data
        *lines, rest = self._unread.split(b"\n")
        self._unread = rest if len(rest) < _MOST_BYTES else b""
        for line in lines:
            try:
                self._take(line.decode())
            except (ValueError, TypeError, KeyError) as error:  # the worker runs users' code, and may write anything
                log.warning("worker.stack_unreadable", reason=repr(error)[:200])

    def _take(self, line: str) -> None:
        if line.startswith("{"):
            said = json.loads(line)
            self._begun_at = time.monotonic()
            if "thread" in said:
                self._thread = int(said["thread"])
            elif said.get("number") in self._answers:
                self._answers[said["number"]] = from_data(said["stacks"])
        elif line.startswith(("Thread ", "Current thread ")):
            self._dump.append([])
        elif self._dump and not self._dump_whole and (found := _FRAME.fullmatch(line)):
            self._dump[-1].insert(0, (_unescaped(found[1]), int(found[2]), _unescaped(found[3])))
            self._dump_whole = found[3] == _LAST_FRAME

    def _from_dump(self, entry: ScoreboardEntry) -> Sighting | None:
        """Select the thread with the job's mark, and all unmarked threads, which may be working for any job."""
        started = self._board.started()
        if not self._dump or all((running.job_id, running.token) != (entry.job_id, entry.token) for running in started):
            return None
        marks = [next((at for *_, name in frames if (at := mark_of(name)) is not None), None) for frames in self._dump]
        wanted = self._board.mark(entry)
        own = [("handler", frames) for frames, mark in zip(self._dump, marks, strict=True) if mark == wanted]
        unmarked = [("unknown", frames) for frames, mark in zip(self._dump, marks, strict=True) if mark is None]
        on_loop = (
            running.job_id
            for running in started
            if self._dump_whole and self._board.mark(running) == marks[-1] != wanted
        )
        stacks = gathered(own + unmarked)
        in_pool = any(file.endswith(_POOL) and name == "run" for _, frames in unmarked for file, _, name in frames)
        is_alone = set(marks) - {None} == {wanted} and len(stacks) == 1 and not in_pool
        return Sighting(stacks, True, next(on_loop, None), self._dump_whole and is_alone)


def _unescaped(text: str) -> str:
    """Decode the backslash escapes in faulthandler's ASCII output."""
    return _ESCAPE.sub(lambda found: chr(int(found[1] or found[2] or found[3], 16)), text)
