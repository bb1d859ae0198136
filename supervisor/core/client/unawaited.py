"""Detects an `enqueue`, `signal`, `send` or `publish` that lacks its `await`, before the job's transaction commits.

Always true: only a call that has neither started nor been cancelled is refused, and only on the block's own connection.

Elsewhere: the blocks (service/worker/services/transactions.py, sqlalchemy/__init__.py); steps and waits without `await`
(workflows/calls/missing_await.py).
"""

import inspect
from collections.abc import Coroutine
from types import CoroutineType
from typing import Any, NamedTuple

from supervisor.core.client.inheriting import calling_run
from supervisor.errors import InvalidStep


class AsyncCall(NamedTuple):
    """A call of the function *name* that a job has made on the async connection *conn*."""

    conn: object
    name: str
    coroutine: Coroutine[Any, Any, Any]

    @property
    def is_unawaited(self) -> bool:
        """Whether nothing has started, cancelled or closed it."""
        return inspect.getcoroutinestate(self.coroutine) == inspect.CORO_CREATED


def watched[T](conn: object, *, name: str, result: T) -> T:
    """Return the *result* of the function *name*. In a job, remember it if it must be awaited."""
    if isinstance(result, CoroutineType) and (run := calling_run()) is not None:
        if (calls := run.async_calls) is None:
            calls = run.async_calls = []
            for member in run.batch_runs or ():
                member.async_calls = calls
        while calls and not calls[-1].is_unawaited:
            calls.pop()
        calls.append(AsyncCall(conn, name, result))
    return result


def check(run: Any, *connections: object) -> None:
    """Raise InvalidStep if *run* has not awaited a call on one of the *connections*, whose block is about to commit."""
    own = [call for call in run.async_calls or () if any(call.conn is conn for conn in connections)]
    if not (lost := [call for call in own if call.is_unawaited]):
        return
    for call in lost:
        call.coroutine.close()  # a task that got it must not use the connection after the block
    reason = "it was never awaited, so its transaction is rolled back. Write `await` before it"
    raise InvalidStep._of_call(run.job.kind, f"{lost[0].name}()", reason)
