"""Metrics that add up the values of many runs in memory, and write them together.

Writing one value to a mapped file takes a microsecond or two, and a run has six values. With this, a batch of runs of
the same kind costs as much as a single run.

    observe, inc   once per run: change values in memory
    flush          once per round trip to the database: write them to the files, from which the page reads them

Always true: flushed values count even if the process is killed. Values that are not flushed are lost with the process.
Unknown names of kinds and queues stay in memory only until the next flush.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable
from typing import Any, Final

from prometheus_client import Counter, Histogram

from supervisor.core.metrics.labels import OTHER_LABEL, bounded_label
from supervisor.core.patches.prometheus import observe_all

Key = tuple[str, ...]
_BOUNDED_LABELS: Final = ("queue", "kind")


class _Children:
    """The children of a metric by their original label values. Only children with known names are kept.

    *metric* returns the metric, which need not exist until a value is written.
    """

    def __init__(self, metric: Callable[[], Any], names: tuple[str, ...]) -> None:
        self._metric = metric
        self._names = names
        self._known: dict[Key, Any] = {}

    def __getitem__(self, key: Key) -> Any:
        child = self._known.get(key)
        if child is None:
            values = [
                bounded_label(name, value) if name in _BOUNDED_LABELS else value
                for name, value in zip(self._names, key, strict=True)
            ]
            child = self._metric().labels(*values) if values else self._metric()
            if OTHER_LABEL not in values:
                self._known[key] = child
        return child


class BatchedCounter:
    """A counter that writes its value when it is flushed."""

    def __init__(self, counter: Callable[[], Counter], *names: str) -> None:
        self._children = _Children(counter, names)
        self._new: defaultdict[Key, float] = defaultdict(int)

    def inc(self, key: Key = (), amount: float = 1) -> None:
        """Add *amount* to the child with the label values *key*."""
        self._new[key] += amount

    def flush(self) -> None:
        """Write the values since the last flush."""
        if self._new:
            for key, amount in self._new.items():
                self._children[key].inc(amount)
            self._new.clear()


class BatchedHistogram:
    """A histogram that writes its values when it is flushed."""

    def __init__(self, histogram: Callable[[], Histogram], bounds: tuple[float, ...], *names: str) -> None:
        self._children = _Children(histogram, names)
        self._bounds = bounds
        self._new: defaultdict[Key, list[float]] = defaultdict(list)

    def observe(self, value: float, key: Key = ()) -> None:
        """Add one value to the child with the label values *key*."""
        self._new[key].append(value)

    def observe_all(self, values: Iterable[float], key: Key = ()) -> None:
        """Add *values* to the child with the label values *key*."""
        self._new[key] += values

    def flush(self) -> None:
        """Write the values since the last flush."""
        if self._new:
            for key, values in self._new.items():
                observe_all(self._children[key], self._bounds, values)
            self._new.clear()
