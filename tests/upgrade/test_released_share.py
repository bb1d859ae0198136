"""`make released` selects enough of each release's tests, and its exceptions are current. No such test runs here."""

import pytest

from supervisor.compatibility import POINTS
from tests.released.selection import RELEASES, select
from tests.released.switches import SWITCHES
from tests.support.service import ROOT
from tests.support.tools import require
from tests.upgrade.releases import COMMITS

NEWEST, *EARLIER = RELEASES
LEAST_SHARE = 0.9  # of the test functions without internal code


@pytest.mark.parametrize("release", [NEWEST, *(pytest.param(one, marks=pytest.mark.slow) for one in EARLIER)])
def test_the_selection_is_large_and_its_exceptions_match_the_source(release):
    require("git", "git")
    selection = select(release, COMMITS[release], with_fingerprints=False)
    assert selection.wrong_entries() == []
    assert len(selection.to_run) >= LEAST_SHARE * selection.public_count
    assert selection.public_count > len(selection.internal), "most tests count as internal"


def test_each_compatibility_switch_has_its_test():
    assert SWITCHES.keys() == POINTS.keys()
    for file, _, function in (test.partition("::") for test in SWITCHES.values()):
        assert f"def {function}(" in (ROOT / "tests" / file).read_text()
