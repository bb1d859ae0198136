"""Reads the manifests that the Helm chart renders."""

from tests.deploy.shipped import Manifest

MIGRATE = "supervisor-migrate"


def pods(manifests: list[Manifest]) -> dict[str, Manifest]:
    """The template of each Deployment and Job, by its name."""
    return {one["metadata"]["name"]: one["spec"]["template"] for one in manifests if "template" in one.get("spec", {})}


def variables(pod: Manifest) -> dict[str, str | None]:
    return {one["name"]: one.get("value") for one in pod["spec"]["containers"][0]["env"]}
