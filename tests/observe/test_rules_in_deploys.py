"""Each shipped alert fires for a series that is new, and when its supervisor is replaced.

The series are those of a case in alerts.test.yml in which the alert fires, as they are at that moment. A gauge keeps
its value. A counter keeps its rate, so an alert that needs to see one step of a counter fails these tests.
"""

import json
import re
from pathlib import Path
from typing import Any

import pytest

from tests.observe.rules import TESTS, alerts, read, run
from tests.support.prometheus import tool

EACH_RULE = pytest.mark.parametrize("rule", alerts(), ids=lambda rule: rule["alert"])
TO_SEE_A_RATE = 2  # minutes


def minutes(text: str) -> int:
    return sum(int(number) * (60 if unit == "h" else 1) for number, unit in re.findall(r"(\d+)([hm])", text))


def expanded(values: str) -> list[float]:
    found = []
    for word in values.split():
        start, _, times = word.partition("x")
        first, _, step = start.partition("+")
        found += [float(first) + float(step or 0) * number for number in range(int(times or 0) + 1)]
    return found


def trouble(rule: dict[str, Any]) -> dict[str, str]:
    """The series that make *rule* fire, each with its first value and its increase per minute."""
    series, at = next(
        (case["input_series"], minutes(check["eval_time"]) // minutes(case["interval"]))
        for case in sorted(read(TESTS)["tests"], key=lambda case: "supervisor_recent_" not in str(case))
        for check in case["alert_rule_test"]
        if check["alertname"] == rule["alert"] and check["exp_alerts"]
    )
    found = {}
    for one in series:
        before, now = expanded(one["values"])[at - 1 : at + 1]
        is_counter = re.search(r"_(total|bucket)\{", one["series"])
        found[one["series"]] = f"{now:f}+{now - before if is_counter else 0:f}"
    return found


def assert_fires(place: Path, rule: dict[str, Any], series: dict[str, str], *at: int, fires: bool = True) -> None:
    firing = {"expr": 'group(ALERTS{alertstate="firing"})', "exp_samples": [{"labels": "{}", "value": 1}] * fires}
    case = {
        "interval": "1m",
        "input_series": [{"series": name, "values": values} for name, values in series.items()],
        "promql_expr_test": [{**firing, "eval_time": f"{minute}m"} for minute in at],
    }
    (place / "rules.yml").write_text(json.dumps({"groups": [{"name": "one", "rules": [rule]}]}))
    (place / "test.yml").write_text(json.dumps({"rule_files": ["rules.yml"], "tests": [case]}))
    run(tool("promtool"), "test", "rules", str(place / "test.yml"))


@EACH_RULE
def test_a_series_needs_no_earlier_zero(rule: dict[str, Any], tmp_path: Path) -> None:
    wait = minutes(rule.get("for", "")) + TO_SEE_A_RATE
    series = {name: f"_x10 {values}x{wait}" for name, values in trouble(rule).items()}
    assert_fires(tmp_path, rule, series, 10 + wait)


@EACH_RULE
def test_an_alert_outlasts_its_supervisor(rule: dict[str, Any], tmp_path: Path) -> None:
    """For a minute, no supervisor reports. An alert that takes long to fire must not start over."""
    pending = minutes(rule.get("for", ""))
    wait = pending + TO_SEE_A_RATE
    series = {}
    for name, values in trouble(rule).items():
        assert 'instance="' in name
        series[name] = f"{values}x{wait} stale"
        series[name.replace('instance="', 'instance="next-')] = f"_x{wait + 2} {values}x{wait}"
    of_the_process = rule["alert"] in ("SupervisorFenced", "SupervisorLoopLate", "SupervisorSlotsFull")
    may_start_over = of_the_process or 0 < pending <= 5
    assert_fires(tmp_path, rule, series, 2 * wait + 2, *(() if may_start_over else (wait + 1, wait + 2)))


@pytest.mark.parametrize(
    "rule",
    # Counts of recent events are about the past, and for `ready`, zero is the trouble.
    [
        one
        for one in alerts()
        if minutes(one.get("for", "")) >= 5 and re.search(r"last_over_time\(supervisor_(?!recent_|ready)", one["expr"])
    ],
    ids=lambda rule: rule["alert"],
)
def test_the_last_value_of_a_stopped_supervisor_does_not_outvote_the_next(rule: dict[str, Any], tmp_path: Path) -> None:
    pending, series = minutes(rule["for"]), {}
    for name, values in trouble(rule).items():
        series[name] = f"{values}x{pending - 1} stale"
        series[name.replace('instance="', 'instance="next-')] = f"_x{pending} 0x5"
    assert_fires(tmp_path, rule, series, pending, fires=False)
