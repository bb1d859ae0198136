"""A socket pair that delivers each packet whole or not at all, even if the sender is killed.

Linux provides this as SOCK_SEQPACKET. Other systems use a stream, with a two-byte length before each packet.

Always true: nothing is read beyond the end of a packet, so the socket is readable as long as packets wait.
"""

import contextlib
import errno
import socket
import sys
from typing import Final

_LENGTH_BYTES: Final = 2
_BUFFER_BYTES: Final = 200 * 1024  # as on Linux; macOS gives 8 KiB


def open_pair() -> tuple[socket.socket, socket.socket]:
    """Return both ends. Send and receive through `packets_of`."""
    if sys.platform == "linux":
        with contextlib.suppress(AttributeError, OSError):
            return socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    pair = socket.socketpair(socket.AF_UNIX, socket.SOCK_STREAM)
    for end in pair:
        for buffer in (socket.SO_SNDBUF, socket.SO_RCVBUF):
            with contextlib.suppress(OSError):  # a small buffer only needs more calls
                end.setsockopt(socket.SOL_SOCKET, buffer, _BUFFER_BYTES)
    return pair


class StreamPackets:
    """`send` and `recv` of a packet socket, over a stream. A packet has 1 to 65,535 bytes."""

    def __init__(self, sock: socket.socket) -> None:
        self._sock = sock
        self._unsent = b""
        self._received = b""

    def send(self, packet: bytes) -> int:
        """Send *packet*. After a BlockingIOError it may be partly sent, so call again with the same packet."""
        self._unsent = self._unsent or len(packet).to_bytes(_LENGTH_BYTES) + packet
        while self._unsent:
            try:
                self._unsent = self._unsent[self._sock.send(self._unsent) :]
            except OSError as error:
                if error.errno == errno.ENOBUFS:  # macOS is short of buffers for a moment
                    raise BlockingIOError from error
                raise
        return len(packet)

    def recv(self, max_bytes: int) -> bytes:
        """Return the next packet, cut to *max_bytes*. At the end of the stream return b"", and drop a half packet."""
        while missing := self._missing_bytes():
            if not (chunk := self._sock.recv(missing)):
                return b""
            self._received += chunk
        packet, self._received = self._received[_LENGTH_BYTES:], b""
        return packet[:max_bytes]

    def _missing_bytes(self) -> int:
        length = int.from_bytes(self._received[:_LENGTH_BYTES]) if len(self._received) >= _LENGTH_BYTES else 0
        return _LENGTH_BYTES + length - len(self._received)


def packets_of(sock: socket.socket) -> socket.socket | StreamPackets:
    """Return an object that sends and receives whole packets on *sock*."""
    return StreamPackets(sock) if sock.type == socket.SOCK_STREAM else sock
