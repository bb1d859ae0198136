"""Writes log lines to a file descriptor from a separate thread.

    put --bounded queue--> writer thread --> descriptor
             |
             +--full--> dropped and counted; a line reports the number when there is room again

A full pipe blocks every process that writes to it. A slow or stopped log reader must not stall the supervisor, so only
the writer thread ever waits for it.

Always true: `put` never waits and never raises, not even in a signal handler. After a fork the child has an empty
queue and its own thread. If the descriptor now belongs to another file, nothing is written to it.

Elsewhere: the content of a line (log.py).
"""

import json
import os
import select
import stat
import threading
import time
from collections.abc import Callable
from queue import SimpleQueue  # by name: gevent may replace it in its module later
from typing import Final

MAX_LINES: Final = 4_000
# Queued lines are batched into one write, up to the size that the system writes atomically.
_PIPE_BYTES: Final[int] = getattr(select, "PIPE_BUF", 512)
_FILE_BYTES: Final = 256 * 1024
# Each wake-up of the thread takes the GIL from the handlers, so under load it pauses to let lines accumulate.
_FLOOD_LINES: Final = 5
_FLOOD_PAUSE_S: Final = 0.01
_FAILURE_PAUSE_S: Final = 0.1


def _plain_notice(lines: int) -> str:
    return json.dumps({"event": "log.dropped", "level": "warning", "lines": lines})


class LogWriter:
    """A queue of lines, and the thread that writes them.

    Args:
        limit: The most lines that wait. Further lines are dropped and counted in `dropped`.
        notice: Makes the line that reports how many lines were dropped.
    """

    def __init__(self, fd: int, *, limit: int = MAX_LINES, notice: Callable[[int], str] = _plain_notice) -> None:
        self._fd = fd
        self._notice = notice
        self._file_id = _identity(fd)
        self._max_write_bytes = _FILE_BYTES if stat.S_ISREG(os.fstat(fd).st_mode) else _PIPE_BYTES
        self._limit = limit
        self._closed = False
        self.dropped = 0
        self._reset()
        if hasattr(os, "register_at_fork"):  # Windows has no forks
            os.register_at_fork(after_in_child=self._reset)

    def _reset(self) -> None:
        # A signal handler that logs may interrupt `put` and call it again. SimpleQueue allows that, Queue does not.
        self._queue: SimpleQueue[bytes | threading.Event] = SimpleQueue()
        self._thread: threading.Thread | None = None
        self._lock = threading.RLock()
        self._reported_drops = self.dropped

    def put(self, line: str) -> None:
        if self._closed or not line:
            return
        if self._queue.qsize() >= self._limit:
            with self._lock:
                self.dropped += 1
            return
        self._queue.put(line.encode("utf-8", "backslashreplace") + b"\n")
        if self._thread is None:
            with self._lock:
                if self._thread is None:
                    self._start()

    @property
    def has_spare_capacity(self) -> bool:
        """Whether most of the queue is free."""
        return self._queue.qsize() < self._limit // 4

    def _start(self) -> None:
        thread = threading.Thread(target=self._run, name="log-writer", daemon=True)
        self._thread = thread  # before the start, during which a signal handler may log and would start another
        try:
            thread.start()
        except RuntimeError, MemoryError:
            self._thread = None  # the system allows no more threads: this line waits, and the next `put` tries again

    def flush(self, timeout: float = 1.0) -> bool:
        """Wait until all lines that were put before are written; False if *timeout* seconds were not enough."""
        if self._thread is None:
            return True
        done = threading.Event()
        self._queue.put(done)
        return done.wait(timeout)

    def close(self) -> None:
        self.flush()
        self._closed = True

    def _run(self) -> None:
        while True:
            lines: list[bytes] = []
            try:
                self._write_queued(lines)
            except Exception as error:  # such as a MemoryError; the lines in hand are lost, but the log must go on
                self.dropped += len(lines) or 1
                self._notice = _plain_notice  # the other one may be what has failed
                self.put(json.dumps({"event": "log.failed", "level": "error", "error": type(error).__name__}))
                time.sleep(_FAILURE_PAUSE_S)

    def _write_queued(self, lines: list[bytes]) -> None:
        """Write for ever. *lines* has those that were taken from the queue, and are not written yet."""
        size = 0
        while True:
            item = self._queue.get()
            unreported_drops = self.dropped - self._reported_drops
            if unreported_drops and isinstance(item, bytes) and self._queue.qsize() < self._limit // 2:
                self._reported_drops += unreported_drops
                item = (self._notice(unreported_drops) + "\n").encode() + item
            if lines and (isinstance(item, threading.Event) or size + len(item) > self._max_write_bytes):
                self._write(lines)
                lines.clear()
                size = 0
            if isinstance(item, threading.Event):
                item.set()
                continue
            lines.append(item)
            size += len(item)
            if self._queue.empty():
                self._write(lines)
                if len(lines) >= _FLOOD_LINES:
                    time.sleep(_FLOOD_PAUSE_S)
                lines.clear()
                size = 0

    def _write(self, lines: list[bytes]) -> None:
        view = memoryview(b"".join(lines))
        while view:
            try:
                if _identity(self._fd) != self._file_id:
                    # A handler closed the descriptor, and its number was reused, perhaps by a database connection.
                    self.dropped += len(lines)
                    return
                view = view[os.write(self._fd, view) :]
            except BlockingIOError:  # another process made the pipe non-blocking; this thread may wait
                time.sleep(0.02)
            except OSError:  # closed pipe, full disk: there is no other place to report it
                self.dropped += len(lines)
                return


def _identity(fd: int) -> tuple[int, int]:
    """The file behind *fd*, as its device and inode."""
    status = os.fstat(fd)
    return status.st_dev, status.st_ino
