"""The shipped files as what they become: rendered manifests, a compose file with its defaults filled in.

Always true: a grace and the drain limit it goes with are read from the same rendered thing, as the platform
would read them.
"""

import functools
import json
import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from types import MappingProxyType
from typing import Any, Final, NamedTuple

import yaml

from supervisor.core.runtime import stop_budget
from supervisor.settings import Settings, variable
from tests.support.tools import missing

ROOT: Final = Path(__file__).parents[2]
KUBERNETES: Final = Path("deploy/kubernetes")
CHART: Final = ROOT / "deploy/helm/pg-supervisor"
OVERLAYS: Final = tuple(sorted(path.name for path in (ROOT / KUBERNETES / "overlays").iterdir()))
COMPONENTS: Final = tuple(sorted(path.name for path in (ROOT / KUBERNETES / "components").iterdir()))
VARIANTS: Final = (*OVERLAYS, *(f"small+{name}" for name in COMPONENTS))
Manifest = dict[str, Any]


def tool(name: str) -> str:
    """The path of a program of `make deploy-tools`."""
    for place in (ROOT / ".venv-deploy" / "bin", Path(sys.executable).parent):
        if (place / name).exists():
            return str(place / name)
    missing(f"{name} is not there: run `make deploy-tools`")


def run(*command: str | os.PathLike[str], **options: Any) -> str:
    """The output of a tool. If the tool fails, the test fails and shows the output."""
    done = subprocess.run(command, capture_output=True, text=True, timeout=110, **options)
    assert done.returncode == 0, f"{command[0]}: exit code {done.returncode}\n{done.stdout}\n{done.stderr}"
    return str(done.stdout)


def render(place: Path) -> list[Manifest]:
    """What `kubectl apply -k` would send for a kustomization."""
    return _documents(run(tool("kubectl"), "kustomize", place))


@functools.cache
def kustomized(variant: str) -> list[Manifest]:
    """One of VARIANTS. All tests share the result, so do not change it."""
    overlay, _, component = variant.partition("+")
    if not component:
        return render(ROOT / KUBERNETES / "overlays" / overlay)
    with tempfile.TemporaryDirectory() as scratch:
        return render(_with_component(Path(scratch).resolve(), component))


def chart(*words: str, release: str = "supervisor", place: Path = CHART, **values: object) -> list[Manifest]:
    """What `helm install` would send, with more *words* on its command line and *values* in a file."""
    command = (tool("helm"), "template", release, place, "--namespace=supervisor", "--values=-", *words)
    return _documents(run(*command, input=json.dumps(values)))


@functools.cache
def full_chart() -> list[Manifest]:
    """The chart with the options that kustomize has no component for. All tests share the result."""
    rules = f"--set-file=monitoring.rules={ROOT}/deploy/prometheus/supervisor.rules.yml"
    return chart(f"--values={ROOT}/tests/deploy/kubernetes/full-values.yaml", rules)


def distinct(renderings: Iterable[list[Manifest]]) -> list[Manifest]:
    """Each object once: most are the same in all variants."""
    return list({json.dumps(one, sort_keys=True): one for manifests in renderings for one in manifests}.values())


def _documents(text: str) -> list[Manifest]:
    return [one for one in yaml.load_all(text, yaml.CSafeLoader) if one]


def _with_component(scratch: Path, component: str) -> Path:
    """A kustomization of the small overlay and one component."""
    place = scratch / f"small-{component}"
    place.mkdir()
    here = os.path.relpath(ROOT / KUBERNETES, place)
    small = yaml.safe_load((ROOT / KUBERNETES / "overlays/small/kustomization.yaml").read_text())
    document = {
        "apiVersion": "kustomize.config.k8s.io/v1beta1",
        "kind": "Kustomization",
        "namespace": "supervisor",
        "resources": [f"{here}/overlays/small"],
        "components": [f"{here}/components/{component}"],
        "images": small["images"],
    }
    (place / "kustomization.yaml").write_text(yaml.safe_dump(document))
    return place


def of_kind(manifests: list[Manifest], kind: str, name: str | None = None) -> Manifest:
    """The one manifest of a kind (and name)."""
    [found] = [one for one in manifests if one["kind"] == kind and name in (None, one["metadata"]["name"])]
    return found


def compose(given: Mapping[str, str] = MappingProxyType({})) -> Manifest:
    """compose.yaml with its variables as *given* or by default."""

    def fill(match: re.Match[str]) -> str:
        return given.get(match[1], match[2] or "")

    text = (ROOT / "compose.yaml").read_text(encoding="utf-8")
    document: Manifest = yaml.safe_load(re.sub(r"\$\{(\w+)(?::-([^}]*))?\}", fill, text))
    return document


class Stop(NamedTuple):
    """What one shipped file says about a stop, in seconds."""

    where: str
    grace_s: float
    told_s: float | None
    drain_s: float

    def problems(self) -> Iterator[str]:
        """What does not fit together."""
        if short := stop_budget.grace_period_warning(self.drain_s, self.grace_s):
            yield f"{self.where}: {short}"
        if self.told_s != self.grace_s:
            yield f"{self.where}: gives {self.grace_s:g} s, and tells the service {self.told_s} s"


def stop_of_compose(document: Manifest) -> Stop:
    """The stop times of the service in a compose file."""
    service = document["services"]["supervisor"]
    return _stop("compose.yaml", float(service["stop_grace_period"].removesuffix("s")), service["environment"])


def stop_of_manifests(where: str, manifests: list[Manifest]) -> Stop:
    """The stop times of the pods in rendered manifests. Settings are looked up as a pod does it."""
    pod = of_kind(manifests, "Deployment", "supervisor")["spec"]["template"]["spec"]
    [container] = pod["containers"]
    assert container["lifecycle"]["preStop"]["exec"]["command"] == ["supervisor", "drain", "--wait"]
    settings: dict[str, str] = {}
    for source in container["envFrom"]:
        if "configMapRef" in source:
            settings |= of_kind(manifests, "ConfigMap", source["configMapRef"]["name"])["data"]
    settings |= {one["name"]: one["value"] for one in container["env"] if "value" in one}
    return _stop(where, float(pod["terminationGracePeriodSeconds"]), settings)


def _stop(where: str, grace_s: float, settings: dict[str, str]) -> Stop:
    told = settings.get("SUPERVISOR_TERMINATION_GRACE_S")
    drain = settings.get("SUPERVISOR_DRAIN_TIMEOUT_S", Settings.model_fields["drain_timeout_s"].default)
    return Stop(where, grace_s, float(told) if told else None, float(drain))


def is_setting(name: str) -> bool:
    """Whether an environment variable is one of the service's, or names the file of one that may be in a file."""
    names = {variable(field) for field in Settings.model_fields}
    return name in names or name.removesuffix("_FILE") in names


def documented_connections() -> dict[str, int]:
    """The connections that the manual counts for a parent: at `most`, and when `idle`."""
    page = " ".join((ROOT / "docs" / "running.md").read_text(encoding="utf-8").split())
    told = re.search(r"at most `(?P<most>\d+) \+ processes`.*? idle supervisor uses `(?P<idle>\d+) \+ processes`", page)
    assert told
    return {name: int(count) for name, count in told.groupdict().items()}
