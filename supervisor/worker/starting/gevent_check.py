"""Detects gevent's patch of `threading`. A worker needs real threads for synchronous handlers and for logging."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module
from importlib.util import find_spec


def problem() -> str | None:
    """What is wrong, and the remedy; None if a worker can run."""
    is_patched = getattr(sys.modules.get("gevent.monkey"), "is_module_patched", None)
    if is_patched is None or not is_patched("threading"):
        return None
    return (
        "gevent has patched threading, but a worker needs real threads: call monkey.patch_all() only where your web "
        "server starts, or pass thread=False"
    )


@contextmanager
def declined() -> Iterator[None]:
    """Suppress any `patch_all` that includes threads. Use this block to import a web server's code."""
    events = import_module("gevent.events") if find_spec("gevent") else None

    def decline(event: object) -> None:
        if events and isinstance(event, events.GeventWillPatchAllEvent) and event.will_patch_module("thread"):
            raise events.DoNotPatch

    subscribers = events.subscribers if events else []
    subscribers.append(decline)
    try:
        yield
    finally:
        subscribers.remove(decline)
