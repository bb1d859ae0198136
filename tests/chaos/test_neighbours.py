"""The short form of the scenario with bad neighbours; `make bad-neighbours` is the long one."""

import pytest

from tests.chaos.neighbours import run


@pytest.mark.timeout(400)
@pytest.mark.parametrize("processes", [1, 4])
def test_kinds_that_are_kept_apart_repeat_no_healthy_job(db, processes):
    counts = run(db, processes=processes, seconds=12, longest_s=4, bad_every_s=2, seed=3)

    assert counts.finished == counts.healthy > 50
    assert counts.by_kinds_kept_apart == 0
    assert counts.bad_starts >= 9
