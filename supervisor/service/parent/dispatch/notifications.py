"""Parses notifications and routes each one to the component that handles it.

    the LISTEN connection --> route --job-------> waker, which wakes one worker; a single job may be deferred first
                                    --cancel----> cancellations
                                    --settings--> service/parent/features.py
                                    --kinds-----> service/parent/kinds.py, which reads the kinds of other supervisors
                                    --gate------> service/parent/maintenance/timers.py
                                    --look------> service/parent/reporting/running_jobs.py
                                    --stack-----> service/parent/features.py
                                    --slots-----> heartbeat, which learns the slots of the workers
                                    --quarantine> service/parent/workers/isolation/shared_quarantine.py

Always true: a malformed notification is counted and ignored, because any client of the database can send one.

Notifications are throttled because commits that notify block each other. A job enqueued after the previous notification
arrived cannot have been blocked by it, so it does not count towards the throttle.

Elsewhere: the connection (core/db/connections/listener.py); who sends them (core/db/schema/functions/020_wake.sql).
"""

import asyncio
from collections.abc import Callable
from typing import Any

from pydantic_core import from_json

from supervisor.core.metrics import metrics
from supervisor.core.model.claims import Lane
from supervisor.core.runtime.callbacks import Callbacks
from supervisor.core.runtime.clock import DbClock
from supervisor.core.runtime.log import LogThrottle, get_logger
from supervisor.core.runtime.notify_throttle import NotifyThrottle
from supervisor.service.parent.dispatch.cancellations import Cancellations
from supervisor.service.parent.dispatch.heartbeat import Heartbeat
from supervisor.service.parent.dispatch.lanes import KnownLanes
from supervisor.service.parent.dispatch.poller import Poller
from supervisor.service.parent.dispatch.waker import Waker
from supervisor.service.parent.idle_backoff import IdleBackoff
from supervisor.service.parent.kinds import Kinds
from supervisor.service.parent.workers.isolation.crash_suspects import SuspectTurns

log = get_logger("waker")


class Notifications:
    """Reads each notification and passes it on."""

    def __init__(
        self,
        *,
        kinds: Kinds,
        lanes: KnownLanes,
        waker: Waker,
        poller: Poller,
        suspects: SuspectTurns,
        cancellations: Cancellations,
        throttle: NotifyThrottle,
        clock: DbClock,
        idle: IdleBackoff,
        heartbeat: Heartbeat,
    ) -> None:
        self._kinds = kinds
        self._lanes = lanes
        self._waker = waker
        self._poller = poller
        self._suspects = suspects
        self._cancellations = cancellations
        self._throttle = throttle
        self._clock = clock
        self._received_at = 0.0
        self._idle = idle
        self._heartbeat = heartbeat
        self._log_throttle = LogThrottle()
        self.is_paused: Callable[[str], bool] = lambda _: False
        """Tells whether a queue is paused. Its new jobs then wake no worker."""
        self.handle_single_job: Callable[[Lane, str, float, int], None] = self._wake_for_single_job
        """Gets the lane, kind, due time and id of a job that could be left to another supervisor."""
        self.has_single_jobs = asyncio.Event()
        """Set after the first such job."""
        self.on_gate_timer: Callbacks[[float]] = Callbacks()
        """Called with a timer's time (epoch seconds) when blocked jobs must be checked."""
        self.on_wait_timer: Callbacks[[float]] = Callbacks()
        """Called instead of `on_gate_timer` for a signal, or for a workflow that has begun to wait."""
        self.on_dashboard_viewer: Callbacks[[float]] = Callbacks()
        """Called when someone is viewing the running jobs, with the number of seconds to keep reporting them."""
        self.on_settings: Callbacks[[str, dict[str, Any]]] = Callbacks()
        """Called with a queue and its new settings."""
        self.on_quarantine: Callbacks[[]] = Callbacks()
        """Called when a supervisor has changed the table `quarantine`."""
        self.on_stack: Callbacks[[int]] = Callbacks()
        """Called with a job's id when its stack trace is requested."""

    def handle_notification(self, payload: str) -> None:
        """Act on one notification of the schema's channel."""
        self._idle.record_activity()
        previous_at, self._received_at = self._received_at, self._clock.now()
        was_uncontended = False
        try:
            self._route(message := from_json(payload))
            was_uncontended = (
                "at" in message and previous_at < float(message["at"]) <= self._received_at + self._clock.uncertainty_s
            )
        except ValueError, TypeError, KeyError, RecursionError:
            metrics().errors.labels("notice").inc()
            self._log_throttle.emit(log.warning, "notice.unreadable", length=len(payload))
        if not was_uncontended:
            self._throttle.handle_notification()
        metrics().notices.inc()  # last, since a job may be waiting

    def _route(self, message: dict[str, Any]) -> None:
        # The last release receives the same notifications, so a new type must be harmless to it.
        if "look" in message:
            self.on_dashboard_viewer(float(message["look"]))
        elif "stack" in message:
            self.on_stack(int(message["stack"]))
        elif "schedules" in message:
            pass  # every notification already wakes the schedules' task from its idle wait
        elif "kinds" in message:
            self._kinds.refresh()
        elif "slots" in message:
            self._heartbeat.beat_now()
        elif "quarantine" in message:
            self.on_quarantine()
        elif "cancel" in message:
            kill_s = None if message.get("kill") is None else float(message["kill"])
            run = int(message["cancel"]), int(message["session"]), int(message["claims"])
            self._cancellations.handle_notification(*run, kill_s, "overdue" in message)
        elif "gate" in message:
            (self.on_wait_timer if "wait" in message else self.on_gate_timer)(float(message["at"]))
        elif "settings" in message:
            self.on_settings(str(message["queue"]), dict(message["settings"]))
        else:
            priorities = [int(priority) for priority in message["priorities"] or ()]
            self._handle_new_job(
                str(message["queue"]), priorities, float(message["at"]), message.get("kind"), message.get("job")
            )

    def _handle_new_job(
        self, queue: str, priorities: list[int], due_at: float, kind: str | None, job_id: int | None
    ) -> None:
        if kind in self._kinds.foreign:
            return
        lanes = [Lane(queue, priority) for priority in priorities]
        if any(lane.is_suspect_lane for lane in lanes):
            self._suspects.note_due()
        self._lanes.announce(lanes)
        if not lanes:
            self._poller.poll_now()  # more priorities than fit in a notification
            lanes = self._lanes.of_queue(queue)
        if self.is_paused(queue):
            return
        job_id = None if job_id is None else int(job_id)
        is_single = len(priorities) == 1 and not lanes[0].is_suspect_lane
        if is_single and job_id is not None and kind is not None and self._waker.would_wake_now(due_at):
            self.handle_single_job(lanes[0], str(kind), due_at, job_id)
        else:
            self._waker.wake_for_job(queue, lanes, due_at, job_id)

    def _wake_for_single_job(self, lane: Lane, _kind: str, due_at: float, job_id: int) -> None:
        self._waker.wake_for_job(lane.queue, [lane], due_at, job_id)
        self.has_single_jobs.set()
