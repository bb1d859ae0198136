"""Fixtures of tests/deploy: the engine, and the shipped compose file brought up with it."""

import os
import subprocess
from collections.abc import Iterator

import pytest

from bench.tools.ports import free_port
from tests.deploy.engine import docker, images
from tests.deploy.engine.debian import NotHad
from tests.deploy.stack import Stack, clean_copy
from tests.support.tools import missing


@pytest.fixture(scope="session")
def engine() -> set[str]:
    """Start an engine with the base images. Gives the names of the images that are not available."""
    try:
        if not os.environ.get("CI"):  # elsewhere, an engine is installed only on request
            subprocess.run(["docker", "compose", "version"], env=docker.environment(), check=True, capture_output=True)
            subprocess.run(["docker", "version"], env=docker.environment(), check=True, capture_output=True)
        docker.start()
        return images.ensure()
    except (NotHad, OSError, subprocess.CalledProcessError) as error:
        missing(f"a Docker engine: start one, or run `python -m tests.deploy.engine images` as root ({error})")


@pytest.fixture(scope="module")
def stack(engine: set[str], tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stack]:
    """The whole of compose.yaml, from a clean copy, up and healthy."""
    checkout = clean_copy(tmp_path_factory.mktemp("checkout"))
    one = Stack(
        "deploytest",
        checkout,
        DASHBOARD_PORT=free_port(),
        PROMETHEUS_PORT=free_port(),
        GRAFANA_PORT=free_port(),
    )
    one.close()  # of a run that was cut off
    try:
        one.compose("up", "--build", "--wait")
        yield one
    finally:
        one.close()
