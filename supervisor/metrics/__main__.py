"""`python -m supervisor.metrics` writes docs/metrics.md."""

from collections.abc import Iterable
from pathlib import Path

from supervisor.metrics.counters import Described, Metrics
from supervisor.metrics.gauges import FACTS
from supervisor.metrics.labels import MAX_LABELS

_HEAD = f"""# Metrics

A running supervisor shows its metrics to Prometheus on `SUPERVISOR_HEALTH_PORT`:

```sh
curl http://127.0.0.1:9090/metrics
```

The page covers all processes of the supervisor: the parent and its workers. A scrape sends no query to the database
and does not disturb the workers. Alert rules and a dashboard for Grafana are in `deploy/prometheus` and
`deploy/grafana`.

* **Your own metrics** in handlers are included. Create them with prometheus_client when the module is imported.
* **Labels are bounded.** `queue` and `kind` take the names that appear in handlers and settings, at most {MAX_LABELS}
  each. All other names become `other`.
* **A [named database](fleet.md)** adds the label `database` to every series.
* **Counters** start at 0 with the supervisor, and keep their value when workers die or are replaced. A run that a
  worker had stored is counted even if the worker was killed at that moment. The count of steps may then miss one.

<!-- `make docs` writes this page. Do not edit it. -->

## Several supervisors on one database

| metrics | each supervisor shows | in a query |
|---|---|---|
| [processes](#processes) | its own values | `sum` |
| [supervisor](#supervisor-queues-and-database) | its own values | one series per supervisor |
| [queues, database](#supervisor-queues-and-database) | the same values | `max by (queue) (supervisor_queue_paused)` |

The supervisor reads the figures of the queues every `SUPERVISOR_WATCH_EVERY_S`, and those of tables and gates six times
less often. If the database does not answer, the page omits these metrics after three intervals instead of showing old
values. `supervisor_refresh_age_seconds` keeps growing.

## Throughput without Prometheus

The table `tally` keeps the number of ended runs for a week, by minute, queue and event: done, failed, dead, crashed,
cancelled, expired, snoozed, waiting, unavailable, and released (put back without a charge). Supervisors add their
counts every `SUPERVISOR_WATCH_EVERY_S`, and no run is counted twice. While the database is down, they keep the counts
in memory. A supervisor that is killed loses those of its last interval.
"""


def document() -> str:
    """The text of docs/metrics.md, made from the descriptions of the metrics."""
    return "\n".join(
        [
            _HEAD,
            *_table("Processes", Metrics().described),
            *_table("Supervisor, queues and database", FACTS.values()),
        ]
    )


def _table(title: str, metrics: Iterable[Described]) -> list[str]:
    lines = [f"## {title}", "", "| Metric | Type | Labels | Meaning |", "|---|---|---|---|"]
    lines += [
        f"| `{one.name}` | {one.type} | {', '.join(f'`{label}`' for label in one.labels)} | {one.help} |"
        for one in sorted(metrics)
    ]
    return [*lines, ""]


if __name__ == "__main__":
    target = Path(__file__).resolve().parents[2] / "docs" / "metrics.md"
    target.write_text(document(), encoding="utf-8")
    print(f"wrote {target}")
