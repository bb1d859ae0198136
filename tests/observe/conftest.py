"""Each service has its own run directory, which tests can inspect, and refreshes its figures often."""

import itertools
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from tests.support.service import Service

_numbers = itertools.count(1)


@pytest.fixture
def service(service: Callable[..., Service], tmp_path: Path) -> Callable[..., Service]:
    """As the general one: `service(processes=2, concurrency=5)`."""

    def start(**options: Any) -> Service:
        options.setdefault("run_dir", tmp_path / f"run-{next(_numbers)}")
        options.setdefault("health_port", "auto")
        options.setdefault("watch_every_s", 0.5)
        return service(**options)

    return start
