"""What kustomize and the chart render: valid, safe, and consistent with the service that they run."""

import json
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml

from supervisor.core.runtime import stop_budget
from supervisor.core.runtime.stop_budget import needed_s
from supervisor.settings import unknown_variables, variable
from tests.deploy import shipped
from tests.deploy.shipped import KUBERNETES, OVERLAYS, ROOT, VARIANTS, Manifest, kustomized, of_kind, render
from tests.support.database import Database
from tests.support.queue import Holder, Lane
from tests.support.tools import require

pytestmark = pytest.mark.slow

RELAY = "supervisor-relay"
# Kinds that come with operators; Kubernetes itself has no schema for them.
CUSTOM = {"PodMonitor", "ServiceMonitor", "PrometheusRule", "ScaledObject", "TriggerAuthentication"}
VERSIONS = ("1.30", "1.31", "1.32", "1.33", "1.34", "1.35", "1.37")
# Without the caches, the tool lists and parses all schemas again for each object, and all objects for each version.
VALIDATE = """
from functools import cache
from kubernetes_validate import __main__, utils
utils.all_versions = cache(utils.all_versions)
utils.schema_contents = cache(utils.schema_contents)
utils.resources_from_file = cache(utils.resources_from_file)
raise SystemExit(__main__.main())
"""
# The tool imports 4,000 modules. Garbage collection and further processes would double its cost.
CHECKOV = """
import gc, os
gc.disable()
os.environ.update(CHECKOV_PARALLELIZATION_TYPE="none", CKV_SKIP_PACKAGE_UPDATE_CHECK="true")
from checkov.main import Checkov
code = Checkov().run()
gc.freeze()
raise SystemExit(code)
"""


@pytest.fixture(params=[*VARIANTS, "chart"])
def manifests(request: pytest.FixtureRequest) -> list[Manifest]:
    return shipped.full_chart() if request.param == "chart" else kustomized(request.param)


def standard_objects() -> list[Manifest]:
    objects = shipped.distinct([shipped.full_chart(), *map(kustomized, VARIANTS)])
    return [one for one in objects if one["kind"] not in CUSTOM]


@pytest.fixture(scope="module")
def validated(tmp_path_factory: pytest.TempPathFactory) -> str:
    """The output of one run of kubernetes-validate for all VERSIONS."""
    page = tmp_path_factory.mktemp("manifests") / "rendered.yaml"
    page.write_text("\n---\n".join(map(json.dumps, standard_objects())))
    python = Path(shipped.tool("kubernetes-validate")).with_name("python")
    return shipped.run(python, "-c", VALIDATE, "--strict", *(f"-k{version}" for version in VERSIONS), page)


@pytest.mark.parametrize("version", VERSIONS)
def test_each_object_fits_the_schema_of_kubernetes(version: str, validated: str) -> None:
    # An unknown kind or API version is only a warning to the tool.
    assert validated.count(f"against version {version}") == len(standard_objects()), validated


def test_no_two_objects_have_one_name(manifests: list[Manifest]) -> None:
    names = [(one["kind"], one["metadata"]["name"]) for one in manifests]
    assert len(names) == len(set(names))


def test_checkov_finds_nothing_that_is_not_excused(tmp_path: Path) -> None:
    objects = shipped.distinct([shipped.chart(), *map(kustomized, VARIANTS)])
    for number, one in enumerate(objects):
        (tmp_path / f"{number}.yaml").write_text(yaml.safe_dump(one))
    shutil.copy(ROOT / "Dockerfile", tmp_path)
    python = Path(shipped.tool("checkov")).with_name("python")
    said = shipped.run(python, "-c", CHECKOV, "--config-file", ROOT / "deploy" / "checkov.yaml", "-d", tmp_path)
    assert "Passed checks" in said


def test_hadolint_finds_nothing() -> None:
    shipped.run(shipped.tool("hadolint"), ROOT / "Dockerfile")


def test_a_failed_container_shows_its_last_log_lines(manifests: list[Manifest]) -> None:
    pods = [one["spec"]["template"]["spec"] for one in manifests if one["kind"] in ("Deployment", "Job")]
    containers = [one for pod in pods for one in (*pod["containers"], *pod.get("initContainers", ()))]
    assert {one.get("terminationMessagePolicy") for one in containers} == {"FallbackToLogsOnError"}


def test_the_manifests_contain_no_secret(manifests: list[Manifest]) -> None:
    assert not [one["metadata"]["name"] for one in manifests if one["kind"] == "Secret"]


def test_each_probe_uses_the_right_endpoint(manifests: list[Manifest]) -> None:
    """A database that is away makes pods unready, and restarts none of them."""
    [container] = of_kind(manifests, "Deployment", "supervisor")["spec"]["template"]["spec"]["containers"]
    assert container["livenessProbe"]["httpGet"]["path"] == "/livez"
    assert container["startupProbe"]["httpGet"]["path"] == "/livez"
    assert container["readinessProbe"]["httpGet"]["path"] == "/readyz"
    ready = container["readinessProbe"]
    assert ready["periodSeconds"] * ready["failureThreshold"] + ready["timeoutSeconds"] <= 10


def test_the_relay_is_off_until_its_component_turns_it_on() -> None:
    """No relay runs without a broker. With one, two relays share the work and one of them may be evicted."""
    for overlay in OVERLAYS:
        assert of_kind(kustomized(overlay), "Deployment", RELAY)["spec"]["replicas"] == 0
    manifests = kustomized("small+relay")
    assert of_kind(manifests, "Deployment", RELAY)["spec"]["replicas"] == 2
    assert of_kind(manifests, "PodDisruptionBudget", RELAY)["spec"]["maxUnavailable"] == 1
    policy = of_kind(manifests, "NetworkPolicy", "supervisor-broker")["spec"]
    assert 4222 in [port["port"] for rule in policy["egress"] for port in rule["ports"]]


def test_a_relay_is_probed_as_its_page_answers_and_given_the_time_of_its_drain(manifests: list[Manifest]) -> None:
    """For relays: a broker or a database that is away restarts none."""
    pod = of_kind(manifests, "Deployment", RELAY)["spec"]["template"]["spec"]
    [container] = pod["containers"]
    probes = {kind: container[f"{kind}Probe"]["httpGet"]["path"] for kind in ("startup", "liveness", "readiness")}
    assert probes == {"startup": "/livez", "liveness": "/livez", "readiness": "/readyz"}
    service = shipped.stop_of_manifests("rendered", manifests)
    assert pod["terminationGracePeriodSeconds"] >= service.drain_s + stop_budget.PROCESS_EXIT_S
    mounted = {one["name"] for one in container["volumeMounts"]}
    assert mounted == {one["name"] for one in pod["volumes"]}


def test_argo_cd_migrates_with_what_the_job_needs_and_before_pods_are_counted(manifests: list[Manifest]) -> None:
    """Argo CD applies a wave when the previous one is healthy. A job that needs a later wave would wait for ever."""
    waves = {
        (one["kind"], one["metadata"]["name"]): int(
            one["metadata"].get("annotations", {}).get("argocd.argoproj.io/sync-wave", 0)
        )
        for one in manifests
    }
    job = waves["Job", "supervisor-migrate"]
    needed = {name for name, wave in waves.items() if wave <= job}
    assert {
        name for name in waves if name[0] in {"Namespace", "ServiceAccount", "ConfigMap", "NetworkPolicy"}
    } <= needed
    # These are unhealthy as long as there are no pods, which need the schema.
    counting = {"Deployment", "PodDisruptionBudget", "HorizontalPodAutoscaler", "ScaledObject"}
    assert not counting & {kind for kind, _ in needed}


def test_selectors_find_the_pods_and_ports_they_are_for(manifests: list[Manifest]) -> None:
    pods = [one["spec"]["template"] for one in manifests if one["kind"] in {"Deployment", "Job"}]

    def chosen(selector: dict[str, Any]) -> list[Any]:
        wanted = selector.get("matchLabels", selector).items()
        return [pod for pod in pods if wanted <= pod["metadata"]["labels"].items()]

    for one in manifests:
        spec = one.get("spec", {})
        if one["kind"] in {"Service", "PodDisruptionBudget", "PodMonitor", "Deployment"}:
            [pod] = chosen(spec["selector"])
            ports = {port["name"] for container in pod["spec"]["containers"] for port in container["ports"]}
            named = {port.get("targetPort") for port in spec.get("ports", [])}
            named |= {port["port"] for port in spec.get("podMetricsEndpoints", [])}
            assert named <= ports, one["metadata"]["name"]
        if one["kind"] == "NetworkPolicy":
            assert chosen(spec["podSelector"])
        if one["kind"] == "ServiceMonitor":
            [service] = [
                other
                for other in manifests
                if other["kind"] == "Service"
                and spec["selector"]["matchLabels"].items() <= other["metadata"]["labels"].items()
            ]
            assert {end["port"] for end in spec["endpoints"]} <= {port["name"] for port in service["spec"]["ports"]}


def test_each_variable_that_is_set_is_a_setting(manifests: list[Manifest]) -> None:
    names = set()
    for one in manifests:
        if one["kind"] == "ConfigMap":
            names |= one["data"].keys()
        if one["kind"] in {"Deployment", "Job"}:
            names |= {e["name"] for c in one["spec"]["template"]["spec"]["containers"] for e in c["env"]}
    assert names
    assert [name for name in names if not shipped.is_setting(name)] == []
    assert unknown_variables(dict.fromkeys(names, "")) == []


def test_the_grace_of_each_overlay_covers_hook_drain_and_putting_back(manifests: list[Manifest]) -> None:
    """The pod's grace period equals the service's setting and is long enough for a drain."""
    assert list(shipped.stop_of_manifests("rendered", manifests).problems()) == []


def test_the_grace_of_the_compose_file_covers_the_drain() -> None:
    assert list(shipped.stop_of_compose(shipped.compose()).problems()) == []
    drain = variable("drain_timeout_s")
    [problem] = shipped.stop_of_compose(shipped.compose({drain: "60"})).problems()
    assert f"{needed_s(60):g}" in problem


@pytest.mark.parametrize("overlay", OVERLAYS)
def test_a_drain_limit_above_the_grace_does_not_pass_the_check(overlay: str, tmp_path: Path) -> None:
    """If only the drain limit is raised, the check fails and gives the numbers."""
    shutil.copytree(ROOT / KUBERNETES, tmp_path / "kubernetes")
    place = tmp_path / "kubernetes" / "overlays" / overlay
    settings = place / "settings.env"
    if not settings.exists():
        settings = tmp_path / "kubernetes" / "base" / "settings.env"
    lines = [
        "SUPERVISOR_DRAIN_TIMEOUT_S=100" if line.startswith("SUPERVISOR_DRAIN_TIMEOUT_S=") else line
        for line in settings.read_text().splitlines()
    ]
    settings.write_text("\n".join(lines) + "\n")
    [problem] = shipped.stop_of_manifests(overlay, render(place)).problems()
    assert "100 s" in problem
    assert f"to {needed_s(100):g}" in problem


def test_the_query_of_the_scaler_is_the_age_of_the_oldest_due_job(db: Database) -> None:
    scaler = of_kind(kustomized("small+scale-keda-postgres"), "ScaledObject")
    [trigger] = scaler["spec"]["triggers"]
    query = trigger["metadata"]["query"]
    assert db.value(query) == 0
    for queue, since in (("a", "40 s"), ("b", "90 s"), ("b", "-1 h")):
        db.execute(
            "select supervisor.enqueue('x', queue => %s, headers => jsonb_build_object('q', %s::text))", (queue, since)
        )
    db.execute("update supervisor.job set run_at = now() - (headers ->> 'q')::interval")
    db.execute("select supervisor.discover()")
    assert db.value(query) == pytest.approx(90, abs=20)
    db.execute("select supervisor.pause_queue('b')")
    assert db.value(query) == pytest.approx(40, abs=20), "more pods would not start the jobs of a paused queue"
    db.execute("select supervisor.set_queue('a', max_running => 1)")
    db.execute("select supervisor.count_queue(name, limited_at, '{}', '{}') from supervisor.queue")
    assert db.value(query) == pytest.approx(40, abs=20), "it has room for a job"
    db.execute("select supervisor.enqueue('x', queue => 'a'), supervisor.discover()")
    assert len(Holder(db).claim(1, lanes=[Lane("a", 0)]).jobs) == 1
    assert db.value(query) == 0


def test_the_scalers_that_ask_prometheus_leave_out_queues_that_are_held(tmp_path: Path) -> None:
    [trigger] = of_kind(kustomized("small+scale-keda-prometheus"), "ScaledObject")["spec"]["triggers"]
    query = trigger["metadata"]["query"]
    for_adapter = (ROOT / "deploy/kubernetes/components/scale-hpa/kustomization.yaml").read_text()
    assert for_adapter.count("<<.LabelMatchers>>") == query.count("supervisor_"), "the HPA's selector narrows each"
    for_adapter = for_adapter.replace(",<<.LabelMatchers>>", "").replace("{<<.LabelMatchers>>}", "")
    assert query in " ".join(for_adapter.replace("#", "").split())

    def queue(name: str, age: int, held: int, reason: str) -> list[dict[str, str]]:
        values = {
            f'oldest_seconds{{queue="{name}", status="due"}}': age,
            f'jobs{{queue="{name}", status="due"}}': 5,
            f'held_jobs{{queue="{name}", reason="{reason}"}}': held,
            f'paused{{queue="{name}"}}': int(reason == "paused"),
        }
        return [{"series": f"supervisor_queue_{series}", "values": str(value)} for series, value in values.items()]

    held = queue("paused", 900, 5, "paused") + queue("full", 800, 5, "max_running")
    cases = {0: held, 40: held + queue("free", 40, 0, "rate"), 50: held + queue("other", 50, 2, "paused")}
    tests = [
        {"input_series": series, "promql_expr_test": [{"expr": query, "exp_samples": [{"value": age}]}]}
        for age, series in cases.items()
    ]
    (tmp_path / "scaler.yml").write_text(json.dumps({"tests": tests}))
    require("promtool", "prometheus")
    ran = subprocess.run(["promtool", "test", "rules", tmp_path / "scaler.yml"], capture_output=True, text=True)
    assert ran.returncode == 0, ran.stdout + ran.stderr
