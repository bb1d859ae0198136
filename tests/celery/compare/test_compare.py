"""Each scenario has the expected effects on Celery with Redis and on a supervisor, apart from listed differences.

CI runs the scenarios of QUICK. `make verify` runs all, with and without Sentry, in each of ENVIRONMENTS.
"""

import sys
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack

import pytest

from supervisor.celery.allow_list.settings import SETTINGS
from supervisor.celery.allow_list.tasks import CALL_OPTIONS, SIGNALS, TASK_OPTIONS
from tests.celery.compare import processes, tasks  # noqa: F401 - they register the scenarios
from tests.celery.compare.scenario import SCENARIOS
from tests.celery.compare.sides import OnRedis, OnSupervisor
from tests.celery.sentry_server import sentry_server
from tests.support import once, packages, tools

OLD = ("celery==5.3.6", "kombu==5.3.7", "billiard==4.2.4", "redis==5.0.8", "sentry-sdk==2.19.2")
ENVIRONMENTS = ("newest", "celery5.3")
QUICK = {
    "recycling_by_count": "sentry",
    "kill_of_everything": "plain",
    "outage": "plain",
    "deploy": "plain",
    "restart_of_beat": "sentry",
    "revoke_with_terminate": "plain",
    "signals": "plain",
    "added_log_handlers": "plain",
    "throws": "sentry",
    "inspect": "plain",
}
CASES = [
    pytest.param(
        name,
        mode,
        environment,
        marks=[] if (environment, mode) == ("newest", QUICK.get(name)) else pytest.mark.other_versions,
    )
    for environment in ENVIRONMENTS
    for mode in ("plain", "sentry")
    for name in SCENARIOS
]


def python_of(environment):
    def install(place):
        packages.installed(place, *OLD, unpinned=tuple(pin.partition("==")[0] for pin in OLD))

    if environment == "newest":
        return sys.executable
    return str(once.made(f"compare-{environment}", install) / "bin/python")


def effects_on(side, scenario):
    side.open()
    effects = scenario.play(side)
    if side.sentry:
        side.wait(side.sentry.traced_tasks, "Sentry has traced a task")
    return effects


@pytest.mark.timeout(900)
@pytest.mark.parametrize(("name", "mode", "environment"), CASES)
def test_the_effects_are_those_of_celery(db, tmp_path, name, mode, environment):
    tools.require("redis-server", "redis-server")
    scenario, python = SCENARIOS[name], python_of(environment)
    with ThreadPoolExecutor() as threads, ExitStack() as stack:
        theirs, ours = (stack.enter_context(sentry_server()) if mode == "sentry" else None for _ in range(2))
        sides = OnRedis(tmp_path / "celery", python, theirs), OnSupervisor(tmp_path / "supervisor", python, ours, db)
        for side in sides:
            stack.callback(lambda side=side: print(side.report()))
            stack.callback(side.close)
        plays = [threads.submit(effects_on, side, scenario) for side in sides]
        wait(plays)

    expected = scenario.expected | (scenario.sentry if mode == "sentry" else {})
    assert plays[0].result() == expected, "on Celery"
    for changed in scenario.differs.values():
        expected |= changed
    assert plays[1].result() == expected, "on the supervisor"


def test_each_difference_is_on_the_list_of_the_check():
    listed = {**SETTINGS, **CALL_OPTIONS, **SIGNALS, **TASK_OPTIONS}
    named = {name for scenario in SCENARIOS.values() for name in scenario.differs}
    assert {name: listed[name].support for name in named} == dict.fromkeys(named, "different")
    assert QUICK.keys() <= SCENARIOS.keys()
