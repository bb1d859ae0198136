"""Detects the patches of gevent that conflict with real threads, which a worker needs for handlers and for logging."""

import asyncio
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module
from importlib.util import find_spec
from typing import Final

from supervisor.core.runtime.log import get_logger
from supervisor.service.worker.services.shared_threads import SharedThreads

ADVICE: Final = "monkey.patch_all(thread=False, queue=False, subprocess=False, os=False, signal=False)"
_HARM: Final = {
    "queue": "a thread pool or a queue between threads can hang",
    "subprocess": "a synchronous handler cannot start a subprocess",
    "os": "a synchronous handler cannot fork",
}
_EARLY_POOL: Final = SharedThreads()
"""Created before the handlers are imported, so it has a real queue. It has no threads until it is used."""


def problem() -> str | None:
    """What is wrong, and the remedy; None if a worker can run."""
    is_patched = getattr(sys.modules.get("gevent.monkey"), "is_module_patched", None)
    if is_patched is None or not is_patched("threading"):
        return None
    return (
        "gevent has patched threading, but a worker needs real threads: call monkey.patch_all() only where your web "
        f"server starts, or call {ADVICE}"
    )


@contextmanager
def around_start_hooks() -> Iterator[None]:
    """Keep the event loop's thread pool working, which runs `def` steps, and warn of what else gevent has broken."""
    loop = asyncio.get_running_loop()
    at_import = _harmful_patches()
    if "queue" in at_import:
        loop.set_default_executor(_EARLY_POOL)
    yield
    patched = _harmful_patches()
    if "queue" in patched and "queue" not in at_import:
        loop.set_default_executor(_EARLY_POOL)
    if patched:
        get_logger("worker").warning(
            "gevent.patched",
            reason=f"gevent has patched {', '.join(patched)}: {'; '.join(_HARM[name] for name in patched)}",
            remedy=f"call {ADVICE}",
        )


def _harmful_patches() -> list[str]:
    monkey = sys.modules.get("gevent.monkey")
    return [name for name in _HARM if monkey is not None and monkey.is_module_patched(name)]


@contextmanager
def suppress_patch_all() -> Iterator[None]:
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
