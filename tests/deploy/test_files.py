"""The files that people read and copy agree with each other and with the service."""

import os
import re
import signal
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
import yaml

from manual.pages import address, all_pages, anchors, prose
from supervisor.service.parent.common import MAX_SHARED_LINKS
from supervisor.settings import unknown_variables
from tests.deploy import shipped
from tests.deploy.shipped import ROOT

COMPOSE = (ROOT / "compose.yaml").read_text(encoding="utf-8")
EXAMPLE = (ROOT / ".env.example").read_text(encoding="utf-8")
DOCKERFILE = (ROOT / "Dockerfile").read_text(encoding="utf-8")
OPERATIONS = (ROOT / "docs" / "operations.md").read_text(encoding="utf-8")
CONTAINERS = (ROOT / "docs" / "reference/containers.md").read_text(encoding="utf-8")
PAGES = [ROOT / "README.md", *all_pages()]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]


def example() -> dict[str, str]:
    lines = [line for line in EXAMPLE.splitlines() if line and not line.startswith("#")]
    return dict(line.split("=", 1) for line in lines)


def test_the_example_names_each_variable_of_the_compose_file_with_its_default() -> None:
    variables = dict(re.findall(r"\$\{(\w+):-([^}]*)\}", COMPOSE))
    assert {name: example().get(name) for name in variables} == variables


def test_each_setting_in_the_example_exists() -> None:
    settings = [name for name in example() if name.startswith("SUPERVISOR_")]
    assert [name for name in settings if not shipped.is_setting(name)] == []
    assert unknown_variables(example()) == []


def test_ports_are_published_on_loopback_and_images_have_tags() -> None:
    services = shipped.compose()["services"]
    ports = [port for one in services.values() for port in one.get("ports", [])]
    assert len(ports) == 3
    assert [port for port in ports if not port.startswith("127.0.0.1:")] == []
    images = {one["image"] for one in services.values()}
    assert [
        image for image in images if not re.fullmatch(r"[\w/.-]+:[\w.-]+", image) or image.endswith(":latest")
    ] == []


def test_no_service_of_ours_may_write_or_gain_rights() -> None:
    ours = [one for one in shipped.compose()["services"].values() if "build" in one]
    assert len(ours) == 4
    for one in ours:
        assert one["read_only"] is True
        assert one["cap_drop"] == ["ALL"]
        assert one["security_opt"] == ["no-new-privileges:true"]
        assert not [name for name in one["environment"] if re.search("URL$|PASSWORD$|TOKEN$", name)]


def test_the_images_label_is_the_version_of_the_project() -> None:
    assert f"ARG VERSION={PROJECT['version']}\n" in DOCKERFILE
    images = [
        image
        for overlay in shipped.OVERLAYS
        for image in yaml.safe_load(
            (ROOT / shipped.KUBERNETES / "overlays" / overlay / "kustomization.yaml").read_text()
        )["images"]
    ]
    assert {str(image["newTag"]) for image in images} == {PROJECT["version"]}


def test_the_dockerfile_needs_no_external_frontend_and_has_a_numeric_user() -> None:
    assert "syntax=" not in DOCKERFILE
    assert "@sha256" not in DOCKERFILE
    stages = re.split(r"^FROM .* AS (\w+)$", DOCKERFILE, flags=re.MULTILINE)[1:]
    texts = dict(zip(stages[::2], stages[1::2], strict=True))
    last = {name: re.findall(r"^USER (.*)$", text, re.MULTILINE)[-1:] for name, text in texts.items()}
    assert last["runtime"] == last["service"] == ["10001:10001"]
    assert re.findall(r"^(?:ENTRYPOINT|CMD) (.*)$", DOCKERFILE, re.MULTILINE) == [
        '["env", "--block-signal=TERM", "supervisor"]',
        '["run"]',
    ]


@pytest.mark.parametrize("words", [["run"], ["status", "--database-url", "postgresql://u:secret@127.0.0.1:1/d"]])
def test_a_sigterm_that_the_image_has_held_back_ends_the_command(words: list[str], tmp_path: Path) -> None:
    """A password among the arguments makes the command start itself again."""

    def hold_back() -> None:
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
        os.kill(os.getpid(), signal.SIGTERM)

    env = os.environ | {"SUPERVISOR_DATABASE_URL": "postgresql://127.0.0.1:1/d", "PYTHONPATH": str(ROOT)}
    command = [sys.executable, "-m", "supervisor", *words]
    done = subprocess.run(command, cwd=tmp_path, env=env, preexec_fn=hold_back, capture_output=True, timeout=60)
    assert done.returncode == -signal.SIGTERM, done.stderr


@pytest.mark.parametrize("extras", ["", "webhook", "dashboard,webhook"])
def test_the_image_installs_the_dependencies_of_the_project(extras: str) -> None:
    done = subprocess.run(
        [sys.executable, ROOT / "scripts" / "requirements.py", extras], capture_output=True, text=True, check=True
    )
    wanted = list(PROJECT["dependencies"])
    for name in filter(None, extras.split(",")):
        wanted += PROJECT["optional-dependencies"][name]
    assert done.stdout.splitlines() == wanted


def test_the_error_for_an_unknown_extra_lists_the_known_ones() -> None:
    done = subprocess.run(
        [sys.executable, ROOT / "scripts" / "requirements.py", "dashbord"], capture_output=True, text=True
    )
    assert done.returncode != 0
    assert "'dashbord' is not an extra of pg-supervisor: choose from " in done.stderr
    assert ", dashboard, " in done.stderr


@pytest.mark.parametrize("page", PAGES, ids=address)
def test_links_of_a_page_lead_somewhere(page: Path) -> None:
    for path, anchor in re.findall(r"\]\((?!https?:)([^)#]*)(?:#([^)]*))?\)", prose(page.read_text(encoding="utf-8"))):
        target = page.parent / path if path else page
        assert target.exists(), path
        assert not anchor or anchor in anchors(target.read_text(encoding="utf-8")), f"{path}#{anchor}"


def test_settings_that_the_pages_name_exist() -> None:
    named = {name for page in PAGES for name in re.findall(r"SUPERVISOR_[A-Z_]+\b", page.read_text(encoding="utf-8"))}
    named.discard("SUPERVISOR_TEST_DATABASE_URL")  # read by the fixtures of supervisor.testing, not by the service
    assert [name for name in sorted(named) if not shipped.is_setting(name)] == []


def test_the_index_leads_to_every_page() -> None:
    index = (ROOT / "docs" / "index.md").read_text(encoding="utf-8")
    left_out = [name for name in map(address, PAGES[1:]) if name != "index.md" and f"({name})" not in index]
    assert left_out == [], "add a line to docs/index.md"


def test_metrics_that_scalers_and_the_operations_page_ask_for_exist() -> None:
    known = set(
        re.findall(
            r"^\| `(supervisor_\w+)`",
            (ROOT / "docs" / "metrics.md").read_text(encoding="utf-8"),
            re.MULTILINE,
        )
    )
    scalers = [path.read_text(encoding="utf-8") for path in (ROOT / shipped.KUBERNETES).rglob("*.yaml")]
    asked = set(re.findall(r"\((supervisor_\w+)", "".join(scalers)))
    assert len(asked) == 4
    named = asked | set(re.findall(r"`(supervisor_\w+)", OPERATIONS))
    assert sorted(named - known) == []


def test_the_documented_grace_period_matches_the_service() -> None:
    from supervisor.core.runtime import stop_budget

    numbers = [stop_budget.HOOK_START_S, stop_budget.KILL_AFTER_DRAIN_S, stop_budget.SETTLE_S, stop_budget.END_S]
    assert f"{sum(numbers):g} s longer" in EXAMPLE
    told = re.search(r"^grace >= (.*)$", CONTAINERS, re.MULTILINE)
    assert told
    assert [float(number) for number in re.findall(r"(?<!\w)\d+(?:\.\d+)?", told[1])] == numbers


def test_the_page_counts_all_connections_of_a_parent() -> None:
    assert shipped.documented_connections()["most"] == MAX_SHARED_LINKS + 3, (
        "shared ones, renewals, LISTEN and a vacuum"
    )


def test_each_alert_has_its_place_on_the_operations_page_and_no_other_has() -> None:
    rules = yaml.safe_load((ROOT / "deploy" / "prometheus" / "supervisor.rules.yml").read_text(encoding="utf-8"))
    alerts = {rule["alert"]: rule["annotations"]["runbook"] for group in rules["groups"] for rule in group["rules"]}
    entries = set(re.findall(r"^### (\w+)$", OPERATIONS.partition("\n## Alerts\n")[2], re.MULTILINE))
    assert entries == alerts.keys()
    assert alerts == {name: f"docs/operations.md#{name.lower()}" for name in alerts}


def test_grafana_is_given_the_prometheus_and_the_dashboards_that_compose_mounts() -> None:
    services = shipped.compose()["services"]
    mounts = dict(mount.removesuffix(":ro").rsplit(":", 1)[::-1] for mount in services["grafana"]["volumes"])
    provisioning = ROOT / mounts["/etc/grafana/provisioning"]
    [source] = yaml.safe_load((provisioning / "datasources" / "prometheus.yml").read_text())["datasources"]
    assert source["url"] == "http://prometheus:9090"
    [provider] = yaml.safe_load((provisioning / "dashboards" / "supervisor.yml").read_text())["providers"]
    assert list((ROOT / mounts[provider["options"]["path"]]).glob("*.json"))
    config = yaml.safe_load((ROOT / "deploy" / "compose" / "prometheus.yml").read_text())
    assert config["rule_files"] == ["/etc/prometheus/rules/*.rules.yml"]
    rules = dict(mount.removesuffix(":ro").rsplit(":", 1)[::-1] for mount in services["prometheus"]["volumes"])
    assert list((ROOT / rules["/etc/prometheus/rules"]).glob("*.rules.yml"))


def test_compose_and_the_chart_run_the_same_check_before_a_deploy() -> None:
    words = yaml.safe_load((shipped.CHART / "values.yaml").read_text())["check"]["args"]
    assert f"docker compose run --rm --no-deps supervisor {' '.join(words)} &&" in COMPOSE
