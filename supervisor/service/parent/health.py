"""Tracks the supervisor's liveness and readiness, and the reasons why it is not ready.

    parent's loop --tick, facts--> HealthState <--read by-- /livez, /readyz

runtime/lateness.py records when each background task (*part*) last succeeded. Jobs depend on the parts in LIMITS, so
the supervisor is not ready if one has been failing for longer than its limit. Maintenance (vacuum, index rebuilds,
database statistics) does not affect readiness, since it has metrics and alerts.

No part affects liveness, because a restart would not help. A part waits either for the database, or for a worker, which
the parent replaces anyway.

Always true: only `start_errors` contains names or external text. An idle supervisor is ready.

Elsewhere: the HTTP server (supervisor/core/runtime/health_server.py); the modules of service/parent/ set the facts.
"""

import os
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Any, Final

from supervisor.core.runtime.health_server import STALE_S
from supervisor.core.runtime.lateness import Lateness, LatenessLimit


class ServiceState(StrEnum):
    STARTING = "starting"
    READY = "ready"
    DRAINING = "draining"
    STOPPED = "stopped"


class Degraded(StrEnum):
    """Ways in which a running supervisor can be degraded. Some of them make it not ready."""

    POLLING = "polling"  # no notifications arrive: jobs start later
    DATABASE_UNREACHABLE = "database_unreachable"
    BOOT_FAILED = "boot_failed"
    FENCED = "fenced"  # leases were not renewed in time: running jobs were stopped before the leases expired
    SCHEMA_NEWER = "schema_newer"  # a later release has migrated the schema; this release can still work with it
    NO_WORKER = "no_worker"  # the supervisor has started, but no worker is ready
    LATE = "late"  # a part that jobs need has failed for longer than its limit
    DRAINING = "draining"


NOT_READY: Final = {
    Degraded.DATABASE_UNREACHABLE: "the database cannot be reached",
    Degraded.BOOT_FAILED: "workers cannot start; the log has the traceback",
    Degraded.FENCED: "leases could not be renewed: running jobs were stopped before other workers could take them",
}

LIMITS: Final = {
    "workers": LatenessLimit(
        10.0,
        ("no worker's event loop has run (the workers are stopped or starved of CPU, or their handlers never await)"),
    ),
    "claims": LatenessLimit(
        10.0, "the database has not answered any worker's claims or results", "check for blocking locks"
    ),
    "pools": LatenessLimit(2.0, "the handlers of a worker have had no database connection"),
    "renew": LatenessLimit(15.0, "the leases of running jobs have not been renewed"),
    "tend": LatenessLimit(15.0, "the check for lost workers and expired leases has not run (the log says why)"),
    "poll": LatenessLimit(15.0, "the check for due jobs has not run (the log says why)"),
    "gates": LatenessLimit(15.0, "blocked jobs have not been checked and unblocked (the log says why)"),
    "cron": LatenessLimit(15.0, "the check for due schedules has not run (the log says why)"),
}
"""The limits of the parts that jobs need. The keys are the names of these parts in the log and in metrics."""
CELERY_BEAT_COMPONENT: Final = "celery_beat"


@dataclass(frozen=True, slots=True)
class HealthFacts:
    state: ServiceState = ServiceState.STARTING
    workers_ready: int = 0
    workers_total: int = 0
    degraded: frozenset[Degraded] = field(default_factory=frozenset)
    unreachable: str = ""
    """Why the database cannot be reached, if that is known."""
    awaits_minimums: bool = False
    """Whether the start waits only for the `min_processes` of handlers."""
    start_errors: Mapping[str, str] = field(default_factory=dict)
    """Why the `min_processes` of these kinds cannot start. This does not affect a supervisor that has been ready."""


class HealthState:
    """The supervisor's health. Any thread may read it. Only the parent's loop writes, and it replaces `facts`
    atomically.
    """

    def __init__(self, *, now: Callable[[], float] = time.monotonic) -> None:
        self._now = now
        self._tick = now()
        self.facts = HealthFacts()
        self.listening = False
        """Whether notifications arrive."""
        self.celery_beat_problem = ""
        """Why Celery's beat does not work in this supervisor. Empty if it does, or is not needed."""
        self.lateness = Lateness(LIMITS, now=now)
        """When each background task last succeeded."""

    def tick(self) -> None:
        """Note that the parent's loop runs. Call this about once a second."""
        self._tick = self._now()

    def set_state(self, state: ServiceState) -> None:
        self.facts = replace(self.facts, state=state, awaits_minimums=False)

    def set_awaits_minimums(self) -> None:
        self.facts = replace(self.facts, awaits_minimums=True)

    def set_start_errors(self, errors: Mapping[str, str]) -> None:
        self.facts = replace(self.facts, start_errors=errors)

    def set_workers(self, *, ready: int, total: int) -> None:
        self.facts = replace(self.facts, workers_ready=ready, workers_total=total)

    def set_degraded(self, condition: Degraded, on: bool, *, why: str = "") -> None:
        """Set or clear *condition*. *why* is the cause of DATABASE_UNREACHABLE, if known."""
        facts = self.facts
        degraded = facts.degraded | {condition} if on else facts.degraded - {condition}
        unreachable = why if condition is Degraded.DATABASE_UNREACHABLE else facts.unreachable
        self.facts = replace(facts, degraded=degraded, unreachable=unreachable)

    def degraded(self) -> frozenset[Degraded]:
        """Return all current degraded conditions."""
        facts = self.facts
        if facts.state is ServiceState.DRAINING:
            return facts.degraded | {Degraded.DRAINING}
        conditions = set(facts.degraded)
        if facts.state is ServiceState.READY:
            if not facts.workers_ready:
                conditions.add(Degraded.NO_WORKER)
            if self.lateness.reasons():
                conditions.add(Degraded.LATE)
        return frozenset(conditions)

    def live(self) -> tuple[bool, dict[str, Any]]:
        """Return whether the parent's loop runs, and the answer of /livez."""
        tick_age_s = self._now() - self._tick
        ok = tick_age_s < STALE_S
        return ok, {"status": "ok" if ok else "stuck", "pid": os.getpid(), "tick_age_s": round(tick_age_s, 3)}

    def can_run_jobs(self) -> bool:
        """Whether the supervisor is ready, or would be without the `min_processes` of its handlers."""
        facts = self.facts
        return not self._reasons(replace(facts, state=ServiceState.READY) if facts.awaits_minimums else facts)

    def ready(self) -> tuple[bool, dict[str, Any]]:
        """Return whether jobs can run, and the answer of /readyz."""
        facts = self.facts
        reasons = self._reasons(facts)
        if facts.awaits_minimums:
            progress = "cannot start" if facts.start_errors else "are not ready yet"
            reasons.append(f"the processes of a handler with min_processes {progress}")
        return not reasons, {
            "status": "not ready" if reasons else "ready",
            "state": facts.state,
            "reasons": reasons,
            **({"start_errors": facts.start_errors} if facts.start_errors else {}),
            "degraded": sorted(self.degraded()),
            "workers": {"ready": facts.workers_ready, "total": facts.workers_total},
            "pid": os.getpid(),
        }

    def _reasons(self, facts: HealthFacts) -> list[str]:
        live, _ = self.live()
        reasons = [] if live else [f"the supervisor's event loop has not run for {self._now() - self._tick:.0f} s"]
        if facts.state is not ServiceState.READY:
            reasons.append(f"the supervisor is {facts.state}")
        elif not facts.workers_ready:
            reasons.append(f"no worker is ready (0 of {facts.workers_total})")
        for condition, text in NOT_READY.items():
            if condition in facts.degraded:
                cause = condition is Degraded.DATABASE_UNREACHABLE and facts.unreachable
                reasons.append(f"{text}: {cause}" if cause else text)
        if facts.state is ServiceState.READY and Degraded.DATABASE_UNREACHABLE not in facts.degraded:
            reasons += self.lateness.reasons()  # without the database these parts fail too
        return reasons
