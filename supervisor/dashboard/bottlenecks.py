"""Says what limits the backlog of a queue, and the one thing to change.

    no supervisor serves the queue, or a limit of the queue is reached --> that
    most of the workers that serve it report the same bottleneck       --> processor, slots or connections
    the workers have room, and the queue has a limit                   --> that limit

Always true: if the evidence does not single out a cause, none is named.

Elsewhere: how a worker knows its bottleneck (service/worker/lifecycle/bottleneck.py); its report
(service/parent/dispatch/heartbeat.py).
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from supervisor.core.db.queries.status import QueueDepth
from supervisor.core.features.queue_limits.queries import QueueSettings
from supervisor.core.model.bottleneck import EXTRA_WORKER_SHORTAGE_TEXTS, Bottleneck
from supervisor.core.model.claims import ServedQueues

_MIN_BACKLOG_AGE_S: Final = 5.0
_RATE_REACHED_SHARE: Final = 0.8


class Cause(NamedTuple):
    """What limits a backlog: a *name* for programs, *words* that follow "limited by", and a *remedy*."""

    name: str
    words: str
    remedy: str


_UNSERVED: Final = Cause("unserved", "SUPERVISOR_QUEUES", "add this queue to that setting in a supervisor")
_EXCLUDED: Final = Cause("unserved", "SUPERVISOR_EXCLUDE_QUEUES", "start a supervisor that serves this queue")
_MAX_RUNNING: Final = Cause("max_running", "the queue's concurrency limit", "raise its --max-running")
_MAX_PER_WORKER: Final = Cause("max_per_worker", "the queue's limit per worker", "raise its --max-per-worker")
_RATE: Final = Cause("rate", "the queue's rate limit", "raise its --rate")
_WORKER_CAUSES: Final = {
    Bottleneck.PROCESSOR: Cause(
        "processor", "processor time", "add worker processes, each with a core within the container's CPU limit"
    ),
    Bottleneck.SLOTS: Cause("slots", "the workers' slots", "raise SUPERVISOR_CONCURRENCY"),
    Bottleneck.CONNECTIONS: Cause("connections", "database connections", "set SUPERVISOR_POOL_SIZE=auto"),
    Bottleneck.SERVER_CONNECTIONS: Cause(
        "connections", "database connections", "raise SUPERVISOR_POOL_MAX, or the limit of the pooler or the server"
    ),
    Bottleneck.MAIN_THREAD: Cause("slots", "one job at a time in each worker", "raise SUPERVISOR_PROCESSES"),
    **{bottleneck: Cause(bottleneck.name.lower(), *texts) for bottleneck, texts in EXTRA_WORKER_SHORTAGE_TEXTS.items()},
}
_CAUSES_BY_NAME: Final = {bottleneck.name.lower(): cause for bottleneck, cause in _WORKER_CAUSES.items()}


def cause_of(
    depth: QueueDepth, settings: QueueSettings | None, supervisors: Sequence[Mapping[str, Any]], ended_in_minute: int
) -> Cause | None:
    """What limits the backlog of a queue. None if the queue keeps up or is paused, or if the cause is unknown.

    Args:
        supervisors: As `worker_reports.read_supervisors` returns them.
        ended_in_minute: How many of the queue's runs ended in the last complete minute.
    """
    live_supervisors = [supervisor for supervisor in supervisors if supervisor["alive"]]
    if not live_supervisors or depth.paused or (depth.oldest_due_s or 0.0) < _MIN_BACKLOG_AGE_S:
        return None
    serving = [supervisor for supervisor in live_supervisors if ServedQueues.reported(supervisor).include(depth.queue)]
    if not serving:
        is_excluded = any(depth.queue in ServedQueues.reported(report).excluded for report in live_supervisors)
        return _EXCLUDED if is_excluded else _UNSERVED
    reports = [name for supervisor in serving for name in supervisor["bottlenecks"]]
    limits = {} if settings is None else _limits(settings, depth.running or 0, len(reports), ended_in_minute)
    if reached := [cause for cause, is_reached in limits.items() if is_reached]:
        return reached[0]
    causes = Counter(_CAUSES_BY_NAME[name] for name in reports if name in _CAUSES_BY_NAME)
    if 2 * causes.total() > len(reports):
        return causes.most_common(1)[0][0]
    return next(iter(limits), None) if reports else None


def _limits(settings: QueueSettings, running: int, workers: int, ended_in_minute: int) -> dict[Cause, bool]:
    """The limits of a queue, each with whether it is seen to be reached. The one that is hardest to see comes first."""
    limits = {}
    if settings.rate_limit is not None and settings.rate_period_s:
        limits[_RATE] = ended_in_minute >= _RATE_REACHED_SHARE * settings.rate_limit * 60 / settings.rate_period_s
    if settings.max_running is not None:
        limits[_MAX_RUNNING] = (settings.running or 0) >= settings.max_running
    if settings.max_per_worker is not None:
        limits[_MAX_PER_WORKER] = running >= settings.max_per_worker * workers > 0
    return limits
