"""A TCP proxy in front of the bench's server. It counts round trips and statements, and can add a delay.

    with Distance(server.port, delay_ms=1) as far:
        psycopg.connect(far.url(direct))

A round trip begins when a client sends and the server has spoken last on that connection. So the statements of a
pipeline count once. The whole delay is put on the way to the server. The proxy is a process of its own, and takes its
share of the processors.
"""

import argparse
import select
import socket
import subprocess
import sys
import time
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from types import TracebackType
from typing import Final, Self

from bench.tools.ground import Ground
from bench.tools.service import ROOT

_CHUNK: Final = 256 * 1024
_PROTOCOL_3: Final = b"\0\3"  # follows the length of a startup message
_TIMER_SLACK_S: Final = 50e-6  # Linux ends a sleep so much later than it was asked to


class Distance:
    """The proxy for the server on *port* of 127.0.0.1. It runs inside the block.

    Args:
        only: Application names. Only their connections are counted, and their statements too.
    """

    def __init__(self, port: int, delay_ms: float, only: Sequence[str] = ()) -> None:
        self._only = only
        self._target = port
        self._delay_ms = delay_ms

    def __enter__(self) -> Self:
        self._process = subprocess.Popen(
            [sys.executable, "-m", "bench.tools.distance", str(self._target), str(self._delay_ms), *self._only],
            cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0,
        )  # fmt: skip
        self._port = self._answer()
        return self

    def __exit__(self, kind: type[BaseException] | None, exc: BaseException | None, tb: TracebackType | None) -> None:
        self._process.communicate(timeout=10)  # it ends with its input

    def url(self, direct: str) -> str:
        """The URI that leads to the same database as *direct*, through the proxy."""
        return direct.replace(f":{self._target}/", f":{self._port}/")

    def trips(self) -> int:
        """The round trips so far."""
        return self._ask(b"t")

    def statements(self) -> int:
        """The statements that the server has completed so far, for the connections in *only*."""
        return self._ask(b"s")

    def _ask(self, question: bytes) -> int:
        assert self._process.stdin is not None
        self._process.stdin.write(question)
        return self._answer()

    def _answer(self) -> int:
        assert self._process.stdout is not None
        if not (line := self._process.stdout.readline()):
            raise RuntimeError(f"the proxy exited with {self._process.wait(10)}")
        return int(line)


def delay_option(parser: argparse.ArgumentParser) -> None:
    """Add the option that lists the distances to measure at."""
    parser.add_argument(
        "--delay-ms",
        type=lambda text: [float(word) for word in text.split(",")],
        default=[0.0],
        metavar="MS,...",
        help="make each round trip to the server so much longer (default: 0)",
    )


@contextmanager
def away(ground: Ground, direct: str, delay_ms: float) -> Iterator[str]:
    """Yield a URI by which the database *direct* is so far away. Without a delay there is no proxy."""
    if not delay_ms:
        yield direct
        return
    with Distance(ground.server.port, delay_ms) as proxy:
        yield proxy.url(direct)


@dataclass(slots=True, eq=False)
class _End:
    """One of the two sockets of a proxied connection."""

    sock: socket.socket
    is_client: bool
    other: _End = field(init=False)
    spoke_last: bool = False
    counted: bool = False
    unparsed: bytearray = field(default_factory=bytearray)
    unsent: bytearray = field(default_factory=bytearray)
    closing: bool = False

    def fileno(self) -> int:
        return self.sock.fileno()


class _Proxy:
    """The loop. It uses select(), whose timeouts are finer than the milliseconds of epoll."""

    def __init__(self, target: int, delay_s: float, only: Sequence[str]) -> None:
        self._only = [b"application_name\0" + name.encode() for name in only]
        self._target = target
        self._delay_s = max(0.0, delay_s - _TIMER_SLACK_S)
        self._door = socket.create_server(("127.0.0.1", 0))
        self._reading: set[_End] = set()
        self._writing: set[_End] = set()
        self._under_way: deque[tuple[float, _End, bytes]] = deque()
        self._trips = self._statements = 0

    def serve(self) -> None:
        print(self._door.getsockname()[1], flush=True)
        while True:
            wait_s = max(0.0, self._under_way[0][0] - time.monotonic()) if self._under_way else None
            readable, writable, _ = select.select([sys.stdin, self._door, *self._reading], self._writing, [], wait_s)
            for end in writable:
                self._flush(end)
            for one in readable:
                if isinstance(one, _End):
                    self._read(one)
                elif one is self._door:
                    self._accept()
                elif question := sys.stdin.buffer.read(1):
                    print(self._trips if question == b"t" else self._statements, flush=True)
                else:
                    return
            while self._under_way and self._under_way[0][0] <= time.monotonic():
                self._deliver(*self._under_way.popleft()[1:])

    def _accept(self) -> None:
        client = _End(self._door.accept()[0], is_client=True)
        server = _End(socket.create_connection(("127.0.0.1", self._target)), is_client=False)
        client.other, server.other = server, client
        for end in (client, server):
            end.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            end.sock.setblocking(False)
            self._reading.add(end)

    def _read(self, end: _End) -> None:
        if end not in self._reading:
            return
        try:
            data = end.sock.recv(_CHUNK)
        except ConnectionError:
            data = b""
        if not data:
            self._reading.remove(end)
        elif end.is_client and not end.spoke_last and (end.counted or not self._only):
            self._trips += 1
        if self._only:
            self._count_statements(end, data)
        end.spoke_last, end.other.spoke_last = True, False
        if end.is_client and self._delay_s:
            self._under_way.append((time.monotonic() + self._delay_s, end.other, data))
        else:
            self._deliver(end.other, data)

    def _count_statements(self, end: _End, data: bytes) -> None:
        """Count the server's CommandComplete messages. Each message after the start has a type and a length."""
        if end.is_client:
            if not end.counted and data[4:6] == _PROTOCOL_3:
                end.counted = end.other.counted = any(name in data for name in self._only)
        elif end.counted:
            stream = end.unparsed
            stream += data
            while len(stream) >= 5 and len(stream) > (length := int.from_bytes(stream[1:5])):
                self._statements += stream.startswith(b"C")
                del stream[: 1 + length]

    def _deliver(self, end: _End, data: bytes) -> None:
        """Send *data* to *end*. No data means that the other end has closed."""
        end.unsent += data
        end.closing |= not data
        self._flush(end)

    def _flush(self, end: _End) -> None:
        try:
            del end.unsent[: end.sock.send(end.unsent)]
        except BlockingIOError:
            pass
        except OSError:  # nobody is left to read it
            end.unsent.clear()
        if end.unsent:
            self._writing.add(end)
            return
        self._writing.discard(end)
        if end.closing:
            for one in (end, end.other):
                self._reading.discard(one)
                self._writing.discard(one)
                one.sock.close()


if __name__ == "__main__":
    _Proxy(int(sys.argv[1]), float(sys.argv[2]) / 1000, sys.argv[3:]).serve()
