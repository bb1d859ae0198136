"""The Helm chart: the same objects as kustomize, and what only a chart has. test_manifests.py checks both alike."""

import copy
import math
import re
import shutil
import subprocess
import tomllib
from pathlib import Path

import pytest
import yaml

from deploy.kubernetes import generate
from supervisor.core.runtime.stop_budget import needed_s
from tests.deploy import shipped
from tests.deploy.chart import MIGRATE, pods, variables
from tests.deploy.shipped import CHART, ROOT, VARIANTS, Manifest, chart, full_chart, kustomized, of_kind, tool
from tests.support.pages import examples
from tests.upgrade.releases import COMMITS

ONLY_HELM = ("helm.sh/", "app.kubernetes.io/instance", "app.kubernetes.io/managed-by", "checksum/settings")


def hooks(manifests: list[Manifest]) -> list[Manifest]:
    return [one for one in manifests if "helm.sh/hook" in one["metadata"].get("annotations", {})]


def comparable(manifests: list[Manifest]) -> dict[tuple[str, str], object]:
    """The objects without the differences that CONTRIBUTING.md lists."""

    def plain(part: object) -> object:
        if isinstance(part, dict):
            return {key: plain(value) for key, value in part.items() if not key.startswith(ONLY_HELM)}
        return [plain(one) for one in part] if isinstance(part, list) else part

    manifests = copy.deepcopy(manifests)
    for pod in pods(manifests).values():
        pod["spec"]["serviceAccountName"] = pod["spec"]["serviceAccountName"].removesuffix("-migrate")
        for source in pod["spec"]["containers"][0].get("envFrom", []):
            source["configMapRef"] = of_kind(manifests, "ConfigMap", source["configMapRef"]["name"])["data"]
    copies = [one for one in hooks(manifests) if one["kind"] != "Job"]
    kept = [one for one in manifests if one not in copies and one["kind"] != "Namespace"]
    of_kind(kept, "ConfigMap")["metadata"]["name"] = "supervisor-settings"
    return {(one["kind"], one["metadata"]["name"]): plain(one) for one in kept}


@pytest.mark.parametrize("variant", VARIANTS)
def test_chart_and_kustomize_render_the_same_objects(variant: str) -> None:
    overlay, _, component = variant.partition("+")
    words = [] if overlay == "small" else [f"--values={CHART}/values-{overlay}.yaml"]
    words += [f"--set={generate.SWITCHES[component]}"] if component else []
    assert comparable(chart(*words)) == comparable(kustomized(variant))


def test_the_files_of_kustomize_are_those_that_the_chart_generates() -> None:
    paths = [*generate.HERE.glob("base/*"), *generate.HERE.glob("components/*/*")]
    found = {path: path.read_text(encoding="utf-8") for path in paths if path.name != "kustomization.yaml"}
    assert found == generate.files(tool("helm")), "change the chart, then run `make manifests`"


def test_deployments_keep_the_names_and_selectors_of_the_first_release() -> None:
    """Kubernetes refuses a changed selector: in an upgrade by kustomize, and when the chart takes over."""
    names = {"supervisor": "supervisor", "supervisor-relay": "relay", "supervisor-dashboard": "dashboard"}
    for manifests in (kustomized("production"), chart(selectByInstance=False, dashboard={"enabled": True})):
        for name, component in names.items():
            selector = of_kind(manifests, "Deployment", name)["spec"]["selector"]["matchLabels"]
            assert selector == {"app.kubernetes.io/name": "pg-supervisor", "app.kubernetes.io/component": component}


@pytest.mark.parametrize("values", [CHART / "values.yaml", ROOT / "tests/deploy/kubernetes/full-values.yaml"])
def test_helm_lint_finds_nothing(values: Path) -> None:
    shipped.run(tool("helm"), "lint", "--strict", CHART, "--values", values)


def test_the_chart_has_the_version_of_the_package() -> None:
    about = yaml.safe_load((CHART / "Chart.yaml").read_text())
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    assert about["version"] == about["appVersion"] == project["version"]


def test_the_migration_needs_nothing_that_helm_creates_after_it() -> None:
    early = hooks(full_chart())
    pod = pods(early)[MIGRATE]["spec"]
    account = of_kind(early, "ServiceAccount", pod["serviceAccountName"])
    settings = of_kind(early, "ConfigMap", pod["containers"][0]["envFrom"][-1]["configMapRef"]["name"])
    for one in (account, settings, of_kind(early, "NetworkPolicy")):
        assert int(one["metadata"]["annotations"]["helm.sh/hook-weight"]) < 0
    for one in early:
        assert one["metadata"]["annotations"]["helm.sh/hook"] == "pre-install,pre-upgrade"
        assert one["metadata"]["annotations"]["argocd.argoproj.io/hook"] == "Sync"
    assert account["metadata"]["annotations"]["example.com/role"] == "jobs"


def test_the_check_of_a_release_runs_before_the_migration_with_all_that_it_has() -> None:
    pod = pods(hooks(chart("--set=check.enabled=true,migration.database.key=owner")))[MIGRATE]["spec"]
    [check], [migrate] = pod["initContainers"], pod["containers"]
    assert (check["args"], migrate["args"]) == (["check", "--if-migrated", "--fail-on", "problem"], ["migrate"])
    assert {name for name in {*check, *migrate} if check[name] != migrate[name]} == {"name", "args", "resources"}
    assert "initContainers" not in pods(hooks(full_chart()))[MIGRATE]["spec"]


FLEET = "--set=databases={eu,US_2},relay.enabled=true,dashboard.enabled=true"
OF_FLEET = {"eu": "supervisor-db-eu", "US_2": "supervisor-db-us-2"}


def late_jobs(manifests: list[Manifest]) -> dict[str | None, Manifest]:
    """The Jobs that are no hooks, by their database."""
    jobs = [one for one in manifests if one["kind"] == "Job" and one not in hooks(manifests)]
    return {variables(one["spec"]["template"])["SUPERVISOR_DATABASE_NAME"]: one for one in jobs}


def test_a_database_that_is_down_stops_no_hook_and_has_a_job_that_tries_until_it_is_migrated() -> None:
    manifests = chart(FLEET, "--set=check.enabled=true,migration.database.key=owner")
    check = ["check", "--if-migrated", "--fail-on", "problem"]

    def commands(pod: Manifest) -> list[list[str]]:
        return [one["args"] for one in pod["spec"]["initContainers"] + pod["spec"]["containers"]]

    assert commands(pods(hooks(manifests))[MIGRATE]) == [[*check, "--skip-down"], ["migrate", "--skip-down"]]
    assert late_jobs(manifests).keys() == OF_FLEET.keys()
    lasting = [one for one in manifests if one not in hooks(manifests)]
    for name, job in late_jobs(manifests).items():
        pod = job["spec"]["template"]
        assert commands(pod) == [check, ["migrate", "--keep-newer"]]
        assert pod["spec"]["initContainers"][0]["env"] == pod["spec"]["containers"][0]["env"]
        assert variables(pod)["SUPERVISOR_DATABASES_FILE"].endswith("/owner")
        assert (pod["spec"]["restartPolicy"], job["spec"]["backoffLimit"]) == ("OnFailure", 2**31 - 1)
        of_kind(lasting, "ServiceAccount", pod["spec"]["serviceAccountName"])
        of_kind(lasting, "ConfigMap", pod["spec"]["containers"][0]["envFrom"][-1]["configMapRef"]["name"])
        # Argo CD would not begin a later wave while this Job fails.
        deployment = of_kind(lasting, "Deployment", OF_FLEET[str(name)])
        assert job["metadata"]["annotations"] == deployment["metadata"]["annotations"]
    assert late_jobs(full_chart()) == late_jobs(chart(FLEET, "--set=migration.enabled=false")) == {}


def test_the_job_of_a_database_has_a_new_and_valid_name_after_each_change() -> None:
    """Kubernetes cannot change a Job, and puts its name into a label."""
    changes = ("image.tag=v1", "image.tag=v2", "fullnameOverride=" + "x" * 53, "fullnameOverride=" + "x" * 45)
    names = [job["metadata"]["name"] for one in changes for job in late_jobs(chart(FLEET, f"--set={one}")).values()]
    assert len(set(names)) == 8
    assert all(re.fullmatch(r"[a-z][-a-z0-9]{0,61}[a-z0-9]", name) for name in names)


def test_each_of_several_databases_has_its_own_pods_and_all_share_the_migration_and_the_dashboard() -> None:
    manifests = chart(FLEET)
    found = pods(manifests)
    assert {name: variables(pod).get("SUPERVISOR_DATABASE_NAME") for name, pod in found.items()} == {
        **{job["metadata"]["name"]: name for name, job in late_jobs(manifests).items()},
        "supervisor-db-eu": "eu",
        "supervisor-db-us-2": "US_2",
        "supervisor-relay-db-eu": "eu",
        "supervisor-relay-db-us-2": "US_2",
        "supervisor-dashboard": None,
        MIGRATE: None,
    }
    for pod in found.values():
        assert variables(pod)["SUPERVISOR_DATABASES_FILE"] == "/run/secrets/supervisor/url"
        assert "SUPERVISOR_DATABASE_URL_FILE" not in variables(pod)
    for one in manifests:
        if one["kind"] in ("Deployment", "PodDisruptionBudget"):
            wanted = one["spec"]["selector"]["matchLabels"].items()
            chosen = [name for name, pod in found.items() if wanted <= pod["metadata"]["labels"].items()]
            assert chosen == [one["metadata"]["name"]]


@pytest.mark.parametrize(("database", "name"), OF_FLEET.items())
def test_each_of_several_databases_is_scaled_by_its_own_backlog(database: str, name: str) -> None:
    hpa = of_kind(chart(FLEET, "--set=autoscaling.scaler=hpa"), "HorizontalPodAutoscaler", name)["spec"]
    assert hpa["scaleTargetRef"]["name"] == name
    assert hpa["metrics"][0]["external"]["metric"]["selector"] == {"matchLabels": {"database": database}}

    keda = of_kind(chart(FLEET, "--set=autoscaling.scaler=keda-prometheus"), "ScaledObject", name)["spec"]
    assert keda["scaleTargetRef"]["name"] == name
    query = keda["triggers"][0]["metadata"]["query"]
    assert re.findall(r'supervisor_\w+(?:\{database="(\w+)"[,}])?', query) == [database] * 5

    manifests = chart(FLEET, "--set=autoscaling.scaler=keda-postgres,autoscaling.database.secret=for-keda")
    login = of_kind(manifests, "ScaledObject", name)["spec"]["triggers"][0]["authenticationRef"]["name"]
    [address] = of_kind(manifests, "TriggerAuthentication", login)["spec"]["secretTargetRef"]
    assert (address["name"], address["key"]) == ("for-keda", database)


@pytest.mark.parametrize(
    ("values", "why"),
    [
        ("databases={a_b,a-b}", "the same names"),
        ("autoscaling.scaler=keda-postgres", "a key for each"),
        ("autoscaling.scaler=keda-prometheus,autoscaling.prometheus.query=up", "the same figure"),
        ("settings.SUPERVISOR_DATABASE_NAME=eu", "each pod its own"),
        ("settings.SUPERVISOR_CONSUME=a=b", "in any of them"),
    ],
)
def test_values_that_would_mix_several_databases_are_refused(values: str, why: str) -> None:
    with pytest.raises(AssertionError, match=why):
        chart(FLEET, f"--set={values}")


def test_two_releases_in_one_namespace_share_no_name_and_no_pod() -> None:
    other = chart(f"--values={ROOT}/tests/deploy/kubernetes/full-values.yaml", release="mail")
    for one in other:
        assert one["metadata"]["name"].startswith("mail-supervisor")
        spec = one.get("spec", {})
        if selector := spec.get("selector", spec.get("podSelector")):
            wanted = selector.get("matchLabels", selector).items()
            assert not [pod for pod in pods(full_chart()).values() if wanted <= pod["metadata"]["labels"].items()]
    assert of_kind(other, "HorizontalPodAutoscaler")["spec"]["scaleTargetRef"]["name"] == "mail-supervisor"


def test_keda_may_have_a_url_of_its_own() -> None:
    manifests = chart("--set=autoscaling.scaler=keda-postgres,autoscaling.database.secret=for-keda")
    [address] = of_kind(manifests, "TriggerAuthentication")["spec"]["secretTargetRef"]
    assert (address["name"], address["key"]) == ("for-keda", "url")


def test_settings_arrive_as_written_and_a_change_replaces_the_pods() -> None:
    text = 'a: "b" # {{ .c }}\n$(HOME)'
    given = {"MAX_JOBS": 10_000_000, "DASHBOARD_READ_ONLY": False, "QUEUES": text, "PROCESSES": None, "SCHEMA": "user"}
    manifests = chart(
        "--set=dashboard.enabled=true,autoscaling.scaler=keda-postgres",
        settings={f"SUPERVISOR_{name}": value for name, value in given.items()},
    )
    data = of_kind(manifests, "ConfigMap", "supervisor-settings")["data"]
    assert [data.get(f"SUPERVISOR_{name}") for name in given] == ["10000000", "false", text, None, "user"]
    dashboard = variables(pods(manifests)["supervisor-dashboard"])
    assert (dashboard["SUPERVISOR_SCHEMA"], dashboard["SUPERVISOR_QUEUES"]) == ("user", text.replace("$", "$$"))
    [trigger] = of_kind(manifests, "ScaledObject")["spec"]["triggers"]
    assert re.findall(r"from (\S+)\.(?:lane|job)", trigger["metadata"]["query"]) == ['"user"', '"user"']
    for name, before in pods(chart()).items():
        assert pods(manifests)[name] != before


def test_each_part_may_have_its_own_login_to_the_database() -> None:
    found = {
        name: (pod["spec"]["volumes"][0]["secret"]["secretName"], variables(pod)["SUPERVISOR_DATABASE_URL_FILE"])
        for name, pod in pods(full_chart()).items()
    }
    assert found == {
        "supervisor": ("shop-app", "/run/secrets/supervisor/uri"),
        "supervisor-relay": ("shop-app", "/run/secrets/supervisor/uri"),
        "supervisor-dashboard": ("2024", "/run/secrets/supervisor/operator"),
        MIGRATE: ("shop-owner", "/run/secrets/supervisor/uri"),
    }


def test_monitors_and_rules_have_the_label_of_kube_prometheus_stack() -> None:
    found = [one for one in full_chart() + kustomized("production") if one["apiVersion"].startswith("monitoring.")]
    assert [one["metadata"]["labels"]["release"] for one in found] == ["kube-prometheus-stack"] * 5
    rules = yaml.safe_load((ROOT / "deploy/prometheus/supervisor.rules.yml").read_text())
    assert of_kind(found, "PrometheusRule")["spec"] == rules


def test_the_chart_works_as_a_subchart_and_without_its_optional_parts(tmp_path: Path) -> None:
    shutil.copytree(CHART, tmp_path / "charts" / CHART.name)
    (tmp_path / "Chart.yaml").write_text("{apiVersion: v2, name: shop, version: 1.0.0}")
    off = [
        f"--set=pg-supervisor.{part}.enabled=false" for part in ("migration", "networkPolicy", "podDisruptionBudget")
    ]
    manifests = chart(*off, "--set=pg-supervisor.serviceAccount.existing=shop", release="shop", place=tmp_path)
    assert {one["kind"] for one in manifests} == {"ConfigMap", "Deployment", "Service"}
    assert pods(manifests)["shop-supervisor"]["spec"]["serviceAccountName"] == "shop"


@pytest.mark.parametrize("drain_s", [100.5, 100.6])
def test_the_shortest_grace_that_passes_is_that_of_the_service(drain_s: float) -> None:
    settings, least = {"SUPERVISOR_DRAIN_TIMEOUT_S": drain_s}, math.ceil(needed_s(drain_s))
    stop = shipped.stop_of_manifests("chart", chart(settings=settings, terminationGracePeriodSeconds=least))
    assert (stop.grace_s, list(stop.problems())) == (least, [])
    with pytest.raises(AssertionError, match=f"Raise it to {least}"):
        chart(settings=settings, terminationGracePeriodSeconds=least - 1)


@pytest.mark.parametrize(
    ("value", "message"),
    [
        ("replicaCount=3", "replicaCount"),
        ("image.repository=shop:1.0", "repository"),
        ("autoscaling.scaler=keda", "keda-postgres"),
        ("autoscaling.minReplicas=11", "above autoscaling.maxReplicas"),
        ("settings.SUPERVISOR_DRAIN_TIMEOUT_S=5m", "SUPERVISOR_DRAIN_TIMEOUT_S"),
        ("settings.SUPERVISOR_DATABASE_URL=postgresql://db", "name that in database.secret"),
        ("env[0].name=SUPERVISOR_DRAIN_TIMEOUT_S", "from env to settings"),
        (r"podLabels.app\.kubernetes\.io/name=shop", "from podLabels"),
        ("fullnameOverride=" + "x" * 54, "at most 53"),
        ("monitoring.rules=rules.yml", "with --set-file"),
    ],
)
def test_a_value_that_cannot_work_is_refused_with_its_cause(value: str, message: str) -> None:
    with pytest.raises(AssertionError, match=message):
        chart(f"--set={value}")


def test_the_values_on_the_page_of_the_chart_render() -> None:
    default = chart()
    for page in ("kubernetes.md", "reference/kubernetes.md", "reference/multiple-databases.md"):
        for example in examples(page, __file__):
            assert chart(**yaml.safe_load(example.code)) != default


@pytest.mark.parametrize("release", list(COMMITS)[1:])
def test_the_chart_renders_with_the_values_of_an_earlier_release(release: str, tmp_path: Path) -> None:
    """`helm upgrade --reuse-values` ignores the new chart's defaults."""
    place = shutil.copytree(CHART, tmp_path / "chart")
    old = f"{COMMITS[release]}:{CHART.relative_to(ROOT)}/values.yaml"
    (place / "values.yaml").write_bytes(subprocess.check_output(["git", "show", old], cwd=ROOT))
    switches = [f"--set={switch}" for switch in generate.SWITCHES.values()]

    assert pods(chart(*switches, place=place)).keys() == pods(chart(*switches)).keys()
