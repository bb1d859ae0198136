"""Each moment of a job's life counts once, and what the database does not keep is not guessed."""

import random
from itertools import pairwise

import pytest

from supervisor.core.control.time_spent import ACTIVITIES, Period, divide_time, totals_by_activity
from supervisor.story import tell
from tests.unit.stories import at, entry, of_handler, row, told


def test_each_moment_has_the_first_of_its_activities():
    for seed in range(200):
        chance = random.Random(seed)
        known = [
            Period(chance.choice([*ACTIVITIES]), at(chance.randint(-5, 35)), at(chance.randint(-5, 35)))
            for _ in range(chance.randint(0, 12))
        ]
        periods = divide_time(known, at(0), at(30))
        assert (periods[0].began, periods[-1].ended) == (at(0), at(30)), seed
        assert all(a.ended == b.began and a.activity != b.activity for a, b in pairwise(periods)), seed
        for moment in (at(second + 0.5) for second in range(30)):
            active = [one.activity for one in known if one.began < moment < one.ended]
            first = min(active, key=[*ACTIVITIES].index, default="unknown")
            assert [one.activity for one in periods if one.began < moment < one.ended] == [first], seed


FAILED = entry(5, "failed", attempt=1, claims=1, began=at(2).isoformat())
DONE = {"status": "done", "run_at": at(8), "started_at": at(9), "finished_at": at(10)}
FIRST_RUN = [("held", 2), ("failed", 3)]


@pytest.mark.parametrize(
    ("job", "spent"),
    [
        (row(), [("queue", 20)]),
        (row(run_at=at(60)), [("held", 20)]),
        (row(**DONE, claims=1), [("held", 8), ("queue", 1), ("run", 1)]),
        (row(**DONE, claims=2, errors=[FAILED]), [*FIRST_RUN, ("retry", 4), ("run", 1)]),
        (row(**DONE, claims=3, errors=[FAILED]), [*FIRST_RUN, ("unknown", 3), ("queue", 1), ("run", 1)]),
        (row(**DONE, claims=2, errors=[entry(5, "failed", claims=1)]), [("unknown", 5), ("retry", 4), ("run", 1)]),
        (row(claims=1, errors=[FAILED, entry(15, "retried")]), [*FIRST_RUN, ("ended", 10), ("retry", 5)]),
        (row(claims=1, errors=[FAILED | {"event": "unavailable"}]), [*FIRST_RUN, ("provider", 15)]),
        (row(status="dead", finished_at=at(6), claims=1, errors=[FAILED]), [("held", 2), ("failed", 4)]),
        (row(created_at=at(21)), []),
    ],
)
def test_where_the_time_of_a_job_went(job, spent):
    assert [(one.activity, one.seconds) for one in tell(job, at(20)).periods] == spent


def test_the_summary_adds_up_and_begins_with_the_longest():
    periods = [Period("run", at(0), at(0.1)), Period("sleep", at(0.1), at(60.1)), Period("run", at(60.1), at(60.3))]
    assert list(totals_by_activity(periods).values()) == ["1 min sleeping", "300 ms running"]


def test_a_run_starts_before_its_steps_even_if_its_end_was_stored_late():
    steps = [of_handler("s", "done", began_at=at(8.2), ended_at=at(8.4))]
    story = tell(row(**DONE, claims=1) | {"steps": steps}, at(20))
    assert told(story)[-3:] == [(8.2, "started"), (8.4, "step"), (10, "done")]
