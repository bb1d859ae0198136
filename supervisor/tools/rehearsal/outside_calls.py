"""Refuses every new network connection of this process, whatever library tries to open one.

    refuse_outside_calls()      from now on, `connect` fails with "Network is unreachable", also in C libraries
    outside_calls               the addresses that Python code has tried since the list was cleared

The kernel does it (seccomp). Connections that are open already go on. It cannot be undone, and holds for all threads,
and for processes that are started later. So call it in a process of its own.
"""

import errno
import os
import re
import sys
from typing import Any, Final

from supervisor.core.runtime import this_worker
from supervisor.core.runtime.causes import with_causes
from supervisor.core.runtime.platform import sandbox
from supervisor.errors import SupervisorError

outside_calls: Final[list[str]] = []
#: How libraries report the kernel's refusal. Libraries in C do not trigger the audit hook.
_REFUSAL_TEXTS: Final = re.compile(
    rf"{os.strerror(errno.ENETUNREACH)}|name resolution|name or service not known|connection is bad"
    "|(fail(ed|ure)|unable|could ?n[o']t) (to )?connect",
    re.IGNORECASE,
)


class CannotRefuse(SupervisorError):
    """This machine cannot refuse network connections to a process."""

    def __str__(self) -> str:
        return f"network calls cannot be blocked on this machine: {self.args[0]}. {self.args[1]}"


def refuse_outside_calls(remedy: str = "Use --rehearse on Linux, or retry with --canary") -> None:
    """Let every attempt of this process to open a connection fail. Raises CannotRefuse, with *remedy*."""
    if (obstacle := sandbox.refuse_connections()) is not None:
        raise CannotRefuse(obstacle, remedy)
    sys.addaudithook(_record_address)
    this_worker.is_offline = True


def is_blocked_network_error(error: str) -> bool:
    """Whether *error* is what a library says if it cannot connect."""
    return _REFUSAL_TEXTS.search(error) is not None


def comes_from_blocked_call(error: BaseException | None) -> bool:
    """Whether the kernel's refusal has led to *error*. A library may hide it behind its own text, like httpx."""
    causes = () if error is None else with_causes(error, lambda one: one.__cause__ or one.__context__, members=True)
    return any(isinstance(cause, OSError) and cause.errno == errno.ENETUNREACH for cause in causes)


def _record_address(event: str, arguments: tuple[Any, ...]) -> None:
    """Remember where Python code wants to connect to."""
    if event == "socket.getaddrinfo":
        host, port = arguments[:2]
    elif event == "socket.connect":
        host, port = arguments[1][:2] if isinstance(arguments[1], tuple) else (arguments[1], None)
    else:
        return
    text = ":".join(
        part.decode(errors="replace") if isinstance(part, bytes) else str(part) for part in (host, port) if part
    )
    if text not in outside_calls:
        outside_calls.append(text)
