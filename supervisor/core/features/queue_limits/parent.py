"""The parent's cache of the queues' settings, and its reactions when they change.

    notification ----------.        paused ---------------------------> workers release the jobs they have not started
    each tick ----refresh--+-->     resumed, limit raised or removed -> one worker looks for jobs
                                    limited for the first time -------> count the running jobs; claims wait for that

Always true: each claim enforces the settings itself (sql/settings.sql), so a stale cache cannot cause a limit to be
exceeded. If a notification is lost, the next tick picks up the change.

Elsewhere: what its callbacks do (service/parent/dispatch/dispatch.py).
"""

import time
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Any, Final, NamedTuple

from supervisor.core.db.connections.link import DatabaseError
from supervisor.core.db.connections.shared_links import AnyLink
from supervisor.core.db.queries.depths import Depths
from supervisor.core.features.queue_limits.queries import Counting, QueueSettings, settings_async
from supervisor.core.metrics import OTHER_LABEL, bounded_label, known_labels
from supervisor.core.metrics.gauges import GaugeValues
from supervisor.core.runtime.callbacks import Callbacks
from supervisor.core.runtime.log import get_logger

log = get_logger("parent")


class _CachedSettings(NamedTuple):
    paused: bool = False
    max_running: int | None = None
    counted: bool = True
    rate_limit: int | None = None
    rate_period_s: float | None = None
    max_per_worker: int | None = None


_NO_SETTINGS: Final = _CachedSettings()
_COUNT_BUDGET_S: Final = 1.0


class KnownQueues:
    """Caches the settings of all queues.

    Args:
        on_paused: Called with a queue that was paused.
        on_opened: Called with a queue that now allows more jobs to be claimed.
        on_limited: Called when running jobs must be counted for a new limit. See `count`.
    """

    def __init__(
        self,
        link: AnyLink,
        schema: str,
        *,
        on_paused: Callable[[str], None],
        on_opened: Callable[[str], None],
        on_limited: Callable[[], None],
    ) -> None:
        self._link = link
        self._schema = schema
        self._on_paused = on_paused
        self._on_opened = on_opened
        self._on_limited = on_limited
        self._cache: dict[str, _CachedSettings] = {}
        self.on_change: Callbacks[[]] = Callbacks()
        """Called when the settings of a queue have changed."""
        self._counting: dict[str, Counting] = {}
        self._notified_at: dict[str, float] = {}

    def paused(self, queue: str) -> bool:
        """Whether *queue* is paused, as far as is known."""
        return self._cache.get(queue, _NO_SETTINGS).paused

    def limits(self, queue: str) -> dict[str, int | None]:
        """The limits of *queue* by name, as far as they are known."""
        cached = self._cache.get(queue, _NO_SETTINGS)
        return {name: getattr(cached, name) for name in ("max_running", "max_per_worker", "rate_limit")}

    def handle_notification(self, queue: str, settings: dict[str, Any]) -> None:
        """Update the settings of *queue* from a notification."""
        limit = settings.get("max_running")
        counted = limit is None or bool(settings.get("counted"))
        current = _CachedSettings(
            bool(settings.get("paused")),
            limit,
            counted,
            settings.get("rate_limit"),
            settings.get("rate_period"),
            settings.get("max_per_worker"),
        )
        self._notified_at[queue] = time.monotonic()
        self._update(queue, current)
        if not current.counted:
            self._on_limited()

    async def read(self) -> list[QueueSettings]:
        """Read the settings of all queues from the database."""
        return await self._link.call(partial(settings_async, schema=self._schema))

    async def tick(self, count: bool) -> None:
        """Read the table, in case a notification was lost. If *count* is true, count the jobs for any new limit."""
        asked_at = time.monotonic()
        stored = await self.read()
        self.refresh(stored, asked_at)
        if count:
            await self.count(stored)

    def refresh(self, stored: Iterable[QueueSettings], asked_at: float) -> None:
        """Update the cache from *stored*, which was read some time after *asked_at* (monotonic).

        Notifications that have arrived since then take precedence.
        """
        notified_queues = {queue for queue, at in self._notified_at.items() if at >= asked_at}
        self._notified_at = {queue: self._notified_at[queue] for queue in notified_queues}
        stored_by_name = {
            queue.name: _CachedSettings(
                queue.paused,
                queue.max_running,
                queue.max_running is None or queue.counted,
                queue.rate_limit,
                queue.rate_period_s,
                queue.max_per_worker,
            )
            for queue in stored
        }
        for queue in [*self._cache]:
            if queue not in stored_by_name and queue not in notified_queues:
                self._update(queue, _NO_SETTINGS)
        for queue, current in stored_by_name.items():
            if queue not in notified_queues:
                self._update(queue, current)

    def _update(self, queue: str, current: _CachedSettings) -> None:
        previous = self._cache.get(queue, _NO_SETTINGS)
        if current == previous:
            return
        if current == _NO_SETTINGS:
            del self._cache[queue]
        else:
            self._cache[queue] = current
        log.info(
            "queue.set",
            queue=queue,
            paused=current.paused,
            max_running=current.max_running,
            rate_limit=current.rate_limit,
            rate_period_s=current.rate_period_s,
            max_per_worker=current.max_per_worker,
        )
        self.on_change()
        if current.paused:
            if not previous.paused:
                self._on_paused(queue)
        elif previous.paused or _allows_more_jobs(previous, current):
            self._on_opened(queue)

    async def count(self, stored: Iterable[QueueSettings]) -> None:
        """Count the jobs that were running when a new limit was set. Stops after a second, and resumes next tick."""
        uncounted = {queue.name: queue for queue in stored if queue.max_running is not None and not queue.counted}
        self._counting = {
            name: counting
            for name, counting in self._counting.items()
            if name in uncounted and uncounted[name].limited_at == counting.queue.limited_at
        }
        deadline = time.monotonic() + _COUNT_BUDGET_S
        for name, queue in uncounted.items():
            counting = self._counting.setdefault(name, Counting(queue))
            done: bool | None = None
            while done is None:
                if time.monotonic() > deadline:
                    self._on_limited()
                    return
                try:
                    done = await self._link.call(partial(counting.step_async, schema=self._schema))
                except DatabaseError as error:
                    if error.sqlstate != "55P03":  # lock_not_available
                        raise
                    log.info("queue.uncounted", queue=name, reason="a claim is taking a long time", did="trying again")
                    break
            if done:
                log.info("queue.counted", queue=name, max_running=queue.max_running)


def _allows_more_jobs(previous: _CachedSettings, current: _CachedSettings) -> bool:
    """Whether more jobs may run than before. After a new limit, claims resume once the running jobs are counted.

    Any change to a rate limit or to `max_per_worker` counts, and the next claim finds out whether a job can start.
    """
    rate_changed = (current.rate_limit, current.rate_period_s) != (previous.rate_limit, previous.rate_period_s)
    if current.counted and previous.rate_limit is not None and rate_changed:
        return True
    if current.counted and previous.max_per_worker is not None and current.max_per_worker != previous.max_per_worker:
        return True
    if not current.counted or previous.max_running is None:
        return current.counted and not previous.counted
    return not previous.counted or current.max_running is None or current.max_running > previous.max_running


def settings_gauges(settings: Iterable[QueueSettings], depths: Depths) -> GaugeValues:
    """Return the gauges for the queues' settings and the jobs that they block.

    The label "other" counts as paused if any of its queues is.
    """
    paused: dict[tuple[str, ...], float] = {(queue,): 0.0 for queue in known_labels("queue")}
    paused_seconds = dict(paused)
    limits: dict[tuple[str, ...], float] = {}
    rates: dict[tuple[str, ...], float] = {}
    held: dict[tuple[str, ...], float] = {}
    due = {depth.queue: depth.due for depth in depths.queues}
    for stored in settings:
        queue = bounded_label("queue", stored.name)
        paused[queue,] = max(paused.get((queue,), 0.0), float(stored.paused))
        paused_seconds[queue,] = max(paused_seconds.get((queue,), 0.0), stored.paused_s or 0.0)
        if stored.max_running is not None and queue != OTHER_LABEL:
            limits[queue,] = stored.max_running
        if stored.rate_limit is not None and stored.rate_period_s and queue != OTHER_LABEL:
            rates[queue,] = stored.rate_limit / stored.rate_period_s
        for reason, is_blocking in _blocking_settings(stored):
            held[queue, reason] = held.get((queue, reason), 0.0) + (due.get(stored.name, 0) if is_blocking else 0)
    return {
        "queue_paused": paused,
        "queue_paused_seconds": paused_seconds,
        "queue_running_limit": limits,
        "queue_rate_limit": rates,
        "queue_held_jobs": held,
    }


def _blocking_settings(queue: QueueSettings) -> Iterator[tuple[str, bool]]:
    """Yield each setting of a queue, and whether it currently blocks all jobs."""
    if queue.paused:
        yield "paused", True
    if queue.max_running is not None:
        yield "max_running", not queue.counted or (queue.running or 0) >= queue.max_running
    if queue.rate_limit is not None:
        yield "rate", queue.rate_free == 0
