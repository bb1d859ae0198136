"""Warns of input that is valid, but probably does not mean what its author expects.

Always true: a warning never raises. Python's `warnings` would stop a program that runs with `-W error`.

Elsewhere: the same for settings (settings/odd_lists.py).
"""

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import lru_cache
from typing import Final

_receivers: Final[list[Callable[[str], object]]] = []


@lru_cache(maxsize=1000)
def warn(text: str) -> None:
    """Report *text* once: in the log of a service, or else through `logging`. It must name what it is about."""
    if _receivers:
        _receivers[-1](text)
    elif (log := sys.modules.get("supervisor.runtime.log")) and log.is_configured():
        log.get_logger("input").warning("input.doubtful", reason=text)
    else:
        import logging  # producers import this module, and no logging

        logging.getLogger("supervisor").warning("%s", text)


@contextmanager
def redirected(receiver: Callable[[str], object]) -> Iterator[None]:
    """Give the warnings of all threads to *receiver* until the block ends, also those that were reported before."""
    warn.cache_clear()
    _receivers.append(receiver)
    try:
        yield
    finally:
        _receivers.remove(receiver)
        warn.cache_clear()
