"""Lets a new worker continue the [metrics](../metrics.md) of the worker that it replaces, including your own metrics.

Changes: Sets `ValueClass` and `MmapedDict` in `prometheus_client.values`, and uses private parts of histograms and of
the multiprocess collector.

For: All processes of a supervisor.

Why: The library names its files after process ids, so every new worker would add files and slow down `/metrics`.

Without it: `/metrics` has only the metrics that are read from the database, and none that the processes count
themselves.
"""

import os
from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from typing import Any

from prometheus_client import Histogram, Metric, values
from prometheus_client.mmap_dict import MmapedDict
from prometheus_client.multiprocess import MultiProcessCollector

from supervisor.patches import Patch

patch = Patch(__name__)


class _Writer(str):
    """The name of a writer. It equals no other writer, so that prometheus_client opens its files again."""

    __slots__ = ()
    __hash__ = str.__hash__
    __eq__ = object.__eq__  # the library compares the name at each write, so avoid calling a Python function
    __ne__ = object.__ne__


_writer = _Writer()


def set_writer(writer: str, directory: str) -> None:
    """Write all values of this process to the files of *writer*. Those of its forks are dropped."""
    global _writer
    if patch.on:
        os.environ["PROMETHEUS_MULTIPROC_DIR"] = directory
        values.MmapedDict = MmapedDict  # type: ignore[attr-defined]
        _writer = _Writer(writer)
    if patch.apply():
        value_class = values.ValueClass = values.MultiProcessValue(lambda: _writer)  # type: ignore[no-untyped-call]
        patch.probe(lambda: values.ValueClass is value_class)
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


def _drop_values() -> None:
    """Drop the values of a forked process until it calls `set_writer`, as a worker does at once."""
    global _writer
    values.MmapedDict = _InMemoryValues  # type: ignore[attr-defined,assignment]
    _writer = _Writer(_writer)
