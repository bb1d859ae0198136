"""Time and chance: `job.now()`, `job.uuid()` and `job.random()` give the same values in each run.

    uuid, random   are computed from the job, the branch or the item, and a count. Nothing is stored
    now            right after a step or a wait: the time that is stored with that. Otherwise an event of the journal,
                   which is stored before the next step begins

Elsewhere: the clock of a job (`Journal.now`).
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
    """See the module."""

    def now(self, item: Item | None) -> Any:
        """The time at which the job first came here."""
        call = self.new_call(NOW, "branch", item=item)
        return self.carry_out(call, self._time(call))

    def _time(self, call: Call) -> Procedure:
        if (at := self._time_of_latest(call)) is None:
            yield self.conductor.ask(call)
            # Nothing is stored once `job.transaction()` has ended the job.
            at = call.step.identity["at"] if call.step and call.step.identity else time.time()
        return datetime.fromtimestamp(at, UTC)

    def _time_of_latest(self, call: Call) -> float | None:
        """The time of the outcome that a handler without branches has just got, unless *call* needs one of its own."""
        conductor = self.conductor
        step, conductor.latest = conductor.latest, None
        alone = self._tree.alone and not self._tree.has_branched
        if step is None or step.kind == "branch" or call.item is not None or not alone:
            return None
        journal, known = conductor.journal, step.identity or {}
        # In another run, another item may be the latest.
        if (at := known.get("at")) is None or "item" in known or journal.entry_of(call) is not None:
            return None
        return at if (step.seen or 0) <= journal.read_upto or journal.now() - at < _RIGHT_AFTER_S else None

    def uuid(self, item: Item | None) -> UUID:
        """The next one of the step that runs, or else of *item*, or else of the present branch."""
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
        """A number from 0 up to 1, from the last bits of the next `uuid`."""
        return self.uuid(item).int % _FLOAT / _FLOAT
