"""The Helm chart runs a Django project's own image, with the values of the Django guide."""

import json
import shlex
from typing import Any

import pytest
import yaml

from tests.deploy.chart import MIGRATE, pods, variables
from tests.deploy.shipped import CHART, chart, run, tool
from tests.support.pages import examples

VALUES = yaml.safe_load(examples("django.md", __file__)[0].code)


def test_every_container_runs_manage_py_on_the_database_of_the_project() -> None:
    found = pods(chart(**VALUES, relay={"enabled": True}, dashboard={"enabled": True}))

    containers = [
        one for pod in found.values() for one in pod["spec"]["containers"] + pod["spec"].get("initContainers", [])
    ]
    assert {one["name"]: " ".join(one["command"] + one["args"]) for one in containers} == {
        "check": "python manage.py supervisor check --if-migrated --fail-on problem",
        "migrate": "python manage.py migrate",
        "supervisor": "python manage.py supervisor run",
        "relay": "python manage.py supervisor relay",
        "dashboard": "python manage.py supervisor dashboard",
    }
    assert all({"secretRef": {"name": "shop"}} in one["envFrom"] and None not in one.values() for one in containers)
    assert "database" not in yaml.dump(found).lower()
    for name in ("supervisor", "supervisor-relay"):
        assert variables(found[name])["SUPERVISOR_HEALTH_HOST"] == "0.0.0.0"
        assert variables(found[name])["SUPERVISOR_RUN_DIR"] == "/run/supervisor"


def test_the_migration_can_still_have_a_secret() -> None:
    found = pods(chart("--set=migration.database.secret=owner", **VALUES))

    assert "SUPERVISOR_DATABASE_URL_FILE" in variables(found[MIGRATE])


@pytest.mark.parametrize(
    ("value", "message"),
    [
        ("command=null", "set database.secret"),
        ("autoscaling.scaler=keda-postgres", "KEDA cannot read Django"),
        ("databases={eu},database.secret=urls", "remove migration.command"),
    ],
)
def test_values_that_cannot_work_with_a_project_are_refused(value: str, message: str) -> None:
    with pytest.raises(AssertionError, match=message):
        chart(f"--set={value}", **VALUES)


def notes(**values: object) -> str:
    """What Helm prints after an installation."""
    command = (tool("helm"), "install", "supervisor", CHART, "--dry-run=client", "--values=-")
    return run(*command, input=json.dumps(values)).rpartition("\nNOTES:\n")[2]


@pytest.mark.parametrize(
    ("values", "program"),
    [
        ({}, "supervisor"),
        (VALUES, "python manage.py supervisor"),
        ({"command": ["python", "manage.py"], "args": ["supervisor", "run"]}, "python manage.py supervisor"),
        ({"command": ["uv", "run", "/ann's app/supervisor"]}, 'uv run "/ann\'s app/supervisor"'),
        ({"command": ["sh", "-c", "exec supervisor run"]}, "supervisor"),
        ({"command": ["/usr/bin/python3", "/entrypoint.py"]}, "supervisor"),
        ({"args": None}, "supervisor"),
        (
            {"command": ["./start"], "args": None, "migration": {"args": None, "database": {"secret": "a"}}},
            "supervisor",
        ),
    ],
)
def test_the_notes_run_the_command_of_the_pods_and_the_hook_does_not(values: dict[str, Any], program: str) -> None:
    """A hook that starts the project again delays the drain, and takes the memory of running jobs."""
    [container] = pods(chart(**values))["supervisor"]["spec"]["containers"]
    [doctor] = [line.partition(" -- ")[2] for line in notes(**values).splitlines() if " exec " in line]

    assert container["lifecycle"]["preStop"]["exec"]["command"] == ["supervisor", "drain", "--wait"]
    assert shlex.split(doctor) == [*shlex.split(program), "doctor"]


def test_the_hook_uses_the_python_of_the_command_which_may_not_be_on_the_path() -> None:
    found = pods(chart(command=["/app/.venv/bin/python3.15", "manage.py", "supervisor"]))

    [container] = found["supervisor"]["spec"]["containers"]
    hook = container["lifecycle"]["preStop"]["exec"]["command"]
    assert hook == ["/app/.venv/bin/python3.15", "-m", "supervisor", "drain", "--wait"]


@pytest.mark.parametrize("hook", [["/ann's app/bin/supervisor", "drain", "--wait"], [], None])
def test_only_the_pods_that_run_jobs_have_a_hook_and_it_can_be_replaced(hook: list[str] | None) -> None:
    found = pods(chart(**VALUES, drainCommand=hook, relay={"enabled": True}, dashboard={"enabled": True}))

    [container] = found["supervisor"]["spec"]["containers"]
    assert container["lifecycle"]["preStop"]["exec"]["command"] == (hook or ["supervisor", "drain", "--wait"])
    assert yaml.dump(found).count("exec:") == 1


@pytest.mark.parametrize(
    ("command", "hook", "advises"),
    [
        ("", "", False),
        ("python manage.py supervisor", "", False),
        ("/app/.venv/bin/python manage.py supervisor", "", False),
        ("uv run manage.py supervisor", "", True),
        ("uv run manage.py supervisor", "/app/.venv/bin/supervisor drain --wait", False),
    ],
)
def test_the_notes_say_when_the_hook_may_not_find_its_program(command: str, hook: str, advises: bool) -> None:
    assert ("drainCommand" in notes(command=command.split(), drainCommand=hook.split())) == advises


@pytest.mark.parametrize(
    ("command", "secret", "warns"),
    [("python manage.py", "owner", True), ("python manage.py", "", False), ("./manage.py supervisor", "owner", False)],
)
def test_the_notes_warn_of_a_secret_that_djangos_migrate_ignores(command: str, secret: str, warns: bool) -> None:
    migration = {"command": command.split(), "database": {"secret": secret} if secret else {}}
    assert ("migration.envFrom" in notes(**{**VALUES, "migration": migration})) == warns


@pytest.mark.parametrize(("args", "warns"), [("migrate", True), ("supervisor migrate", False)])
def test_the_notes_also_warn_if_the_migration_inherits_manage_py(args: str, warns: bool) -> None:
    migration = {"args": args.split(), "database": {"secret": "owner"}}
    printed = notes(command=["python", "manage.py"], args=["supervisor", "run"], migration=migration)
    assert ("migration.envFrom" in printed) == warns


def test_only_the_migration_gets_its_own_variables_and_they_override_those_of_the_project() -> None:
    found = pods(chart("--set=migration.envFrom[0].secretRef.name=owner", **VALUES))

    job = found.pop(MIGRATE)["spec"]
    [check], [migrate] = job["initContainers"], job["containers"]
    for container in (check, migrate):
        assert [source["secretRef"]["name"] for source in container["envFrom"][:2]] == ["shop", "owner"]
    assert "owner" not in yaml.dump(found)


def test_a_default_that_is_set_to_null_leaves_the_setting_to_the_project() -> None:
    rendered = yaml.dump(chart(**VALUES, settings={"SUPERVISOR_PROCESSES": None}))
    assert ("SUPERVISOR_PROCESSES" in rendered, "SUPERVISOR_LOG_FORMAT" in rendered) == (False, True)
