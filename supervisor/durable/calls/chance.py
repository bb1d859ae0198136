"""Deterministic time and randomness: `job.now()`, `job.uuid()` and `job.random()` return the same values on replay.

    uuid, random   derived from the job, the branch or item, and a counter. Nothing is recorded
    now            right after a step or a wait, the time recorded with it. Otherwise a journal event of its own,
                   which is stored before the next step starts

Elsewhere: the job's clock (`Journal.now`).
"""

from __future__ import annotations

import time
from datetime import UTC, datetime
from typing import Any, Final
from uuid import UUID

from supervisor.durable.calls.caller import StepCaller
from supervisor.durable.journal.call import Call, Procedure
from supervisor.model.items import Item
from supervisor.model.steps import inside_step

NOW: Final = "job.now"
_RIGHT_AFTER_S: Final = 0.1
_FLOAT: Final = 2**53


class Chance(StepCaller):
    """The part of the step API for the current time and random values."""

    def now(self, item: Item | None) -> Any:
        """Return the time at which the job first reached this call."""
        call = self.new_call(NOW, "branch", item=item)
        return self.carry_out(call, self._time(call))

    def _time(self, call: Call) -> Procedure:
        if (at := self._time_of_latest(call)) is None:
            yield self.conductor.ask(call)
            # Nothing is stored once `job.transaction()` has ended the job.
            at = call.step.identity["at"] if call.step and call.step.identity else time.time()
        return datetime.fromtimestamp(at, UTC)

    def _time_of_latest(self, call: Call) -> float | None:
        """Reuse the time of the outcome just delivered to an unbranched handler. None if *call* needs its own."""
        conductor = self.conductor
        step, conductor.latest = conductor.latest, None
        alone = self._tree.alone and not self._tree.has_branched
        if step is None or step.kind == "branch" or call.item is not None or not alone:
            return None
        journal, known = conductor.journal, step.identity or {}
        # In a replay, a different item may be the latest.
        if (at := known.get("at")) is None or "item" in known or journal.entry_of(call) is not None:
            return None
        return at if (step.seen or 0) <= journal.read_upto or journal.now() - at < _RIGHT_AFTER_S else None

    def uuid(self, item: Item | None) -> UUID:
        """Return the next UUID of the running step, or else of *item*, or else of the current branch."""
        inside, plain = inside_step.get(), self._item("job.uuid", item)
        if isinstance(inside, Call):
            seed = f"in {self.key_of(inside)} {plain} {self._count(inside.this_try or inside, plain)}"
        elif plain is not None:
            seed = f"for {plain} {self._count(UUID, plain)}"
        else:
            lineage = self._branch("job.uuid").lineage
            seed = f"of {lineage.name} {lineage.use(' uuid')}"
        return UUID(self._keys.derived(f"chance {seed}"), version=4)

    def random(self, item: Item | None) -> float:
        """Return a number in [0, 1), taken from the low bits of the next `uuid`."""
        return self.uuid(item).int % _FLOAT / _FLOAT
