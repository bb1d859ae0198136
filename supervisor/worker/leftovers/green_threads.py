"""Finds the monkey patches of gevent. A worker needs real threads, and sockets that its own event loop can wait for."""

import sys
from typing import Final

_NEEDED: Final = ("threading", "socket", "select", "selectors", "signal", "os", "queue")


def problem() -> str | None:
    """What gevent has patched, and the remedy; None if a worker can run."""
    monkey = sys.modules.get("gevent.monkey")
    is_patched = getattr(monkey, "is_module_patched", None)
    patched = [name for name in _NEEDED if is_patched(name)] if is_patched else []
    if not patched:
        return None
    return (
        f"gevent has patched {', '.join(patched)}, and a worker cannot run with that. Call monkey.patch_all() only "
        "where your web server starts, and in no module that handlers import. Plain handlers need no patches"
    )
