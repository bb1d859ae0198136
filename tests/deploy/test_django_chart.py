"""The Helm chart runs a Django project's own image, with the values of the Django guide."""

import json
import shlex

import pytest
import yaml

from tests.deploy.shipped import CHART, chart, run, tool
from tests.deploy.test_chart import MIGRATE, pods, variables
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
    ],
)
def test_the_notes_and_the_hook_run_the_command_of_the_pods(values: dict[str, object], program: str) -> None:
    [container] = pods(chart(**values))["supervisor"]["spec"]["containers"]
    [doctor] = [line.partition(" -- ")[2] for line in notes(**values).splitlines() if " exec " in line]

    assert container["lifecycle"]["preStop"]["exec"]["command"] == [*shlex.split(program), "drain", "--wait"]
    assert shlex.split(doctor) == [*shlex.split(program), "doctor"]


@pytest.mark.parametrize(
    ("command", "secret", "warns"),
    [("python manage.py", "owner", True), ("python manage.py", "", False), ("./manage.py supervisor", "owner", False)],
)
def test_the_notes_warn_of_a_secret_that_djangos_migrate_ignores(command: str, secret: str, warns: bool) -> None:
    migration = {"command": command.split(), "database": {"secret": secret} if secret else {}}
    assert ("migration.envFrom" in notes(**{**VALUES, "migration": migration})) == warns


def test_only_the_migration_gets_its_own_variables_and_they_override_those_of_the_project() -> None:
    found = pods(chart("--set=migration.envFrom[0].secretRef.name=owner", **VALUES))

    [migrate] = found[MIGRATE]["spec"]["containers"]
    assert [source["secretRef"]["name"] for source in migrate["envFrom"][:2]] == ["shop", "owner"]
    assert yaml.dump(found).count("owner") == 1


def test_a_default_that_is_set_to_null_leaves_the_setting_to_the_project() -> None:
    rendered = yaml.dump(chart(**VALUES, settings={"SUPERVISOR_PROCESSES": None}))
    assert ("SUPERVISOR_PROCESSES" in rendered, "SUPERVISOR_CONCURRENCY" in rendered) == (False, True)
