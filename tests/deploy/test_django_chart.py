"""The Helm chart runs a Django project's own image, with the values of the Django guide."""

import pytest
import yaml

from tests.deploy.shipped import chart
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
