"""How long a part has tried without success. Readiness depends on it."""

import pytest

from supervisor.core.runtime.lateness import Lateness, LatenessLimit


class Clock:
    at = 1000.0

    def __call__(self) -> float:
        return self.at


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def parts(clock: Clock) -> Lateness:
    return Lateness({"reap": LatenessLimit(10, "nothing was reaped")}, now=clock)


def test_a_part_at_rest_is_never_late(parts: Lateness, clock: Clock) -> None:
    with parts.round("reap"):
        pass
    clock.at += 100_000
    assert (parts.reasons(), parts.seconds_trying(), parts.since_success()) == ([], {"reap": 0}, {"reap": 100_000})


def test_a_round_without_an_end_is_late(parts: Lateness, clock: Clock) -> None:
    parts.begin("reap")
    clock.at += 10.5
    assert parts.reasons() == ["nothing was reaped for 10 s (limit: 10 s)"]
    parts.done("reap")
    assert parts.reasons() == []


def test_lateness_counts_from_the_first_failure_and_needs_a_second(parts: Lateness, clock: Clock) -> None:
    """For a part that runs hourly, the next try is an hour away."""
    for late in (False, True):
        with pytest.raises(ValueError), parts.round("reap"):
            raise ValueError
        clock.at += 20
        assert bool(parts.reasons()) == late
    assert parts.seconds_trying() == {"reap": 40}


def test_a_part_stays_late_between_two_slow_attempts(parts: Lateness, clock: Clock) -> None:
    """Readiness must not come back for the pause after a statement has run into its time limit."""
    parts.begin("reap")
    clock.at += 15
    parts.failed("reap")
    assert parts.seconds_trying() == {"reap": 15}


def test_a_part_without_a_limit_never_fails_readiness(parts: Lateness, clock: Clock) -> None:
    parts.begin("vacuum")
    clock.at += 5000
    assert (parts.reasons(), parts.seconds_trying()) == ([], {"vacuum": 5000})
