"""Reads the shipped alert rules and the Grafana dashboard."""

import functools
import json
import subprocess
from pathlib import Path
from typing import Any

import yaml

from supervisor.core.metrics.counters import Metrics
from supervisor.core.metrics.gauges import GAUGE_DESCRIPTIONS
from tests.support.service import ROOT

RULES = ROOT / "deploy" / "prometheus" / "supervisor.rules.yml"
TESTS = ROOT / "deploy" / "prometheus" / "tests" / "alerts.test.yml"
DASHBOARD = ROOT / "deploy" / "grafana" / "dashboards" / "supervisor.json"
OF_THE_CLIENT = {"process_resident_memory_bytes", "process_cpu_seconds_total"}


@functools.cache
def read(path: Path) -> Any:
    """A YAML file. All tests share the result, so do not change it."""
    return yaml.load(path.read_text(), yaml.CSafeLoader)


def alerts() -> list[dict[str, Any]]:
    return [rule for group in read(RULES)["groups"] for rule in group["rules"]]


def panels() -> list[dict[str, Any]]:
    """Every panel that shows something."""
    found: list[dict[str, Any]] = [one for one in json.loads(DASHBOARD.read_text())["panels"] if one["type"] != "row"]
    return found


def described() -> dict[str, tuple[str, ...]]:
    """Every sample's name with the labels it has."""
    known = {one.name: one.labels for one in GAUGE_DESCRIPTIONS.values()}
    for one in Metrics().descriptions:
        if one.type == "histogram":
            known |= {f"{one.name}_bucket": (*one.labels, "le")}
            known |= {f"{one.name}_{part}": one.labels for part in ("sum", "count")}
        else:
            known[one.name] = one.labels
    return known


def run(*command: str) -> str:
    done = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout
