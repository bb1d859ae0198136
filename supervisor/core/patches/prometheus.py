"""Lets a new worker continue the [metrics](../metrics.md) of the worker that it replaces, including your own metrics.

Changes: Sets `ValueClass` and `MmapedDict` in `prometheus_client.values`, and uses private parts of `MmapedDict`, of
histograms and of the multiprocess collector.

For: All processes of a supervisor.

Why: The library names its files after process ids, so every new worker would add files and slow down `/metrics`. It
also reserves no space for them, so a full disk would kill the process with SIGBUS.

Without it: `/metrics` has only the metrics that are read from the database, and none that the processes count
themselves.
"""

import errno
import os
from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from functools import cache
from typing import Any, Final

from prometheus_client import Histogram, Metric, values
from prometheus_client.mmap_dict import MmapedDict
from prometheus_client.multiprocess import MultiProcessCollector

from supervisor.core.patches import Patch
from supervisor.core.runtime.log import get_logger

patch = Patch(__name__)

_DIRECTORY_VARIABLE: Final = "PROMETHEUS_MULTIPROC_DIR"
_FIRST_FILE_BYTES: Final = 2**16
_ENTRY_BYTES: Final = 28  # the most that an entry needs besides its key: a length, padding and two floats


class _Writer(str):
    """The name of a writer. It equals no other writer, so that prometheus_client opens its files again."""

    __slots__ = ()
    __hash__ = str.__hash__
    __eq__ = object.__eq__  # the library compares the name at each write, so avoid calling a Python function
    __ne__ = object.__ne__


_writer = _Writer()
_directory = ""


def set_writer(writer: str, directory: str) -> None:
    """Write all values of this process to the files of *writer*. Those of its forks are dropped."""
    global _directory, _writer
    if patch.on:
        _directory = os.environ[_DIRECTORY_VARIABLE] = directory
        values.MmapedDict = _open_values  # type: ignore[attr-defined,assignment]
        _writer = _Writer(writer)
    if patch.apply():

        class Value(values.MultiProcessValue(lambda: _writer)):  # type: ignore[misc]
            def __init__(self, *args: Any, **options: Any) -> None:
                os.environ.setdefault(_DIRECTORY_VARIABLE, _directory)  # a handler may have cleared the environment
                super().__init__(*args, **options)

        values.ValueClass = Value
        patch.probe(lambda: values.ValueClass is Value)
        os.register_at_fork(after_in_child=_drop_values)


def observe_all(child: Histogram, bounds: tuple[float, ...], amounts: list[float]) -> None:
    """Observe *amounts*, with one write for each bucket."""
    try:
        buckets: list[Any] = child._buckets
        child._sum.inc(sum(amounts))
    except AttributeError:  # the library has changed; its public method is only slower
        for amount in amounts:
            child.observe(amount)
        return
    amounts.sort()
    start = 0
    count = len(amounts)
    last_bucket = len(bounds)
    while start < count:
        bucket = bisect_left(bounds, amounts[start])
        end = count if bucket == last_bucket else bisect_right(amounts, bounds[bucket], start + 1)
        buckets[bucket].inc(end - start)
        start = end


def with_cumulative_buckets(metrics: dict[str, Metric]) -> Iterable[Metric]:
    """*metrics* from the files, with the counts and cumulative buckets of their histograms."""
    return MultiProcessCollector._accumulate_metrics(metrics, True) if metrics else ()  # type: ignore[no-untyped-call]


class _InMemoryValues:
    """Replaces a mapped file in a process whose values are dropped."""

    def __init__(self, filename: str) -> None:
        self._values: dict[str, tuple[float, float]] = {}

    def read_value(self, key: str) -> tuple[float, float]:
        return self._values.get(key, (0.0, 0.0))

    def write_value(self, key: str, value: float, timestamp: float) -> None:
        self._values[key] = (value, timestamp)

    def close(self) -> None: ...


class _ReservedValues(MmapedDict):
    """A mapped file that grows only into reserved space. A new series is left out until there is room for it."""

    def read_value(self, key: str) -> Any:  # the library reads each key before it writes to it
        if self._has_room_for(key):
            return super().read_value(key)  # type: ignore[no-untyped-call]
        vars(self)["write_value"] = self._write_if_room  # until now, writes have needed no check
        return 0.0, 0.0

    def _write_if_room(self, key: str, value: float, timestamp: float) -> None:
        if self._has_room_for(key):
            super().write_value(key, value, timestamp)  # type: ignore[no-untyped-call]

    def _has_room_for(self, key: str) -> bool:
        if key in self._positions:
            return True
        size = self._capacity
        while self._used + len(key.encode()) + _ENTRY_BYTES > size:
            size *= 2  # as the library does
        return size == self._capacity or _reserve(self._fname, size)


def _open_values(filename: str) -> _ReservedValues | _InMemoryValues:
    return _ReservedValues(filename) if _reserve(filename, _FIRST_FILE_BYTES) else _InMemoryValues(filename)  # type: ignore[no-untyped-call]


def _reserve(filename: str, size: int) -> bool:
    """Extend the file to *size* bytes by writing zeros, so that it has no holes. False if the disk is full."""
    try:
        with open(filename, "ab", buffering=0) as file:
            while (missing := size - file.tell()) > 0:
                file.write(bytes(missing))
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT, errno.EFBIG):
            raise
        _warn_once(os.getpid(), error.strerror)
        return False
    return True


@cache
def _warn_once(_pid: int, reason: str) -> None:
    get_logger("metrics").warning(
        "metrics.incomplete", reason=reason, remedy="free some space in SUPERVISOR_RUN_DIR, and restart the supervisor"
    )


def _drop_values() -> None:
    """Drop the values of a forked process until it calls `set_writer`, as a worker does at once."""
    global _writer
    values.MmapedDict = _InMemoryValues  # type: ignore[attr-defined,assignment]
    _writer = _Writer(_writer)
