"""The pytest plugin that runs inside a release's tree. It keeps the planned tests, and records their results.

The variable TEST_RELEASED_PLAN names a JSON file with these keys:

    functions     the ids of the test functions to run
    done          the ids of cases that need not run again
    one_version   whether to leave out the cases on other versions of PostgreSQL than 18
    old_package   the directory of the release's own package, which creates the databases
    results       the file to which each case's result is appended
    broken        the file to which the name of each test file is appended that cannot be collected
"""

import functools
import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

PLAN = "TEST_RELEASED_PLAN"
_reports: dict[str, list[pytest.TestReport]] = {}


@functools.cache
def _plan() -> dict[str, Any]:
    return json.loads(Path(os.environ[PLAN]).read_text())


def function_of(case: str) -> str:
    """The id of the test function or class to which a case belongs."""
    return "::".join(case.partition("[")[0].split("::")[:2])


def prepare(conninfo: str) -> None:
    """Let the release itself create the schema. The fixture migrates next."""
    place = _plan()["old_package"]
    env = os.environ | {"SUPERVISOR_DATABASE_URL": conninfo, "PYTHONPATH": place}
    subprocess.run([sys.executable, "-m", "supervisor", "migrate"], cwd=place, env=env, check=True)


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    functions, done = set(_plan()["functions"]), set(_plan()["done"])

    def is_planned(item: pytest.Item) -> bool:
        parameters = item.callspec.params if hasattr(item, "callspec") else {}
        if _plan()["one_version"] and parameters.get("pg_version", "18") != "18":
            return False
        return function_of(item.nodeid) in functions and item.nodeid not in done

    items[:] = filter(is_planned, items)


def pytest_collectreport(report: pytest.CollectReport) -> None:
    """With xdist, pytest's exit code does not tell a file that cannot be imported from a test that fails."""
    if report.failed:
        with Path(_plan()["broken"]).open("a") as file:
            print(report.nodeid, file=file)


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    if "PYTEST_XDIST_WORKER" in os.environ:
        return
    _reports.setdefault(report.nodeid, []).append(report)
    if report.when in ("setup", "call"):
        return
    phases = _reports.pop(report.nodeid)
    worst = max(phases, key=lambda one: (one.failed, one.skipped))
    details = "\n".join([worst.longreprtext, *(text[-4000:] for _, text in worst.sections)])
    outcome = "error" if worst.failed and worst.when == "setup" else worst.outcome
    result = {"id": report.nodeid, "outcome": outcome, "seconds": round(sum(one.duration for one in phases), 1)}
    with Path(_plan()["results"]).open("a") as file:
        print(json.dumps(result | {"details": "" if worst.passed else details}), file=file)
