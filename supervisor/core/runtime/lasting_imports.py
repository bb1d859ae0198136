"""Keeps the garbage collector away from modules that a process of the service needs until it exits."""

import gc
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def lasting_imports() -> Iterator[None]:
    """Disable the collector inside the block, and then exclude all present objects from later collections.

    Imports create many objects and little garbage, so scanning them would only delay the first job.
    """
    gc.disable()
    try:
        yield
        gc.freeze()
    finally:
        gc.enable()
