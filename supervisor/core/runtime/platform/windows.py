"""Detects Windows, where an application can use the queue but cannot run a supervisor.

Always true: an unsupported operation is rejected before it imports a module that Windows lacks, or changes anything.

Elsewhere: its event loops (loops.py); what works there (docs/reference/platforms.md).
"""

import functools
import os
import sys

from supervisor.errors import PlatformUnsupported


@functools.cache
def is_windows() -> bool:
    """Whether this system lacks the forks, signals and file locks of POSIX."""
    try:
        import fcntl  # noqa: F401
    except ImportError:
        return True
    return sys.platform == "win32" or not hasattr(os, "fork")


def refuse_on_windows(what: str, remedy: str = "use WSL or a container") -> None:
    """Raise PlatformUnsupported if this is Windows."""
    if is_windows():
        raise PlatformUnsupported(what, remedy)
