"""Connects the optional features to the parent. No other module of the parent imports supervisor/features/.

The core's groups offer callbacks, and know nothing of who subscribes to them. This file lists the subscribers.

Elsewhere: the same for a worker (worker/features.py).
"""

from supervisor.features.needs import parent as needs
from supervisor.features.stacks.parent import StackRequests
from supervisor.metrics.gauges import Values
from supervisor.parent.background_tasks import BackgroundTasks
from supervisor.parent.common import Common
from supervisor.parent.dispatch.dispatch import Dispatch
from supervisor.parent.maintenance.maintenance import Maintenance
from supervisor.parent.workers.workers import Workers


class ParentFeatures:
    """The features of one supervisor."""

    def __init__(self, common: Common, workers: Workers, dispatch: Dispatch, maintenance: Maintenance) -> None:
        settings, links, periodic, fleet = common.settings, common.links, common.periodic, workers.fleet
        self._common = common
        self._background = BackgroundTasks()

        need_states = needs.NeedBroadcast(fleet.living)
        maintenance.timers.on_checked.add(lambda passed: need_states.update(passed.needs or {}))
        dispatch.before_first_claim.add(need_states.send_to_new)

        self._stacks = StackRequests(links, settings, periodic=periodic, workers=fleet.living, health=common.health)
        fleet.on_started.add(self._stacks.worker_started)
        fleet.on_gone.add(self._stacks.worker_gone)
        dispatch.notifications.on_stack.add(self._stacks.heard)
        dispatch.on_listening_lost.add(self._stacks.look_now)

    def start(self) -> None:
        """Start the background tasks."""
        self._background.start("stacks", self._stacks.run)

    async def gauges(self) -> Values:
        """Read the features' gauges for /metrics. Raises what Link.call does."""
        return await needs.gauges(self._common.links, self._common.schema)

    async def stop(self) -> None:
        """Stop the background tasks."""
        await self._background.stop()
