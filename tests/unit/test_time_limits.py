"""`make time-limits` finds each test that has a time limit."""

from tests.support.time_limits import timed_tests

FILE = """
import pytest
from tests.support import sizes
from tests.support.sizes import FULL, within
from tests.helpers import wait

SHORT_S, LONG_S = within(1), within(2)

@pytest.fixture
def limit(): return LONG_S

def test_call(): within(1)
def test_module(): sizes.within(1)
def test_constant(): assert SHORT_S
def test_fixture(limit): pass
def test_helper(): wait()
def test_untimed(): assert FULL
"""


def test_a_limit_is_found_wherever_it_is_written():
    sources = {
        "tests/support/sizes.py": "FULL = False\ndef within(seconds): pass",
        "tests/helpers.py": "from tests.support.sizes import within\ndef wait(): within(1)",
        "tests/test_a.py": FILE,
    }
    ways = ("call", "module", "constant", "fixture", "helper")
    assert timed_tests(sources) == [f"tests/test_a.py::test_{way}" for way in ways]
