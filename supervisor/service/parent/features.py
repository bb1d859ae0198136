"""Connects the optional features to the parent. No other module of the parent imports supervisor/core/features/.

The core's groups offer callbacks, and know nothing of who subscribes to them. This file lists the subscribers.

Elsewhere: the same for a worker (service/worker/services/features.py).
"""

from supervisor.core.db.queries.depths import Depths
from supervisor.core.features.cron import parent as cron
from supervisor.core.features.forecast import parent as forecast
from supervisor.core.features.keys import parent as keys
from supervisor.core.features.needs import parent as needs
from supervisor.core.features.queue_limits import parent as queue_limits
from supervisor.core.features.stacks import parent as stacks
from supervisor.core.metrics.gauges import GaugeValues
from supervisor.service.parent.background_tasks import BackgroundTasks
from supervisor.service.parent.common import Common
from supervisor.service.parent.dispatch.dispatch import Dispatch
from supervisor.service.parent.dispatch.small_batches import BatchLimitCheck
from supervisor.service.parent.maintenance.maintenance import Maintenance
from supervisor.service.parent.workers.workers import Workers


class ParentFeatures:
    """The features of one supervisor."""

    def __init__(self, common: Common, workers: Workers, dispatch: Dispatch, maintenance: Maintenance) -> None:
        settings, links, periodic, fleet = common.settings, common.links, common.periodic, workers.fleet
        self._common = common
        self._background = BackgroundTasks()

        self._queues = queue_limits.KnownQueues(
            links,
            common.schema,
            on_paused=dispatch.release_queue,
            on_opened=dispatch.wake_for_queue,
            on_limited=maintenance.tick_soon,
        )
        dispatch.notifications.is_paused = self._queues.paused
        dispatch.notifications.on_settings.add(self._queues.handle_notification)
        maintenance.after_sweep.append(self._queues.tick)
        small_batches = BatchLimitCheck(self._queues.limits, settings.max_jobs)
        self._queues.on_change.add(small_batches.check)
        fleet.on_ready.add(lambda _, message: small_batches.declare(message.declared))

        self._cron = cron.CronRunner(
            links, settings, periodic=periodic, idle=common.idle, kinds_stored=common.kinds.stored
        )
        fleet.on_ready.add(lambda _, message: self._cron.declare(message.kinds, message.entries))

        self._pauses = needs.KnownPauses(
            on_paused=dispatch.release_unstarted,
            on_resumed=dispatch.poller.poll_now,
            skip=common.kinds.skip_unclaimable,
        )
        need_states = needs.NeedBroadcast(fleet.live_workers)
        maintenance.timers.on_checked.add(
            lambda result: need_states.update(self._pauses.extract_pauses(result.needs or {}))
        )
        dispatch.before_first_claim.add(need_states.send_to_new_worker)

        maintenance.timers.before_check.append(keys.KeyAgeing(links, settings).tick)

        self._stacks = stacks.StackRequests(
            links, settings, periodic=periodic, workers=fleet.live_workers, health=common.health
        )
        fleet.on_started.add(self._stacks.worker_started)
        fleet.on_gone.add(self._stacks.worker_gone)
        dispatch.notifications.on_stack.add(self._stacks.handle_notification)
        dispatch.on_listening_lost.add(self._stacks.poll_now)

    def start(self) -> None:
        """Start the background tasks."""
        self._background.start("cron", self._cron.run)
        self._background.start("stacks", self._stacks.run)

    async def gauges(self, depths: Depths) -> tuple[GaugeValues, set[str]]:
        """Read the features' gauges for /metrics, and which queues are paused. Raises what Link.call does."""
        links, settings = self._common.links, self._common.settings
        queues = await self._queues.read()
        values = {
            **queue_limits.settings_gauges(queues, depths),
            **await cron.gauges(links, settings),
            **await needs.gauges(links, settings.schema_),
            **await self._pauses.gauges(links, settings.schema_),
            **await forecast.gauges(links, settings, queues, depths),
        }
        return values, {queue.name for queue in queues if queue.paused}

    def begin_drain(self) -> None:
        """Called when the supervisor begins to drain."""
        self._cron.stop_declaring()

    async def stop(self) -> None:
        """Stop the background tasks."""
        await self._background.stop()

    async def after_deregistration(self) -> None:
        """Send the last statements, after the supervisor's heartbeat row was deleted. Raises what Link.call does."""
        await self._cron.withdraw()
