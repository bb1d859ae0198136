"""The comparison of this tree with a commit."""

import re
import sys

import pytest

from bench.versus import ratio
from tests.support import warm
from tests.support.proc import OWN_SHARE
from tests.support.sizes import FULL
from tests.support.tools import require
from tests.upgrade.releases import PUBLISHED

pytestmark = pytest.mark.slow


def versus(*words):
    require("git", "git")
    return warm.run(
        [sys.executable, "-m", "bench.versus", *words],
        cwd=warm.ROOT,
        text=True,
        timeout=110,
        start_new_session=OWN_SHARE,
    )


@pytest.mark.parametrize("bench", ["drain", "latency", "enqueue", "steps", "crash", "arrivals"] if FULL else ["drain"])
def test_this_tree_and_the_published_release_are_measured(bench):
    done = versus(PUBLISHED, "--only", bench, "--rounds", "2", "--jobs", "400", "--processes", "4" if FULL else "1")
    assert done.returncode == 0, done.stderr
    assert re.search(rf"{bench}, .* {PUBLISHED} +[\d,.]+\n{bench}, .* this tree +[\d,.]+  [\d.]+ x \(", done.stdout)


def test_an_unknown_commit_is_named():
    done = versus("no-such-commit")
    assert done.returncode == 1
    assert "git cannot read the commit no-such-commit" in done.stderr


def test_a_ratio_is_of_pairs_so_that_a_drift_of_the_machine_cancels_out():
    assert ratio([11, 22, 110], [10, 20, 100]) == "1.100 x (1.100-1.100)"
    assert ratio([2, 1], [1, 2]) == "1.000 x (0.250-4.000)"


def test_rounds_with_a_figure_of_0_give_no_ratio():
    assert ratio([11, 0, 22, 5], [10, 3, 20, 0]) == "1.100 x (1.100-1.100)"
    assert ratio([0, 1], [1, 1]) == "no ratio: only 1 of 2 rounds are above 0 in both trees"
