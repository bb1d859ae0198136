"""The metrics of all processes of a service, and the page that Prometheus reads.

    process_files.py     the memory-mapped files to which each process writes its values, named after its writer
    labels.py    the values that a label may have
    step_labels.py   the values of the label "step", on which all processes agree through a file
    counters.py  the metrics that processes count; each is a field of one object
    accumulators.py     adds up the values of many runs and writes them together
    gauges.py    the values that the parent reads from the database and keeps in memory
    page.py      makes the page: adds up all files and appends the gauges

Metrics that users create in their handlers work in the same way. Each metric is described where it is created, and
`python -m supervisor.core.metrics` writes docs/metrics.md from these descriptions.

Elsewhere: serving the page (core/runtime/health_server.py); reading the values from the database
(service/parent/reporting/metrics_refresh.py).
"""

from supervisor.core.metrics.accumulators import BatchedCounter, BatchedHistogram
from supervisor.core.metrics.counters import Metrics, metrics
from supervisor.core.metrics.gauges import Gauges
from supervisor.core.metrics.labels import (
    MAX_LABELS,
    OTHER_LABEL,
    bounded_dynamic_label,
    bounded_label,
    known_labels,
    register_labels,
)
from supervisor.core.metrics.page import render, totals
from supervisor.core.metrics.process_files import (
    FORK_SERVER,
    PARENT,
    clear_gauges,
    make_directory,
    remove_directory,
    remove_process_files,
    setup,
)
from supervisor.core.metrics.step_labels import StepLabels

__all__ = [
    "FORK_SERVER",
    "MAX_LABELS",
    "OTHER_LABEL",
    "PARENT",
    "BatchedCounter",
    "BatchedHistogram",
    "Gauges",
    "Metrics",
    "StepLabels",
    "bounded_dynamic_label",
    "bounded_label",
    "clear_gauges",
    "known_labels",
    "make_directory",
    "metrics",
    "register_labels",
    "remove_directory",
    "remove_process_files",
    "render",
    "setup",
    "totals",
]
