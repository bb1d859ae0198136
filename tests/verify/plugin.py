"""The pytest plugin that runs one suite of `make verify`. The option `--verify-plan` names a JSON file with these keys:

suite     the name of the suite
record    the file to which each result is added
done      the ids of the tests that need not run
only      if not empty, the ids of the only tests to run
"""

import json
from collections import defaultdict
from pathlib import Path
from typing import Any

import pytest

from tests.verify.parts import suite_of
from tests.verify.record import PartRecord, Result


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--verify-plan")


def pytest_configure(config: pytest.Config) -> None:
    if not hasattr(config, "workerinput"):  # xdist passes each report on to the main process
        config.pluginmanager.register(Recorder(PartRecord(Path(_plan(config)["record"]))))


@pytest.hookimpl(trylast=True)  # after conftest.py has added its markers
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    plan = _plan(config)
    wanted = set(plan["only"] or (item.nodeid for item in items)).difference(plan["done"])
    items[:] = [
        item
        for item in items
        if item.nodeid in wanted and suite_of(item.nodeid, {mark.name for mark in item.iter_markers()}) == plan["suite"]
    ]


def _plan(config: pytest.Config) -> dict[str, Any]:
    return json.loads(Path(config.getoption("verify_plan")).read_text())


class Recorder:
    """A test has passed only once its teardown has."""

    def __init__(self, record: PartRecord) -> None:
        self._record = record
        self._phases: dict[str, list[pytest.TestReport]] = defaultdict(list)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._phases[report.nodeid].append(report)
        if report.when in ("setup", "call"):
            return
        phases = self._phases.pop(report.nodeid)
        worst = max(phases, key=lambda phase: (phase.failed, phase.skipped))
        if worst.passed and not any(phase.when == "call" for phase in phases):
            return  # interrupted
        reason = worst.longrepr[2].removeprefix("Skipped: ") if isinstance(worst.longrepr, tuple) else ""
        seconds = round(sum(phase.duration for phase in phases), 2)
        self._record.add(Result(report.nodeid, worst.outcome, seconds, reason))
        if worst.failed:  # pytest shows the details only at the end of the suite
            with self._record.file.with_suffix(".log").open("a") as log:
                print(f"==== {report.nodeid}", worst.longreprtext, *dict(worst.sections).values(), sep="\n", file=log)
