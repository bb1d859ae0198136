"""Writes the objects of the kustomize base and components from the Helm chart: `make manifests`.

The files are committed, so that users of kustomize need no Helm. The overlays and each kustomization.yaml are
written by hand.
"""

import argparse
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import yaml

HERE: Final = Path(__file__).parent
CHART: Final = HERE.parent / "helm" / "pg-supervisor"
HEADER: Final = (
    "# Written by `make manifests` from deploy/helm/pg-supervisor. Change the chart, or patch it in an overlay.\n"
)
SETTINGS_HEADER: Final = (
    "# docs/reference/settings.md lists all settings.\n"
    "# SUPERVISOR_TERMINATION_GRACE_S must equal the pods' grace period.\n"
)

SWITCHES: Final = {
    "dashboard": "dashboard.enabled=true",
    "pod-monitor": "monitoring.monitor=PodMonitor",
    "relay": "relay.enabled=true",
    "scale-hpa": "autoscaling.scaler=hpa",
    "scale-keda-postgres": "autoscaling.scaler=keda-postgres",
    "scale-keda-prometheus": "autoscaling.scaler=keda-prometheus",
    "service-monitor": "monitoring.monitor=ServiceMonitor",
}
"""The value of the chart that stands for each component."""


def objects(helm: str, *values: str) -> dict[tuple[str, str], str]:
    """The text of each object of the chart, with its comments, by kind and name."""
    command = [helm, "template", "supervisor", str(CHART), "--set", ",".join(["kustomize=true", *values])]
    rendered = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout
    found = {}
    for text in re.split(r"^---\n# Source: .*\n", rendered, flags=re.MULTILINE)[1:]:
        one = yaml.safe_load(text)
        found[one["kind"], one["metadata"]["name"]] = text.strip() + "\n"
    return found


def file_name(folder: Path, kind: str, name: str) -> str:
    """An object's file is named after its kind, or after the relay in a folder that holds other objects too."""
    if name == "supervisor-relay" and folder.name != "relay":
        return "relay.yaml"
    return {"Job": "migrate", "TriggerAuthentication": "scaledobject"}.get(kind, kind.lower()) + ".yaml"


def pieces(helm: str) -> Iterator[tuple[Path, str]]:
    """Each object with its file. A component holds the objects that its switch adds to the base."""
    base, folder = objects(helm), HERE / "base"
    for (kind, name), text in sorted(base.items()):
        if kind == "ConfigMap":
            lines = [f"{setting}={value}\n" for setting, value in yaml.safe_load(text)["data"].items()]
            yield folder / "settings.env", SETTINGS_HEADER + "".join(lines)
        else:
            yield folder / file_name(folder, kind, name), text
    for component, switch in SWITCHES.items():
        folder = HERE / "components" / component
        for key, text in sorted(objects(helm, switch).items()):
            if key not in base:
                yield folder / file_name(folder, *key), text


def files(helm: str) -> dict[Path, str]:
    """What each generated file should contain."""
    texts: dict[Path, list[str]] = {}
    for path, text in pieces(helm):
        texts.setdefault(path, []).append(text)
    return {path: HEADER + "---\n".join(parts) for path, parts in texts.items()}


def main() -> None:
    """Write the files."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--helm", default="helm", help="the program to render with")
    for path, text in files(parser.parse_args().helm).items():
        path.write_text(text, encoding="utf-8")


if __name__ == "__main__":
    main()
