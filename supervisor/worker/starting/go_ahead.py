"""The message that lets a fork server with a head start import the handlers.

Until then, the fork server's standard input is a socket to the parent. It is the only descriptor that `multiprocessing`
lets a fork server inherit. The message has the real standard input, and the parent's changes to the environment.

Always true: if the parent exits without sending the message, the fork server exits without importing any handler.

Elsewhere: why and when there is a head start (parent/workers/processes/head_start.py).
"""

import json
import os
import signal
import socket
from collections.abc import Mapping
from typing import Final

from supervisor.runtime import exit_codes

WAIT_VARIABLE: Final = "_SUPERVISOR_HEAD_START"
"""Set only for a fork server that must wait for the message."""
STDIN: Final = 0


def send(sock: socket.socket, changes: Mapping[str, str | None]) -> None:
    """Send the message. *changes* has the new value of each variable, or None to remove it."""
    socket.send_fds(sock, [b"!"], [STDIN])
    sock.sendall(json.dumps(changes).encode() + b"\n")


def wait() -> None:
    """If this fork server has a head start, wait for the message and apply it."""
    if os.environ.pop(WAIT_VARIABLE, None) is None:
        return
    with socket.socket(fileno=os.dup(STDIN)) as sock:
        sock.setblocking(True)  # whatever the default timeout is
        _, descriptors, _, _ = socket.recv_fds(sock, 1, 1)
        with sock.makefile("rb") as stream:
            line = stream.readline()
    if not line.endswith(b"\n"):
        os._exit(exit_codes.OK)
    for descriptor in descriptors:
        os.dup2(descriptor, STDIN)
        os.close(descriptor)
    for name, value in json.loads(line).items():
        if value is None:
            os.environ.pop(name, None)
        else:
            os.environ[name] = value
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGINT])
