"""Parses the application's source while other code of the application may be running."""

import ast
import threading
from typing import Final

_parse_lock: Final = threading.RLock()


def parse(source: str | bytes) -> ast.Module:
    """Do what `ast.parse` does.

    Python 3.11 raises SystemError if another parse begins during this one. That happens in another thread, or in a
    finalizer that formats a traceback, as asyncio does for a task whose exception was never retrieved.
    """
    with _parse_lock:
        for _ in range(3):
            try:
                return ast.parse(source)
            except SystemError:
                continue
        return ast.parse(source)
