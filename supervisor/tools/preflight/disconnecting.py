"""Takes the network away from a process that has imported the handlers with it.

An import may need its servers, as it does in a worker. A replay must reach none: not with a new connection, and not
through a connection, a thread or a subprocess that the import has left.
"""

import os
import re
import signal
import socket
import stat
from collections.abc import Collection
from contextlib import suppress
from typing import Final

from supervisor.core.runtime.platform import processes, this_process
from supervisor.service.worker.starting.fork_hazards import is_resource_tracker
from supervisor.tools.rehearsal.outside_calls import refuse_outside_calls

#: How clients report that their connection or process is gone, if they raise no OSError.
_LOSS_TEXTS: Final = re.compile(
    "connection.*(closed|lost)|(closed|lost).*connection|broken pipe|gone away|SSL (SYSCALL )?error|process pool",
    re.IGNORECASE,
)
_has_disconnected = False


def disconnect(keep: Collection[int]) -> None:
    """Refuse new connections, and end the open ones except for the descriptors *keep*. Raises CannotRefuse."""
    global _has_disconnected
    refuse_outside_calls("Run the check on Linux, for example in the image that you deploy")
    _has_disconnected = _shut_down_sockets(keep) + kill_subprocesses() > 0


def is_disconnect_error(error: str) -> bool:
    """Whether *error* seems to come from something that `disconnect` has ended."""
    return _has_disconnected and _LOSS_TEXTS.search(error) is not None


def _shut_down_sockets(keep: Collection[int]) -> int:
    """The descriptors stay open, or a client could write to a file that gets the same number later."""
    sockets = {fd: status.st_ino for fd, status in this_process.descriptors().items() if stat.S_ISSOCK(status.st_mode)}
    kept_inodes, count = {sockets.get(fd) for fd in (2, *keep)}, 0  # stderr may be a socket of the journal
    for fd in (fd for fd, inode in sockets.items() if inode not in kept_inodes):
        # Linux also shuts down a socket that is not connected, although it reports an error.
        with suppress(OSError), socket.socket(fileno=os.dup(fd)) as sock:
            is_pair = sock.family == socket.AF_UNIX and not sock.getpeername()  # event loops wake themselves with these
            if not is_pair and not sock.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
                count += 1
                sock.shutdown(socket.SHUT_RDWR)
    return count


def kill_subprocesses() -> int:
    """Kill all descendants, and count the children. The refusal does not apply to processes that exist already."""
    pids = [pid for pid in this_process.children() if not is_resource_tracker(pid)]
    children = processes.children_by_parent() if pids else {}
    count = len(pids)
    while pids:
        pid = pids.pop()
        pids += children.get(pid, ())
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    return count
