"""The parent's client for requesting a job's stack from one worker.

    a request ---> the worker's thread answers with the job's stacks
        |
        '-- no Python code has run for a while, so C code holds the GIL
                --> a signal --> faulthandler dumps all threads --> the job's call number identifies its thread

Always true: the signal is a last resort, because faulthandler reads frames without a lock. It is sent to the answering
thread, so it does not interrupt a job's system calls. Every wait has a timeout.

Elsewhere: the worker's side and the protocol (worker.py); call numbers (core/patches/stacks.py).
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

from supervisor.core.features.stacks.model import Position, Stack, build_stacks, from_data
from supervisor.core.patches.stacks import DUMP_SIGNAL, call_number_of
from supervisor.core.runtime.log import get_logger
from supervisor.service.wire.scoreboard import Scoreboard, ScoreboardEntry

_POLL_S: Final = 0.005
_DUMP_TIMEOUT_S: Final = 0.5
_ANSWER_TIMEOUT_S: Final = 2.0
_MAX_BUFFER_BYTES: Final = 4 * 2**20
_FRAME: Final = re.compile(r'  File "(.*)", line (\d+) in (.*)')
_ESCAPE: Final = re.compile(r"\\(?:x([0-9a-f]{2})|u([0-9a-f]{4})|U(00(?:0[0-9a-f]|10)[0-9a-f]{4}))")
_THREAD_POOL_FILE: Final = "concurrent/futures/thread.py"
_LAST_FRAME: Final = "run_worker"  # the main thread is written last

log = get_logger("fleet")


class StackSample(NamedTuple):
    """The stacks found for a job.

    Attributes:
        gil_is_held: C code holds the GIL, so only threads could be read.
        blocking_job_id: If `gil_is_held`, the id of another job that is blocking the event loop, if any.
        holds_gil: Whether this job must be the holder, because no other has a thread or the event loop.
    """

    stacks: list[Stack]
    gil_is_held: bool = False
    blocking_job_id: int | None = None
    holds_gil: bool = False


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
        self._last_message_at = 0.0
        self._dump: list[list[Position]] = []
        self._dump_requested_at = 0.0
        self._dump_complete = False
        self._closed = False

    async def read(self, entry: ScoreboardEntry, *, stalled_after_s: float) -> StackSample | None:
        """Return the stacks of the run of *entry*, or None if the worker does not provide them.

        Args:
            stalled_after_s: If no Python code has run for this long, assume that C code holds the GIL.
        """
        number = next(self._numbers)
        requested_at = time.monotonic()
        self._answers[number] = None
        try:
            with contextlib.suppress(OSError):  # the worker is dead or stuck, so it will not answer
                self._sock.send(f"{number} {entry.job_id} {entry.token}\n".encode())
            while not self._closed and time.monotonic() < requested_at + stalled_after_s + _ANSWER_TIMEOUT_S:
                self._receive()
                if (stacks := self._answers[number]) is not None:
                    return StackSample(stacks) if stacks else None
                now = time.monotonic()
                if self._dump_requested_at > requested_at:
                    if self._dump_complete or now > self._dump_requested_at + _DUMP_TIMEOUT_S:
                        return self._from_dump(entry)
                elif (
                    now
                    > max(requested_at, self._last_message_at, self._board.read_header().tick_ns / 1e9)
                    + stalled_after_s
                ):
                    if self._thread is None:
                        return None
                    self._dump = []
                    self._dump_requested_at = now
                    self._dump_complete = False
                    self._send_signal(DUMP_SIGNAL, self._thread)
                await asyncio.sleep(_POLL_S)
            return None
        finally:
            del self._answers[number]

    def close(self) -> None:
        """Mark the worker as gone. Pending requests return None."""
        self._closed = True

    def _receive(self) -> None:
        with contextlib.suppress(OSError):  # nothing more has arrived
            while len(self._unread) < _MAX_BUFFER_BYTES and (data := self._sock.recv(2**16)):
                self._unread += data
        *lines, partial_line = self._unread.split(b"\n")
        self._unread = partial_line if len(partial_line) < _MAX_BUFFER_BYTES else b""
        for line in lines:
            try:
                self._handle_line(line.decode())
            except (ValueError, TypeError, KeyError) as error:  # the worker runs users' code, and may write anything
                log.warning("worker.stack_unreadable", reason=repr(error)[:200])

    def _handle_line(self, line: str) -> None:
        if line.startswith("{"):
            message = json.loads(line)
            self._last_message_at = time.monotonic()
            if "thread" in message:
                self._thread = int(message["thread"])
            elif message.get("number") in self._answers:
                self._answers[message["number"]] = from_data(message["stacks"])
        elif line.startswith(("Thread ", "Current thread ")):
            self._dump.append([])
        elif self._dump and not self._dump_complete and (match := _FRAME.fullmatch(line)):
            self._dump[-1].insert(0, (_unescaped(match[1]), int(match[2]), _unescaped(match[3])))
            self._dump_complete = match[3] == _LAST_FRAME

    def _from_dump(self, entry: ScoreboardEntry) -> StackSample | None:
        """Select the thread with the job's call number, and all unnumbered threads, which may work for any job."""
        started = self._board.started()
        if not self._dump or all((run.job_id, run.token) != (entry.job_id, entry.token) for run in started):
            return None
        numbers = [_first_call_number(frames) for frames in self._dump]
        own = self._board.call_number(entry)
        handler_stacks = [
            ("handler", frames) for frames, number in zip(self._dump, numbers, strict=True) if number == own
        ]
        unnumbered = [("unknown", frames) for frames, number in zip(self._dump, numbers, strict=True) if number is None]
        blocking_job_ids = (
            run.job_id for run in started if self._dump_complete and self._board.call_number(run) == numbers[-1] != own
        )
        stacks = build_stacks(handler_stacks + unnumbered)
        in_pool = any(
            file.endswith(_THREAD_POOL_FILE) and name == "run" for _, frames in unnumbered for file, _, name in frames
        )
        is_alone = set(numbers) - {None} == {own} and len(stacks) == 1 and not in_pool
        return StackSample(stacks, True, next(blocking_job_ids, None), self._dump_complete and is_alone)


def _first_call_number(frames: list[Position]) -> int | None:
    """The call number that identifies the run which a thread executes, if any of its *frames* has one."""
    for *_, name in frames:
        if (number := call_number_of(name)) is not None:
            return number
    return None


def _unescaped(text: str) -> str:
    """Decode the backslash escapes in faulthandler's ASCII output."""
    return _ESCAPE.sub(lambda match: chr(int(match[1] or match[2] or match[3], 16)), text)
