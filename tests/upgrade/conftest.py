import pytest

from tests.upgrade import releases


@pytest.fixture
def old():
    """The last release, which is the only one that can run beside this tree."""
    return releases.previous()
