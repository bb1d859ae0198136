"""Deterministic time and randomness: `job.now()`, `job.uuid()` and `job.random()` return the same values on replay.

    uuid, random   derived from the job, the branch or item, and a counter. Nothing is recorded
    now            right after a step or a wait, the time recorded with it. Otherwise a journal event of its own,
                   which is stored before the next step starts

Elsewhere: the job's clock (`Journal.now`).
"""

import time
from datetime import UTC, datetime
from typing import Any, Final
from uuid import UUID

from supervisor.core.model.items import Item
from supervisor.core.model.steps import inside_step
from supervisor.workflows.calls.caller import StepCaller
from supervisor.workflows.journal.call import Call, Procedure

NOW_STEP_NAME: Final = "job.now"
_REUSE_TIME_WITHIN_S: Final = 0.1
_FLOAT_RESOLUTION: Final = 2**53


class TimeAndRandom(StepCaller):
    """The part of the step API for the current time and random values."""

    def now(self, item: Item | None) -> Any:
        """Return the time at which the job first reached this call."""
        call = self.new_call(NOW_STEP_NAME, "branch", item=item)
        return self.execute(call, self._time(call))

    def _time(self, call: Call) -> Procedure:
        if (timestamp := self._time_of_latest(call)) is None:
            yield self.conductor.ask(call)
            # Nothing is stored once `job.transaction()` has ended the job.
            timestamp = call.step.identity["at"] if call.step and call.step.identity else time.time()
        return datetime.fromtimestamp(timestamp, UTC)

    def _time_of_latest(self, call: Call) -> float | None:
        """Reuse the time of the outcome just delivered to an unbranched handler. None if *call* needs its own."""
        conductor = self.conductor
        step, conductor.last_delivered_step = conductor.last_delivered_step, None
        is_unbranched = self._tree.alone and not self._tree.has_branched
        if step is None or step.kind == "branch" or call.item is not None or not is_unbranched:
            return None
        journal, identity = conductor.journal, step.identity or {}
        # In a replay, a different item may be the latest.
        if (timestamp := identity.get("at")) is None or "item" in identity or journal.entry_of(call) is not None:
            return None
        return (
            timestamp
            if (step.seen or 0) <= journal.last_recorded_event or journal.now() - timestamp < _REUSE_TIME_WITHIN_S
            else None
        )

    def uuid(self, item: Item | None) -> UUID:
        """Return the next UUID of the running step, or else of *item*, or else of the current branch."""
        running_step = inside_step.get()
        checked_item = self._check_item("job.uuid", item)
        if isinstance(running_step, Call):
            key = self.key_of(running_step)
            seed = f"in {key} {checked_item} {self._count_use(running_step.this_try or running_step, checked_item)}"
        elif checked_item is not None:
            seed = f"for {checked_item} {self._count_use(UUID, checked_item)}"
        else:
            lineage = self._branch("job.uuid").lineage
            seed = f"of {lineage.name} {lineage.use(' uuid')}"
        return UUID(self._keys.derive_key(f"chance {seed}"), version=4)

    def random(self, item: Item | None) -> float:
        """Return a number in [0, 1), taken from the low bits of the next `uuid`."""
        return self.uuid(item).int % _FLOAT_RESOLUTION / _FLOAT_RESOLUTION
