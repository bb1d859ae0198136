"""Implements the `timeout` of a `step_transaction` block.

    the timeout expires --> an async block is cancelled; in a sync block, statements fail and `job.cancelled` is true
    the block exits     --> it is rolled back, and the handler gets StepTimeout

Always true: a block that exits after its timeout is not committed. The timeout is disarmed before a commit or rollback
is sent, so it interrupts neither.

Elsewhere: the transaction (transaction_block.py); a block that never exits (worker/services/timeouts.py).
"""

from __future__ import annotations

import asyncio
import time
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any

from supervisor.adapters.operation import sqlstate
from supervisor.db.connections.cancelling import cancelled_when
from supervisor.durable.calls.caller import StepCaller
from supervisor.durable.calls.one_try import QUERY_CANCELED
from supervisor.durable.calls.step import too_late

if TYPE_CHECKING:
    from supervisor.durable.journal.call import Call
    from supervisor.errors import StepTimeout


class BlockLimit:
    """Limits the block of *call* to *seconds* from now. The `end_*` methods return the timeout error, if any."""

    _timeout: asyncio.Timeout

    def __init__(self, steps: StepCaller, call: Call, seconds: float) -> None:
        self._run = steps.run
        self._call = call
        self._seconds = seconds
        self._open = ExitStack()
        call.limit_at = time.monotonic() + seconds
        self._open.enter_context(steps.host.kill_after(steps.run, call.limit_at))

    async def begin_on_loop(self) -> None:
        """Cancel the current task when the timeout expires."""
        self._timeout = await asyncio.timeout(self._seconds).__aenter__()

    async def end_on_loop(self, error: BaseException | None) -> StepTimeout | None:
        """The block has ended, perhaps with *error*."""
        self._open.close()
        try:
            await self._timeout.__aexit__(None if error is None else type(error), error, None)
        except TimeoutError:
            return self._late(error)
        if isinstance(error, asyncio.CancelledError) and (task := asyncio.current_task()) and task.cancelling():
            return None  # something else cancelled the task
        return self._late(error) if self._timeout.expired() or self._call.is_overdue() else None

    def begin_in_thread(self, conn: Any) -> None:
        """Cancel all statements on *conn* once the timeout expires."""
        self._open.enter_context(cancelled_when(conn, self._call.is_overdue, after_s=self._seconds))

    def end_in_thread(self, error: BaseException | None) -> StepTimeout | None:
        """The block has ended, perhaps with *error*."""
        self._open.close()
        return self._late(error) if self._call.is_overdue() else None

    def _late(self, error: BaseException | None) -> StepTimeout | None:
        """Return the timeout error for a block that exited late, or None if the block's own error takes precedence."""
        cancelled = isinstance(error, asyncio.CancelledError) and self._run.stop_reason is None
        if error is not None and not cancelled and sqlstate(error) != QUERY_CANCELED:
            return None
        late = too_late(self._call, self._seconds, error)
        late.__cause__ = error
        return late
