"""The count of buffers and WAL of a nearly idle supervisor, at a tiny size."""

import re
import sys

import pytest

from tests.support import warm
from tests.support.proc import OWN_SHARE
from tests.support.tools import require
from tests.upgrade.releases import PUBLISHED


@pytest.mark.slow
@pytest.mark.timeout(400)
def test_this_tree_and_the_published_release_are_counted():
    require("git", "git")
    sizes = "--jobs 100 --queues 5 --settle 0 --seconds 6 --renewals 2"
    command = [sys.executable, "-m", "bench.waiting_jobs", PUBLISHED, *sizes.split()]
    done = warm.run(command, cwd=warm.ROOT, text=True, timeout=380, start_new_session=OWN_SHARE)
    assert done.returncode == 0, done.stderr
    assert re.findall(r"(?m)^(?:bytes|buffers).*?, (.*): [1-9].* x\)$", done.stdout) == [PUBLISHED, "this tree"] * 2
