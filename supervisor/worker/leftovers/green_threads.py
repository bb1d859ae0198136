"""Finds the one patch of gevent that a worker cannot run with: plain handlers and the log need real threads."""

import sys


def problem() -> str | None:
    """What is wrong, and the remedy; None if a worker can run."""
    is_patched = getattr(sys.modules.get("gevent.monkey"), "is_module_patched", None)
    if is_patched is None or not is_patched("threading"):
        return None
    return (
        "gevent has patched threading, but a worker needs real threads: call monkey.patch_all() only where your web "
        "server starts, or give it thread=False"
    )
