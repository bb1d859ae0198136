"""The gauge `workers_wanted`, by which an autoscaler can size a deployment."""

import math
from collections.abc import Iterable

from supervisor.core.db.connections.shared_links import AnyLink
from supervisor.core.db.queries.depths import Depths
from supervisor.core.features.forecast.queries import RecentRunStats, recent_async
from supervisor.core.features.queue_limits.queries import QueueSettings
from supervisor.core.metrics import bounded_label, known_labels
from supervisor.core.metrics.gauges import GaugeValues
from supervisor.core.settings import Settings


async def gauges(link: AnyLink, settings: Settings, queues: Iterable[QueueSettings], depths: Depths) -> GaugeValues:
    """Read the gauge, if SUPERVISOR_TARGET_AGE_S is set."""
    if settings.target_age_s is None:
        return {}
    recent = await link.call(lambda conn: recent_async(conn, settings.schema_))
    return workers_wanted_gauges(recent, queues, depths, settings.concurrency, settings.target_age_s)


def workers_wanted_gauges(
    recent: RecentRunStats, settings: Iterable[QueueSettings], depths: Depths, slots: int, target_s: float
) -> GaugeValues:
    """Return how many workers each queue needs for its jobs to start within *target_s*.

    The workers must clear the due jobs in half that time, so that there is time to scale up. They must also sustain the
    recent load. That number is capped by the queue's `max_running` and rate limit, but always covers the jobs that are
    running now.

    Args:
        slots: The number of slots per worker.
    """
    limits = {queue.name: queue for queue in settings}
    paused = {name for name, queue in limits.items() if queue.paused}
    runs: dict[str, tuple[int, float]] = {}
    for load in recent.load:
        count, took_s = runs.get(load.queue, (0, 0.0))
        runs[load.queue] = count + load.runs, took_s + load.took_s
    due = {depth.queue: depth.due for depth in depths.queues}
    running = {depth.queue: depth.running or 0 for depth in depths.queues}
    workers_wanted: dict[tuple[str, ...], float] = {(queue,): 0.0 for queue in known_labels("queue")}
    for name in {*runs, *due} - paused:
        count, took_s = runs.get(name, (0, 0.0))
        waiting = due.get(name, 0)
        busy_slots = max(took_s / max(recent.seen_s, 1.0), 2 * waiting * took_s / count / target_s if count else 0.0)
        if (limit := limits.get(name)) is not None:
            busy_slots = min(busy_slots, limit.max_running or math.inf)
            if limit.rate_limit and limit.rate_period_s and count:
                busy_slots = min(busy_slots, limit.rate_limit / limit.rate_period_s * took_s / count)
        busy_slots = max(busy_slots, running.get(name, 0))
        queue = bounded_label("queue", name)
        workers_wanted[queue,] = workers_wanted.get((queue,), 0.0) + max(math.ceil(busy_slots / slots), min(waiting, 1))
    return {"workers_wanted": workers_wanted}
