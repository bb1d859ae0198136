"""The shipped alert rules and dashboard: valid, tested one by one, and of metrics that exist."""

import json
import re
from pathlib import Path

from supervisor.core.metrics.__main__ import document
from supervisor.core.metrics.counters import Metrics
from tests.observe.rules import DASHBOARD, OF_THE_CLIENT, RULES, TESTS, alerts, described, panels, read, run
from tests.support.prometheus import tool
from tests.support.service import ROOT
from tests.support.sizes import FULL


def expressions() -> list[str]:
    """The expressions of all alerts and panels."""
    return [rule["expr"] for rule in alerts()] + [target["expr"] for one in panels() for target in one["targets"]]


def test_the_metrics_page_matches_the_metrics() -> None:
    assert (ROOT / "docs" / "metrics.md").read_text() == document(), "run `python -m supervisor.core.metrics`"


def test_rules_and_configuration_are_valid() -> None:
    run(tool("promtool"), "check", "rules", str(RULES))
    run(tool("promtool"), "check", "config", str(ROOT / "deploy" / "prometheus" / "prometheus.yml"))


def split_cases(place: Path) -> list[Path]:
    """Write each case of TESTS to its own file, with only the rules that it asserts on.

    promtool evaluates all rules in every case, which takes ten times as long.
    """
    whole = read(TESTS)
    assert [(TESTS.parent / name).resolve() for name in whole["rule_files"]] == [RULES.resolve()]
    assert not any("ALERTS" in rule["expr"] for rule in alerts()), "a rule depends on another"
    files = []
    for number, case in enumerate(whole["tests"]):
        names = {check["alertname"] for check in case["alert_rule_test"]}
        groups = [
            {**group, "rules": [rule for rule in group["rules"] if rule["alert"] in names]}
            for group in read(RULES)["groups"]
        ]
        rules, test = place / f"{number}.rules.yml", place / f"{number}.test.yml"
        rules.write_text(json.dumps({"groups": [group for group in groups if group["rules"]]}))
        test.write_text(json.dumps({**whole, "rule_files": [rules.name], "tests": [case]}))
        files.append(test)
    return files


def test_each_alert_fires_when_it_should_and_is_silent_when_it_should_not(tmp_path: Path) -> None:
    files = [TESTS] if FULL else split_cases(tmp_path)
    assert run(tool("promtool"), "test", "rules", *map(str, files)).count("SUCCESS") == len(files)


def test_each_alert_is_tested_both_ways_and_says_what_to_do() -> None:
    cases = [case for test in read(TESTS)["tests"] for case in test["alert_rule_test"]]
    fired = {case["alertname"] for case in cases if case["exp_alerts"]}
    silent = {case["alertname"] for case in cases if not case["exp_alerts"]}
    names = [rule["alert"] for rule in alerts()]
    assert len(names) == len(set(names))
    assert set(names) == fired == silent
    for rule in alerts():
        assert rule["labels"]["severity"] in ("critical", "warning", "info")
        assert {"summary", "description", "runbook"} <= rule["annotations"].keys()
        assert rule["annotations"]["runbook"] == f"docs/operations.md#{rule['alert'].lower()}"


def test_each_alert_has_its_place_in_the_operations_page() -> None:
    headings = re.findall(r"^#+ (.+)$", (ROOT / "docs" / "operations.md").read_text(), re.MULTILINE)
    assert {rule["alert"] for rule in alerts()} <= {heading.strip("` ") for heading in headings}


def test_every_name_and_label_in_use_exists() -> None:
    known = described()
    for expression in expressions():
        for name, matchers in re.findall(r"\b((?:supervisor|process)_[a-z_]+)\s*(?:\{([^}]*)\})?", expression):
            assert name in known or name in OF_THE_CLIENT, f"{name} in {expression}"
            labels = set(re.findall(r"(\w+)\s*[=!]~?\s*\"", matchers)) - {"job", "instance", "database"}
            assert labels <= set(known.get(name, ())), f"{labels} of {name} in {expression}"


def test_no_alert_and_no_panel_mixes_the_figures_of_two_databases() -> None:
    for rule in alerts():
        for labels in re.findall(r"\b(?:by|on) \(([^)]*)\)", rule["expr"]):
            assert "database" in labels.split(", "), rule["alert"]
        assert not re.search(r"\b(sum|max|min|avg|count) ?\(", rule["expr"]), rule["alert"]
        assert "$labels.database" in rule["annotations"]["summary"], rule["alert"]
    for expression in (target["expr"] for one in panels() for target in one["targets"]):
        metrics = re.findall(r"\b(?:supervisor|process)_[a-z_]+", expression)
        assert expression.count('database="$database"') == len(metrics), expression


def test_every_metric_is_on_the_dashboard() -> None:
    """If a metric is left out of the dashboard on purpose, give the reason here."""
    shown = " ".join(target["expr"] for one in panels() for target in one["targets"])
    missing = {name for name in described() if name not in shown}
    assert {name.removesuffix("_bucket").removesuffix("_count").removesuffix("_sum") for name in missing} <= {
        # For a histogram, either the buckets or the sums are enough.
        one.name
        for one in Metrics().descriptions
        if one.type == "histogram"
    }


def test_the_dashboard_offers_whatever_is_scraped_relays_and_consumers_too() -> None:
    """Relays and consumers lack the metrics that describe a supervisor (supervisor/outbox/standalone.py)."""
    asked = {one["name"]: one["definition"] for one in json.loads(DASHBOARD.read_text())["templating"]["list"][1:]}
    assert asked["job"] == "label_values(supervisor_build_info, job)"
    assert asked["instance"] == 'label_values(supervisor_build_info{job="$job"}, instance)'


def test_the_dashboard_can_be_read_by_people() -> None:
    dashboard = json.loads(DASHBOARD.read_text())
    assert {"instance", "queue"} <= {variable["name"] for variable in dashboard["templating"]["list"]}
    assert len({one["id"] for one in dashboard["panels"]}) == len(dashboard["panels"])
    for one in panels():
        assert one["title"], one
        assert one["description"].endswith("."), one["title"]
        assert one["datasource"]["uid"] == "${datasource}"
    taken: set[tuple[int, int]] = set()
    for one in dashboard["panels"]:
        place = one["gridPos"]
        cells = {
            (x, y)
            for x in range(place["x"], place["x"] + place["w"])
            for y in range(place["y"], place["y"] + place["h"])
        }
        assert not cells & taken, f"{one['title']} lies over another"
        assert place["x"] + place["w"] <= 24
        taken |= cells
