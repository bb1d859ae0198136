"""Makes the page that Prometheus reads: it adds up the files of all writers, and appends the parent's gauges.

Always true: making the page sends no query and asks no other process. A file that a dying process left incomplete is
skipped. So are files named after a pid: they come from programs that a handler started, which inherit the environment.
"""

import contextlib
import copy
import glob
import json
import os
import time
from collections.abc import Container, Iterable, Iterator
from typing import Final

from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.metrics_core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.mmap_dict import MmapedDict
from prometheus_client.multiprocess import MultiProcessCollector
from prometheus_client.process_collector import ProcessCollector
from prometheus_client.registry import Collector

from supervisor.core.patches.prometheus import with_cumulative_buckets
from supervisor.core.runtime.platform import has_proc, this_process

_SUMMED_TYPES: Final = ("counter", "histogram", "summary")


class _FileCollector(Collector):
    """The sums of all files in a directory."""

    def __init__(self, directory: str | os.PathLike[str], only: Container[str] | None) -> None:
        self._directory = directory
        self._only_names = only

    def collect(self) -> Iterator[Metric]:
        for metric in _sums(self._directory):
            if self._only_names is None or metric.name in self._only_names:
                yield metric
        gauges = list(_files(self._directory, "gauge_*.db"))
        for _ in range(3):  # a gauge file may disappear meanwhile, because its worker has ended
            try:
                merged = MultiProcessCollector.merge(gauges)  # type: ignore[no-untyped-call]
                yield from (metric for metric in merged if self._only_names is None or metric.name in self._only_names)
                return
            except Exception:
                gauges = [name for name in gauges if _is_readable(name)]


def _sums(directory: str | os.PathLike[str]) -> Iterable[Metric]:
    """The metrics that are not gauges. Values are added up before the keys are parsed, which saves most of the work."""
    metrics: dict[str, Metric] = {}
    for metric_type in _SUMMED_TYPES:
        totals: dict[str, float] = {}
        for file in _files(directory, f"{metric_type}_*.db"):
            for key, value in _entries(file):
                totals[key] = totals.get(key, 0.0) + value
        for key, value in totals.items():
            name, sample, labels, text = json.loads(key)
            metric = metrics.get(name)
            if metric is None:
                metric = metrics[name] = Metric(name, text, metric_type)
            metric.add_sample(sample, tuple(sorted(labels.items())), value)  # type: ignore[arg-type]
    return with_cumulative_buckets(metrics)


def _entries(file: str) -> list[tuple[str, float]]:
    """The keys and values of a file. There are none if the file is incomplete or was removed."""
    try:
        return [(key, value) for key, value, *_ in MmapedDict.read_all_values_from_file(file)]  # type: ignore[no-untyped-call]
    except Exception:
        return []


def _files(directory: str | os.PathLike[str], pattern: str) -> Iterator[str]:
    return filter(_has_named_writer, glob.iglob(os.path.join(glob.escape(os.fspath(directory)), pattern)))


def _has_named_writer(name: str) -> bool:
    return not os.path.basename(name).rpartition("_")[2].removesuffix(".db").isdigit()


def _is_readable(name: str) -> bool:
    try:
        MultiProcessCollector.merge([name])  # type: ignore[no-untyped-call]
    except Exception:
        return False
    return True


class _ProcessWithoutProc(Collector):
    """The series of `ProcessCollector` that a process can know without /proc."""

    def collect(self) -> Iterator[Metric]:
        yield CounterMetricFamily("process_cpu_seconds", "Processor time, of user and system.", time.process_time())
        yield GaugeMetricFamily("process_open_fds", "Open descriptors.", len(this_process.descriptors()))
        yield GaugeMetricFamily("process_max_fds", "The limit of open descriptors.", os.sysconf("SC_OPEN_MAX"))
        with contextlib.suppress(OSError):  # no descriptor is left, as the two series above show
            peak_bytes = this_process.resident_bytes()
            yield GaugeMetricFamily("process_resident_memory_bytes", "The most resident memory so far.", peak_bytes)


class _WithDatabaseLabel(Collector):
    """The series of *inner* with the label `database`. A handler's metric that has such a label keeps its own."""

    def __init__(self, inner: Collector, name: str) -> None:
        self._inner = inner
        self._label = {"database": name}

    def collect(self) -> Iterator[Metric]:
        for metric in map(copy.copy, self._inner.collect()):
            metric.samples = [sample._replace(labels=self._label | sample.labels) for sample in metric.samples]
            yield metric


def render(
    directory: str | os.PathLike[str],
    facts: Iterable[Collector] = (),
    *,
    only: Container[str] | None = None,
    database: str | None = None,
) -> bytes:
    """The page in Prometheus' text format: the sums of all writers, *facts*, and the process metrics of the caller.

    Args:
        only: The names of the metrics to take from the files, without `_total`. None takes all.
        database: The name of the database, as a label of every series.
    """
    registry = CollectorRegistry(auto_describe=False)
    process = ProcessCollector(registry=None) if has_proc() else _ProcessWithoutProc()
    for collector in (_FileCollector(directory, only), *facts, process):
        registry.register(collector if database is None else _WithDatabaseLabel(collector, database))
    return generate_latest(registry)


def totals(
    directory: str | os.PathLike[str], name: str, *labels: str, writer: str = "*"
) -> dict[tuple[str, ...], float]:
    """The sum of *name* over all writers, or of one *writer*, for each combination of *labels*.

    *name* is a counter, or the `_sum` or `_bucket` of a histogram. A bucket does not include the lower ones.
    """
    metric, _, suffix = name.rpartition("_")
    key_prefix = json.dumps([metric, name]).removesuffix("]")
    by_key: dict[str, float] = {}
    for file in _files(directory, f"{'counter' if suffix == 'total' else 'histogram'}_{writer}.db"):
        for key, value in _entries(file):
            if key.startswith(key_prefix):
                by_key[key] = by_key.get(key, 0.0) + value
    by_labels: dict[tuple[str, ...], float] = {}
    for key, value in by_key.items():
        sample_labels = json.loads(key)[2]
        label_values = tuple(sample_labels[label] for label in labels)
        by_labels[label_values] = by_labels.get(label_values, 0.0) + value
    return by_labels
