"""Changed settings of queues reach a supervisor by notification and from the table, in any order."""

from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any, cast

import pytest

from supervisor.core.db.connections.link import Link
from supervisor.core.features.queue_limits.parent import KnownQueues
from supervisor.core.features.queue_limits.queries import QueueSettings

AT = datetime(2030, 1, 1, tzinfo=UTC)


class Told:
    """What followed, in order."""

    def __init__(self) -> None:
        self.what: list[str] = []

    def __call__(self, word: str) -> Callable[..., None]:
        return lambda *queue: self.what.append(" ".join([word, *queue]))

    def take(self) -> list[str]:
        taken, self.what = self.what, []
        return taken


@pytest.fixture
def told() -> Told:
    return Told()


@pytest.fixture
def queues(told: Told) -> KnownQueues:
    return KnownQueues(
        cast("Link", None), "supervisor", on_paused=told("paused"), on_opened=told("opened"), on_limited=told("limited")
    )


def row(*, paused: bool = False, most: int | None = None, counted: bool = True) -> QueueSettings:
    return QueueSettings("q", AT if paused else None, None, most, AT if most else None, counted, None)


def heard(**settings: Any) -> dict[str, Any]:
    return {"paused": False, "max_running": None, "counted": True, **settings}


def test_each_change_of_a_queue_is_acted_on_once(queues: KnownQueues, told: Told) -> None:
    queues.handle_notification("q", heard(paused=True))
    assert (told.take(), queues.paused("q"), queues.paused("other")) == (["paused q"], True, False)
    queues.handle_notification("q", heard(paused=True))
    assert told.take() == []
    queues.handle_notification("q", heard())
    assert (told.take(), queues.paused("q")) == (["opened q"], False)
    queues.handle_notification("q", heard(max_running=3, counted=False))
    assert told.take() == ["limited"]
    queues.handle_notification("q", heard(max_running=3))
    assert told.take() == ["opened q"]
    queues.handle_notification("q", heard(max_running=2))
    assert told.take() == []
    queues.handle_notification("q", heard(max_running=4))
    assert told.take() == ["opened q"]
    queues.handle_notification("q", heard())
    assert told.take() == ["opened q"]


def test_a_changed_rate_triggers_a_claim_at_once(queues: KnownQueues, told: Told) -> None:
    """A timer for the next start at the old rate would fire too late."""
    queues.handle_notification("q", heard(rate_limit=1, rate_period=3600.0))
    assert told.take() == []
    queues.handle_notification("q", heard(rate_limit=1, rate_period=1.0))
    assert told.take() == ["opened q"]
    queues.handle_notification("q", heard(rate_limit=1, rate_period=1.0, max_running=3, counted=False))
    assert told.take() == ["limited"]
    queues.handle_notification("q", heard(max_running=3))
    assert told.take() == ["opened q"]


def test_a_refresh_finds_changes_that_had_no_notification(queues: KnownQueues, told: Told) -> None:
    queues.refresh([row(paused=True)], asked_at=0.0)
    assert (told.take(), queues.paused("q")) == (["paused q"], True)
    queues.refresh([row(most=2)], asked_at=0.0)
    assert told.take() == ["opened q"]
    queues.refresh([], asked_at=0.0)
    assert (told.take(), queues.paused("q")) == (["opened q"], False)


def test_a_table_read_before_a_notification_does_not_undo_it(queues: KnownQueues, told: Told) -> None:
    """Otherwise a resumed queue would count as paused for a second, and its notifications would wake no worker."""
    queues.refresh([row(paused=True)], asked_at=0.0)
    queues.handle_notification("q", heard())
    told.take()
    queues.refresh([row(paused=True)], asked_at=0.0)
    assert (told.take(), queues.paused("q")) == ([], False)
    queues.refresh([row(paused=True)], asked_at=float("inf"))
    assert (told.take(), queues.paused("q")) == (["paused q"], True)
