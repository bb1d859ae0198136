"""`python -m supervisor.core.metrics` writes docs/metrics.md."""

from collections.abc import Iterable
from pathlib import Path

from supervisor.core.metrics.counters import MetricDescription, Metrics
from supervisor.core.metrics.gauges import GAUGE_DESCRIPTIONS
from supervisor.core.metrics.labels import MAX_LABELS
from supervisor.core.metrics.step_labels import MAX_STEP_LABELS

_HEAD = f"""# Metrics

A running supervisor serves Prometheus metrics on `SUPERVISOR_HEALTH_PORT`:

```sh
curl http://127.0.0.1:9090/metrics
```

The endpoint covers the parent process and all of its workers. A scrape does not query the database or interrupt the
workers. You can find alert rules in `deploy/prometheus` and a Grafana dashboard in `deploy/grafana`.

* **Your own metrics** are included. Create them with prometheus_client at the top level of a handler module.
* **Label cardinality is limited.** The `queue` and `kind` labels only use names that appear in your handlers and
  settings, up to {MAX_LABELS} each. All other names are reported as `other`.
* **The `step` label** is the name of a step, signal or topic, cut at its first colon or number: `approval:7` becomes
  `approval:*`, and `order-7-paid` becomes `order-#`. A short number that is part of a step's name stays, as in
  `1. load` or `k8s`. Put personal data after a colon, or into `item=`. Each supervisor
  keeps the first {MAX_STEP_LABELS} names of a kind, and reports further names as `other`.
* **A [named database](tenants.md#multiple-databases)** adds a `database` label to every series.
* **Counters** start at 0 when the supervisor starts, and keep their values when a worker crashes or is recycled. Once a
  worker has stored the result of a run, the run is counted even if the worker is killed at that moment. In that case,
  the step counter can miss one step, and the times of steps and workflows can miss the last second.

<!-- `make docs` writes this page. Do not edit it. -->

## Several supervisors on one database

Some metrics describe a single supervisor, and others describe the database that all supervisors share. Do not sum the
shared metrics, or you will count each job once per supervisor.

| metrics | each supervisor reports | how to aggregate |
|---|---|---|
| [processes](#processes) | its own values | `sum` |
| [supervisor](#supervisor-queues-and-database) | its own values | keep one series per supervisor |
| [queues, database](#supervisor-queues-and-database) | the same values | `max by (queue) (supervisor_queue_paused)` |

The supervisor refreshes queue statistics every `SUPERVISOR_WATCH_EVERY_S`. Statistics about tables and blocked jobs are
refreshed at six times that interval. If the database does not respond for three intervals, the endpoint omits these
metrics rather than report stale values, and `supervisor_refresh_age_seconds` keeps growing.

With more than about 5,000 scheduled, waiting or paused jobs, the large counts of these jobs can be up to five minutes
old. That also applies to the dashboard and to `supervisor status --cached`. Every refresh still reads the due jobs of
queues that are not paused, the running and dead jobs, and the age of the oldest job.

## Throughput without Prometheus

The `tally` table holds one week of run counts by minute, queue and event. The events are done, failed, dead, crashed,
cancelled, expired, snoozed, waiting, unavailable and released (returned to the queue without using an attempt).

Each supervisor adds its counts every `SUPERVISOR_WATCH_EVERY_S`, and no run is counted twice. While the database is
down, supervisors keep their counts in memory. If a supervisor is killed, the counts of its last interval are lost.
"""


def document() -> str:
    """The text of docs/metrics.md, made from the descriptions of the metrics."""
    return "\n".join(
        [
            _HEAD,
            *_table("Processes", Metrics().descriptions),
            *_table("Supervisor, queues and database", GAUGE_DESCRIPTIONS.values()),
        ]
    )


def _table(title: str, metrics: Iterable[MetricDescription]) -> list[str]:
    lines = [f"## {title}", "", "| Metric | Type | Labels | Meaning |", "|---|---|---|---|"]
    lines += [
        f"| `{metric.name}` | {metric.type} | {', '.join(f'`{label}`' for label in metric.labels)} | {metric.help} |"
        for metric in sorted(metrics)
    ]
    return [*lines, ""]


if __name__ == "__main__":
    target = Path(__file__).resolve().parents[3] / "docs" / "metrics.md"
    target.write_text(document(), encoding="utf-8")
    print(f"wrote {target}")
