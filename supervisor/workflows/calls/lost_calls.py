"""Runs a compensation that gets None, while the call that it reverses may still be under way at the other system.

Its step pauses before the first attempt, as for `find_after`. Tests skip the default wait.

Always true: the pause adds no step, so every release can continue the job. Times are those of the database. A pause
that a test or an operator has ended counts as elapsed, also for the compensations behind it.

Elsewhere: which calls are lost (core/model/rollback.py); showing the notes (core/control/lost_calls.py).
"""

import asyncio
from collections.abc import Callable
from typing import Any

from supervisor.core.model.lost_call import LostCall
from supervisor.core.model.steps import CALL_WAIT_PREFIX, COMPENSATE_AFTER_S
from supervisor.core.runtime.log import get_logger
from supervisor.workflows.calls.function_steps import FunctionSteps
from supervisor.workflows.journal.call import Call

log = get_logger("worker")


class LostCalls:
    """The lost calls that one run of a compensation job reverses, one after the other."""

    def __init__(self, steps: FunctionSteps) -> None:
        self._steps = steps
        self._previous: Call | None = None
        self._now_s = 0.0  # the latest time that the database has reported
        self._waited_until_s = 0.0

    def step(self, name: str, lost: LostCall, function: Callable[..., Any], *args: Any) -> Any:
        """Run the compensation *function* of *lost* as the step *name*."""
        default_s = 0.0 if self._steps.host.steps.skips_time else COMPENSATE_AFTER_S
        wait_s = default_s if lost.wait_s is None else lost.wait_s

        def prepare(call: Call) -> Any:
            self._note_wait_of(self._previous)
            self._previous, call.pauses_off_worker = call, True
            return lambda: self._pause(call, lost, wait_s)

        return self._steps.step(name, function, args, None, 1, None, 0, None, prepare=prepare if wait_s else None)

    def _note_wait_of(self, call: Call | None) -> None:
        if call is not None and call.step is not None:
            self._waited_until_s = max(self._waited_until_s, (call.step.identity or {}).get("waited_until", 0.0))

    async def _pause(self, call: Call, lost: LostCall, wait_s: float) -> None:
        self._note_wait_of(call)
        if lost.ended_s is not None:
            until_s = lost.ended_s + wait_s
        elif self._waited_until_s:  # every call had ended before the first pause began
            return
        else:
            until_s = await self._read_clock(call) + wait_s
        if until_s <= max(self._now_s, self._waited_until_s):
            return
        # A clock that was set back must not make the wait longer than the option.
        left_s = min(wait_s, until_s - max(await self._read_clock(call), self._waited_until_s))
        if left_s > 0:
            call.step = call.stored._replace(identity={**(call.stored.identity or {}), "waited_until": until_s})
            call.error_text = f"{CALL_WAIT_PREFIX} {lost.subject}"
            log.info("compensation.delayed", call=lost.subject, wait_s=round(left_s, 1))
            await self._steps.conductor.pause(call, left_s)

    async def _read_clock(self, call: Call) -> float:
        conductor = self._steps.conductor
        try:
            self._now_s = await conductor.store.now(conductor.run, call.name)
        except asyncio.CancelledError:
            conductor.cancel(call)
            raise
        except Exception as error:
            await conductor.stop_at(call, error)
        return self._now_s
