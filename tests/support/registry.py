"""Import the fixture `own_registry` to forget the handlers that each test of a file declares."""

import pytest

from supervisor.core.model.handler import _registry


@pytest.fixture(autouse=True)
def own_registry():
    before = dict(_registry)
    yield
    _registry.clear()
    _registry.update(before)
