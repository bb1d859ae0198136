"""Limits the values of the labels "kind", "queue" and "error".

Only names from handlers and settings become values. All other names of jobs are counted as "other", so that the page
does not grow with them. Classes of errors are not known before: the first ones that a process meets become values.

Always true: a label has at most `MAX_LABELS` values, and "other".
"""

import threading
from collections.abc import Iterable
from typing import Final

MAX_LABELS: Final = 100
OTHER_LABEL: Final = "other"

MAX_LEARNED: Final = 20

_registered: Final[dict[str, dict[str, None]]] = {}
_learned: Final[dict[str, set[str]]] = {}
_lock: Final = threading.Lock()


def register_labels(name: str, values: Iterable[str]) -> None:
    """Allow these values for the label *name* ("kind" or "queue"). They must come from handlers or settings, not jobs.

    Only the first `MAX_LABELS` values are kept. So each process must call this with the same values in the same order.
    """
    with _lock:
        allowed_values = _registered.setdefault(name, {})
        for value in values:
            if len(allowed_values) >= MAX_LABELS:
                return
            allowed_values[value] = None


def bounded_label(name: str, value: str) -> str:
    """*value* if it was registered for label *name*, else "other"."""
    return value if value in _registered.get(name, ()) else OTHER_LABEL


def known_labels(name: str) -> tuple[str, ...]:
    """The values registered for label *name*, in the order of their registration."""
    return tuple(_registered.get(name, ()))


def bounded_dynamic_label(name: str, value: str) -> str:
    """*value* if it is among the first `MAX_LEARNED` for label *name* in this process, else "other". For gauges."""
    with _lock:
        allowed_values = _learned.setdefault(name, set())
        if len(allowed_values) < MAX_LEARNED:
            allowed_values.add(value)
        return value if value in allowed_values else OTHER_LABEL
