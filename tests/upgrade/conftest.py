import pytest

from tests.upgrade import releases


@pytest.fixture(params=releases.BESIDE)
def old(request):
    """Each earlier release that can run beside this one."""
    return releases.of(request.param)
