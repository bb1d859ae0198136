"""The `timeout` of a `step_transaction` block.

    the limit passes --> an async block is cancelled; in a plain one all statements fail, and it sees `job.cancelled`
    the block ends   --> it is rolled back, and the handler gets StepTimeout

Always true: a block that ends after its limit is not committed. The limit has ended before a commit or a rollback is
sent, so it interrupts neither.

Elsewhere: the transaction (transaction_block.py); a block that does not end (worker/time_limits.py).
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
    """Gives the block of *call* so many *seconds* from now on. The methods that end it return its error, if any."""

    _timeout: asyncio.Timeout

    def __init__(self, steps: StepCaller, call: Call, seconds: float) -> None:
        self._run = steps.run
        self._call = call
        self._seconds = seconds
        self._open = ExitStack()
        call.limit_at = time.monotonic() + seconds
        self._open.enter_context(steps.host.kill_after(steps.run, call.limit_at))

    async def begin_on_loop(self) -> None:
        """Cancel the present task at the limit."""
        self._timeout = await asyncio.timeout(self._seconds).__aenter__()

    async def end_on_loop(self, error: BaseException | None) -> StepTimeout | None:
        """The block has ended, perhaps with *error*."""
        self._open.close()
        try:
            await self._timeout.__aexit__(None if error is None else type(error), error, None)
        except TimeoutError:
            return self._late(error)
        if isinstance(error, asyncio.CancelledError) and (task := asyncio.current_task()) and task.cancelling():
            return None  # by others
        return self._late(error) if self._timeout.expired() or self._call.is_overdue() else None

    def begin_in_thread(self, conn: Any) -> None:
        """Cancel the statements on *conn* from the limit on."""
        self._open.enter_context(cancelled_when(conn, self._call.is_overdue, after_s=self._seconds))

    def end_in_thread(self, error: BaseException | None) -> StepTimeout | None:
        """The block has ended, perhaps with *error*."""
        self._open.close()
        return self._late(error) if self._call.is_overdue() else None

    def _late(self, error: BaseException | None) -> StepTimeout | None:
        """The error for a block that has ended after its limit. None if it keeps its own."""
        cancelled = isinstance(error, asyncio.CancelledError) and self._run.stop_reason is None
        if error is not None and not cancelled and sqlstate(error) != QUERY_CANCELED:
            return None
        late = too_late(self._call, self._seconds, error)
        late.__cause__ = error
        return late
