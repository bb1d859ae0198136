"""Which part acts on which notification. The parts are stand-ins that record their calls."""

import json
from types import SimpleNamespace
from typing import Any, cast

import pytest

from supervisor.core.metrics import metrics
from supervisor.core.model.claims import Lane
from supervisor.service.parent.dispatch.notifications import Notifications

NOW = 1_800_000_000.0


class Heard:
    """Notifications whose receivers write down each call: (receiver, arguments)."""

    def __init__(self) -> None:
        self.calls: list[tuple[Any, ...]] = []
        self.now, self.counted = NOW, []
        quiet = lambda: None  # noqa: E731
        self.notifications = Notifications(
            kinds=cast("Any", SimpleNamespace(foreign=("theirs",), refresh=self._note("kinds"))),
            lanes=cast("Any", SimpleNamespace(announce=self._note("lanes"), of_queue=lambda queue: [Lane(queue, 3)])),
            waker=cast("Any", SimpleNamespace(wake_for_job=self._note("job"))),
            poller=cast("Any", SimpleNamespace(poll_now=self._note("poll"))),
            suspects=cast("Any", SimpleNamespace(note_due=self._note("suspects"))),
            cancellations=cast("Any", SimpleNamespace(handle_notification=self._note("cancel"))),
            throttle=cast("Any", SimpleNamespace(handle_notification=lambda: self.counted.append(self.now))),
            clock=cast("Any", SimpleNamespace(now=lambda: self.now, uncertainty_s=0.0)),
            idle=cast("Any", SimpleNamespace(record_activity=quiet)),
            heartbeat=cast("Any", SimpleNamespace(beat_now=self._note("slots"))),
        )
        self.notifications.is_paused = lambda queue: queue == "paused"
        self.notifications.on_gate_timer.add(self._note("gates"))
        self.notifications.on_wait_timer.add(self._note("waits"))
        self.notifications.on_settings.add(self._note("settings"))
        self.notifications.on_dashboard_viewer.add(self._note("look"))

    def _note(self, receiver: str) -> Any:
        return lambda *arguments: self.calls.append((receiver, *arguments))

    def of(self, **told: Any) -> list[tuple[Any, ...]]:
        self.calls.clear()
        self.notifications.handle_notification(json.dumps(told))
        return [*self.calls]


def test_a_job_wakes_a_worker_once_its_lane_is_known() -> None:
    lane = Lane("q", 0)
    assert Heard().of(queue="q", priorities=[0], at=NOW) == [("lanes", [lane]), ("job", "q", [lane], NOW, None)]


def test_too_many_priorities_for_a_notification_make_all_known_lanes_be_checked() -> None:
    told = Heard().of(queue="q", priorities=[], at=NOW)
    assert told == [("lanes", []), ("poll",), ("job", "q", [Lane("q", 3)], NOW, None)]


@pytest.mark.parametrize(
    ("added_before_s", "counted"), [(0.001, 0), (0.02, 299), (-60, 300)], ids=["one by one", "overlapping", "for later"]
)
def test_only_jobs_that_may_have_waited_for_each_other_count_as_a_flood(added_before_s, counted):
    heard = Heard()
    for _ in range(300):
        heard.now += 0.003
        heard.of(queue="q", priorities=[0], at=heard.now - added_before_s)
    assert len(heard.counted) == counted


def test_the_timers_of_waits_are_distinguished_from_others() -> None:
    assert Heard().of(queue="", priorities=[], at=NOW, gate=True, wait=True) == [("waits", NOW)]


def test_a_suspect_that_is_due_gets_its_turn() -> None:
    assert ("suspects",) in Heard().of(queue="q", priorities=[1000], at=NOW)


def test_a_job_of_a_paused_queue_wakes_nobody() -> None:
    assert Heard().of(queue="paused", priorities=[0], at=NOW) == [("lanes", [Lane("paused", 0)])]


def test_jobs_of_a_kind_that_others_run_are_theirs_and_new_kinds_are_asked_about() -> None:
    heard = Heard()
    assert heard.of(queue="q", priorities=[0], kind="theirs", at=NOW) == []
    assert heard.of(queue="q", priorities=[0], kind=None, at=NOW)[-1][0] == "job"
    assert heard.of(kinds=True) == [("kinds",)]


def test_operator_commands_are_routed_to_their_receivers() -> None:
    heard = Heard()
    assert heard.of(cancel=5, session=6, claims=7) == [("cancel", 5, 6, 7, None, False)]
    assert heard.of(cancel=5, session=6, claims=7, kill=2) == [("cancel", 5, 6, 7, 2.0, False)]
    assert heard.of(cancel=5, session=6, claims=7, kill=2, overdue=True) == [("cancel", 5, 6, 7, 2.0, True)]
    paused = heard.of(queue="q", priorities=[], at=NOW, settings={"paused": False})
    assert paused == [("settings", "q", {"paused": False})]


def test_gate_and_viewer_notifications_are_forwarded() -> None:
    heard = Heard()
    assert heard.of(queue="", priorities=[], at=NOW, gate=True) == [("gates", NOW)]
    assert heard.of(look=5) == [("look", 5.0)]


def test_malformed_notifications_are_counted_and_ignored() -> None:
    heard, before = Heard(), metrics().notices._value.get()
    for text in ("", "null", "[]", "{", '{"queue": "q"}', '{"queue": "q", "at": "x", "priorities": []}', "[" * 50_000):
        heard.notifications.handle_notification(text)
    assert metrics().notices._value.get() == before + 7
    assert heard.calls == []
