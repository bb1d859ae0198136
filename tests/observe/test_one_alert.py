"""One event raises one alert, even if several series show it at slightly different times."""

import json
from pathlib import Path

import pytest

from tests.observe.rules import alerts, run
from tests.support.prometheus import tool


def assert_only_alert(place: Path, name: str, series: dict[str, str], labels: str) -> None:
    """In half an hour, the alert *name* fires with *labels*, and never with any others."""
    wanted = f'{{alertname="{name}",alertstate="firing",severity="warning",{labels}}}'
    ever = {"expr": "max_over_time(ALERTS[30m])", "eval_time": "30m", "exp_samples": [{"labels": wanted, "value": 1}]}
    case = {
        "interval": "1m",
        "input_series": [{"series": one, "values": values} for one, values in series.items()],
        "promql_expr_test": [ever],
    }
    rules = [rule for rule in alerts() if rule["alert"] == name]
    (place / "rules.yml").write_text(json.dumps({"groups": [{"name": "one", "rules": rules}]}))
    (place / "test.yml").write_text(json.dumps({"rule_files": ["rules.yml"], "tests": [case]}))
    run(tool("promtool"), "test", "rules", str(place / "test.yml"))


@pytest.mark.parametrize("counter", ["0x4 1x25", "0x5 1x24", "0x4 1 stale"], ids=["first", "late", "replaced"])
@pytest.mark.parametrize(
    ("name", "event", "label"),
    [
        ("SupervisorWorkersCrash", "crashes", 'signal="SIGSEGV"'),
        ("SupervisorLogLinesDropped", "log_lines_dropped", 'pod="p"'),
    ],
)
def test_an_event_that_a_counter_shows_has_the_labels_of_the_counter(
    tmp_path: Path, name: str, event: str, label: str, counter: str
) -> None:
    series = {
        f'supervisor_{event}_total{{instance="a",{label}}}': counter,
        f'supervisor_recent_{event}{{instance="a",supervisor="web-1",{label}}}': "_x6 1x11 stale",
        f'supervisor_recent_{event}{{instance="b",supervisor="web-1",{label}}}': "_x5 1x11 stale",
    }
    assert_only_alert(tmp_path, name, series, f'instance="a",{label}')


@pytest.mark.parametrize(
    ("best", "worse"),
    [
        ('queue="q",kind="k"', 'queue="other",kind="other"'),
        ('queue="q",kind="k"', 'queue="q",kind="other"'),
        ('queue="q",kind="k"', 'queue="other",kind="k"'),
        ('queue="other",kind="k"', 'queue="other",kind="other"'),
        ('queue="q",kind="other"', 'queue="other",kind="other"'),
        ('queue="other",kind="other"', 'queue="other",kind="other"'),
        ('kind="k"', 'kind="other"'),
        ('kind="other"', 'kind="other"'),
    ],
)
def test_a_supervisor_that_does_not_know_a_name_adds_no_alert(tmp_path: Path, best: str, worse: str) -> None:
    name, gauge = ("JobsDead", "recent_dead_jobs") if "queue" in best else ("CompensationsHeld", "held_compensations")
    series = {
        f'supervisor_{gauge}{{instance="a",{best}}}': "_x6 1x14 stale",
        f'supervisor_{gauge}{{instance="b",{worse}}}': "_x5 1x16 stale",
    }
    assert_only_alert(tmp_path, f"Supervisor{name}", series, best)
