"""The warning that a pooler blocks LISTEN is logged at once, and then at growing intervals."""

import pytest
import structlog

from supervisor.service.parent.dispatch.listening import ListenStatus
from supervisor.service.parent.health import HealthState
from supervisor.settings import Settings

HOUR = 3600.0


class Clock:
    at = 0.0

    def __call__(self) -> float:
        return self.at


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def listening(clock: Clock) -> ListenStatus:
    return ListenStatus(
        "host=/nowhere",
        Settings(),
        health=HealthState(),
        on_notice=lambda _: None,
        on_listening=lambda: None,
        now=clock,
    )


def said_in(listening: ListenStatus, clock: Clock, hours: float) -> int:
    """Warnings within so many hours, with a self-test that fails each minute."""
    end = clock.at + hours * HOUR
    with structlog.testing.capture_logs() as lines:
        while clock.at < end:
            listening._handle_failed_probe()
            clock.at += 63.0
    return len([line for line in lines if line["event"] == "listener.deaf"])


def test_a_pooler_is_named_once_and_then_ever_more_rarely(listening: ListenStatus, clock: Clock) -> None:
    """The self-test fails each minute, but must not warn each minute."""
    assert said_in(listening, clock, 0.15) == 1
    assert said_in(listening, clock, 24) <= 8
    assert 4 <= said_in(listening, clock, 7 * 24) <= 8


async def test_a_pooler_that_comes_back_is_reported_at_once(listening: ListenStatus, clock: Clock) -> None:
    assert said_in(listening, clock, 24) > 1
    await listening._handle_listening()
    assert said_in(listening, clock, 0.15) == 1
