"""When an index may be rebuilt again, and what blocks a rebuild."""

import pytest

from supervisor.core.db.queries.database_health import IndexStats
from supervisor.core.db.queries.reindex import LastRebuild, Obstacle, Rights
from supervisor.service.parent.maintenance.reindex_policy import blocks_rebuild, rebuild_refusal, retry_delay_after

HOUR = 3600.0
DAY = 24 * HOUR


def past(outcome: str, wait_s: float, ago_s: float) -> LastRebuild:
    """A rebuild after which the index might have been tried for so long."""
    return LastRebuild("job_lane", outcome, -ago_s, wait_s, 100, 10)


@pytest.mark.parametrize(
    ("before", "outcome", "expected"),
    [
        (None, "done", HOUR),
        (None, "vain", DAY),
        (None, "failed", 600.0),
        (past("done", HOUR, 1), "done", 2 * HOUR),  # bloated again at once
        (past("done", HOUR, 5 * HOUR), "done", HOUR),  # after a while
        (past("done", 5 * DAY, 1), "done", 7 * DAY),
        (past("done", HOUR, 1), "vain", DAY),
        (past("done", DAY, 1), "vain", 2 * DAY),
        (past("done", HOUR, 1), "failed", 600.0),
        (past("failed", 600, 1), "failed", 1200.0),
        (past("begun", 1200, 1), "failed", 2400.0),
        (past("failed", 20 * HOUR, 1), "failed", DAY),
        (past("failed", DAY, 1), "done", HOUR),
    ],
)
def test_rebuilds_that_save_little_back_off(before: LastRebuild | None, outcome: str, expected: float) -> None:
    assert retry_delay_after(before, outcome) == expected


def test_every_obstacle_but_a_young_transaction_postpones_a_rebuild() -> None:
    def transaction(age_s: float | None) -> Obstacle:
        return Obstacle("transaction", "3/17", "app", 1, age_s)

    assert not blocks_rebuild(transaction(29), 30, set())
    assert blocks_rebuild(transaction(30), 30, set())
    assert blocks_rebuild(transaction(None), 30, {"3/17"}), "it was there at the first look and still is"
    assert not blocks_rebuild(transaction(None), 30, {"3/16"})
    for kind in ("lock", "build", "prepared"):
        assert blocks_rebuild(Obstacle(kind, "3/17", "app", 1, None), 30, set())


@pytest.mark.parametrize(
    ("found", "drops", "words"),
    [
        (Rights(14_00_03, False, "jobs", True, True), False, "update the server to 14.4"),
        (Rights(14_00_04, False, "jobs", True, True), False, None),
        (Rights(18_00_01, True, "jobs", True, True), False, "the primary"),
        (Rights(18_00_01, False, "jobs", False, False), False, "grant maintain on supervisor.job to jobs, or grant"),
        (Rights(16_00_01, False, "jobs", False, False), False, "grant the tables' owner to jobs"),
        (Rights(18_00_01, False, "jobs", True, False), False, None),
        (Rights(18_00_01, False, "jobs", True, False), True, "drop index concurrently supervisor.job_lane"),
        (Rights(18_00_01, False, "jobs", True, True), True, None),
    ],
)
def test_a_rebuild_that_the_server_or_role_prevents_has_a_remedy(found: Rights, drops: bool, words: str | None) -> None:
    why = rebuild_refusal(found, IndexStats("job", "job_lane", 2**27, 2**26, True, 2**26), "supervisor", drops=drops)
    if words is None:
        assert why is None
    else:
        assert why is not None
        assert words in why[1]
