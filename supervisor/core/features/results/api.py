"""The public functions that wait for a job's result: `await job.result(conn, timeout=10)`.

    @handler("sum", result_for=3600)
    async def add(a: int, b: int) -> int: ...

    job = await add.enqueue(conn, a=1, b=2)              # committed: autocommit, or after the transaction
    assert await job.result(conn, timeout=10) == 3

    async with Results(url) as results:                  # many waiters of a process, one connection
        await results.of(job, timeout=10)

A notification announces that a job has finished. In case it is lost, each wait also polls every 5 to 7.5 s. PgBouncer
in transaction mode delivers no notifications, so a wait through it polls at least once a second, and the server's
direct address is better. A proxy that preserves sessions must be listed in SUPERVISOR_DIRECT_HOSTS.

Always true: the result reflects how the job itself finished. A caller that stops waiting does not affect the job.

Elsewhere: storing results (results/result_writer.py); listening (queries.py); the guide (docs/handlers.md#results).
"""

from __future__ import annotations

import asyncio
import json
import threading
import time
from collections.abc import Callable, Coroutine
from contextlib import AsyncExitStack, ExitStack
from datetime import timedelta
from types import TracebackType
from typing import Any, Final, Self, TypeForm, overload

from supervisor.core import adapters
from supervisor.core.client.inheriting import calling_run
from supervisor.core.db.queries.streams import StreamHub, StreamReader
from supervisor.core.db.statements import queue_schema
from supervisor.core.features.results import queries as results_sql
from supervisor.core.model.job_options import Enqueued, install_result_waiter, unwrap_id
from supervisor.core.runtime.platform import loops
from supervisor.errors import CannotWait, InvalidJob, ResultMismatch
lazy from supervisor.core.model import unset_fields
lazy from supervisor.core.model.codec import Unstorable
lazy from supervisor.core.model.connections import AsyncSource, SyncSource
lazy from supervisor.core.model.expected_types import codec_for

type _HubCall = Callable[[results_sql.ResultHub], Coroutine[Any, Any, Any]]


CONNECT_TIMEOUT_S: Final = 5.0
_MIN_POOL_TIMEOUT_S: Final = 0.25
"""With a timeout of zero, a pool would fail even if it had a free connection."""


@overload
def result_of(
    source: SyncSource,
    job: Enqueued | int,
    *,
    type: None = None,
    timeout: float | timedelta | None = None,
    schema: str | None = None,
) -> Any: ...
@overload
def result_of(
    source: AsyncSource,
    job: Enqueued | int,
    *,
    type: None = None,
    timeout: float | timedelta | None = None,
    schema: str | None = None,
) -> Coroutine[Any, Any, Any]: ...
@overload
def result_of[T](
    source: SyncSource,
    job: Enqueued | int,
    *,
    type: TypeForm[T],
    timeout: float | timedelta | None = None,
    schema: str | None = None,
) -> T: ...
@overload
def result_of[T](
    source: AsyncSource,
    job: Enqueued | int,
    *,
    type: TypeForm[T],
    timeout: float | timedelta | None = None,
    schema: str | None = None,
) -> Coroutine[Any, Any, T]: ...
def result_of(
    source: SyncSource | AsyncSource,
    job: Enqueued | int,
    *,
    type: TypeForm[Any] | None = None,
    timeout: float | timedelta | None = None,
    schema: str | None = None,
) -> Any:
    """Wait for a job to finish, and return its handler's return value.

    The handler must declare `result_for`, which sets how long its results are kept. The `jobs` view shows the expiry
    time as `result_until`. The result of a child job (`job.gather`) is kept for at least 30 days, and until its
    workflow is done or deleted.

    Results are stored in the `result` table. Only the run that completes a job stores a result, so a run that has lost
    its lease never does. See docs/handlers.md#results.

    Args:
        source: A connection that `enqueue` accepts (but not a SQLAlchemy session), a psycopg pool, a connection string,
            or a `Results`. Await the call unless this is a synchronous connection or pool. A connection must not be in
            a transaction, and must not be used for anything else during the wait.
        job: An `Enqueued` or a job id.
        type: The type to return the value as, such as a model. By default, it is plain JSON data.
        timeout: The maximum time to wait, in seconds or as a `timedelta`. `None` waits indefinitely.
        schema: The PostgreSQL schema of the queue. The default is `SUPERVISOR_SCHEMA`, or else `"supervisor"`.

    Returns:
        The handler's return value. A handler that returns `None` needs no `result_for`.

    Raises:
        JobFailed: The job is dead. The exception has the reason and the job's last error.
        JobCancelled: The job was cancelled.
        JobUnknown: The job does not exist. Its transaction may not have committed, or it may have been deleted.
        ResultGone: The job succeeded, but its result has expired. This is a subclass of `JobUnknown`.
        ResultNotStored: The job succeeded, but its handler has no `result_for`, or its worker died after
            `job.transaction()` had committed. This is a subclass of `ResultGone`.
        ResultMismatch: The job succeeded, but its result does not fit `type`.
        TimeoutError: The job did not finish in time, or the pool had no free connection. The job itself is not
            affected.
        CannotWait: `source` cannot be used for waiting, for example because it is in a transaction. A job that was
            enqueued in that transaction could not run until the commit.
        InvalidStep: The caller is a job, and would have to wait. Use `job.gather` there, or poll with `timeout=0`.
        CannotDecrypt: The result is encrypted, and this process does not have the key.
        DatabaseUnavailable: The database did not respond.
        SchemaMissing: The database has not been migrated.
    """
    job_id = id_of(job)
    if isinstance(source, Results):
        return source.of(job_id, type=type, timeout=timeout)
    schema_name = queue_schema(schema)
    seconds = seconds_of(timeout)
    if isinstance(source, str):
        return _over_address(source, schema_name, job_id, seconds, type)
    read = _reader(job_id, type)
    is_async_pool = results_sql.pool_is_async(source)
    if is_async_pool is None:
        return _wait_on_connection(source, schema_name, job_id, seconds, read)
    return (_over_pool_async if is_async_pool else _wait_on_pool)(source, schema_name, job_id, seconds, read)


def _reader(job_id: int, expected: Any) -> results_sql.ReadResult:
    """The function that reads the job's result as the type *expected*, or as plain JSON for None. Raises CannotWait."""
    if expected is None:
        return lambda text, _: json.loads(text)
    try:
        codec = codec_for(expected)
    except Unstorable as error:
        raise CannotWait(str(error)) from None

    def read(text: str, unset: str | None) -> Any:
        try:
            value = codec.decode(text)
        except Unstorable as error:
            raise ResultMismatch(job_id, str(error)) from None
        # One statement writes both, and jsonb has changed the text that the checksum is for.
        return unset_fields.apply(value, note[1]) if unset and (note := unset_fields.read(unset)) else value

    return read


def _wait_on_connection(
    conn: object, schema: str, job_id: int, timeout: float | None, read: results_sql.ReadResult
) -> Any:
    name = type(conn).__name__
    try:
        listener = adapters.of(conn).listener
    except InvalidJob as error:
        raise CannotWait(f"a {name} cannot be listened on: it {error.reason}") from None
    if listener is None:
        raise CannotWait(
            f"a {name} cannot be listened on: it has no connection of psycopg or asyncpg outside of a transaction. "
            "Give such a connection, a psycopg pool, a connection string or Results"
        )
    return listener.run(results_sql.result(listener, schema, job_id, timeout, _calling_kind(timeout), read))


def _calling_kind(timeout: float | None) -> str | None:
    """The kind of the job that is about to wait. None outside a job, and for a poll."""
    return None if timeout == 0 or (run := calling_run()) is None else str(run.job.kind)


def _wait_on_pool(pool: Any, schema: str, job_id: int, timeout: float | None, read: results_sql.ReadResult) -> Any:
    with ExitStack() as stack:
        with PoolWait(timeout) as wait:
            conn = stack.enter_context(pool.connection(wait.seconds))
        wait.check(job_id)
        return _wait_on_connection(conn, schema, job_id, wait.left_s, read)


async def _over_pool_async(
    pool: Any, schema: str, job_id: int, timeout: float | None, read: results_sql.ReadResult
) -> Any:
    async with AsyncExitStack() as stack:
        with PoolWait(timeout) as wait:
            conn = await stack.enter_async_context(pool.connection(wait.seconds))
        wait.check(job_id)
        return await _wait_on_connection(conn, schema, job_id, wait.left_s, read)


class PoolWait:
    """Charges the wait for a pooled connection to the caller's *timeout*. With None, the pool's own timeout applies."""

    def __init__(self, timeout: float | None) -> None:
        self.seconds = None if timeout is None else min(max(timeout, _MIN_POOL_TIMEOUT_S), threading.TIMEOUT_MAX)
        self.left_s = self._timeout = timeout
        self.timed_out = False
        self._began = time.monotonic()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> bool:
        if self._timeout is not None:
            waited_s = round(time.monotonic() - self._began, 1)
            self.left_s = max(self._timeout - waited_s, min(self._timeout, _MIN_POOL_TIMEOUT_S))
            self.timed_out = results_sql.is_pool_timeout(error)
        return self.timed_out

    def check(self, job_id: int) -> None:
        """Raise TimeoutError if the pool provided no connection in time."""
        if self.timed_out:
            raise TimeoutError(f"the pool had no free connection for {self._timeout:g} s to wait for job {job_id}")


async def _over_address(address: str, schema: str, job_id: int, timeout: float | None, expected: Any) -> Any:
    async with Results(address, schema=schema) as results:
        return await results.of(job_id, type=expected, timeout=timeout)


class Results:
    """Wait for the results of many jobs over one shared connection.

        async with Results(url) as results:
            total = await results.of(job, timeout=10)

    Any number of tasks in the same event loop can wait at once. In synchronous code, use `with` and
    `results.wait(job)`, from any number of threads. If you also pass the object to `stream_of`, the stream readers
    share a second connection.

    If the connection is lost, it is reopened and the waits continue. In a process that forks, create the `Results`
    after the fork.

    Args:
        address: The connection string. It should lead directly to PostgreSQL, and not to a pooler in transaction mode.
        schema: The PostgreSQL schema of the queue. The default is `SUPERVISOR_SCHEMA`, or else `"supervisor"`.
        connect_timeout_s: The timeout for each connection attempt, in seconds.
    """

    def __init__(
        self, address: str, *, schema: str | None = None, connect_timeout_s: float = CONNECT_TIMEOUT_S
    ) -> None:
        self._address = address
        self._schema = queue_schema(schema)
        self._connect_timeout_s = connect_timeout_s
        self._hub: results_sql.ResultHub | None = None
        self._streams: StreamHub | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: threading.Thread | None = None
        self._caller_loop: asyncio.AbstractEventLoop | None = None  # a caller's loop on which the driver cannot listen

    @overload
    async def of(self, job: Enqueued | int, *, type: None = None, timeout: float | timedelta | None = None) -> Any: ...
    @overload
    async def of[T](self, job: Enqueued | int, *, type: TypeForm[T], timeout: float | timedelta | None = None) -> T: ...
    async def of(
        self, job: Enqueued | int, *, type: TypeForm[Any] | None = None, timeout: float | timedelta | None = None
    ) -> Any:
        """Wait for a job to finish, and return its result. See `result_of` for details and exceptions."""
        job_id, seconds = id_of(job), seconds_of(timeout)
        kind, read = _calling_kind(seconds), _reader(job_id, type)
        return await self._run_async(lambda hub: hub.wait(job_id, seconds, kind, read))

    @overload
    def wait(self, job: Enqueued | int, *, type: None = None, timeout: float | timedelta | None = None) -> Any: ...
    @overload
    def wait[T](self, job: Enqueued | int, *, type: TypeForm[T], timeout: float | timedelta | None = None) -> T: ...
    def wait(
        self, job: Enqueued | int, *, type: TypeForm[Any] | None = None, timeout: float | timedelta | None = None
    ) -> Any:
        """Block the calling thread until a job finishes, and return its result. See `result_of`."""
        job_id, seconds = id_of(job), seconds_of(timeout)
        kind, read = _calling_kind(seconds), _reader(job_id, type)
        return self._run_blocking(lambda hub: hub.wait(job_id, seconds, kind, read))

    @property
    def _is_awaited(self) -> bool:
        """Whether this object was opened with `async with`, rather than for threads."""
        return self._thread is None or self._caller_loop is not None

    def _fill(self, reader: StreamReader, seconds: float) -> Any:
        """Fetch the next events of *reader*. The result must be awaited if `_is_awaited`."""

        async def fill(_: results_sql.ResultHub) -> None:
            if self._streams is None:
                self._streams = StreamHub(self._address, self._schema, connect_timeout_s=self._connect_timeout_s)
                self._streams.start()
            await self._streams.fetch_events(reader, seconds)

        return self._run_async(fill) if self._is_awaited else self._run_blocking(fill)

    async def _run_async(self, work: _HubCall) -> Any:
        loop = asyncio.get_running_loop()
        if self._hub is None or self._loop is None or loop not in (self._loop, self._caller_loop):
            raise CannotWait("Results is not open on this event loop: use it in an `async with` block")
        if loop is self._caller_loop:
            return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(work(self._hub), self._loop))
        return await work(self._hub)

    def _run_blocking(self, work: _HubCall) -> Any:
        if self._hub is None or self._loop is None or self._thread is None:
            raise CannotWait("Results is not open for threads: use it in a `with` block")
        if threading.current_thread() is self._thread:
            raise CannotWait("the thread that listens cannot wait itself: call this from another thread")
        future = asyncio.run_coroutine_threadsafe(work(self._hub), self._loop)
        try:
            return future.result()
        except BaseException:
            future.cancel()
            raise

    async def __aenter__(self) -> Self:
        loop = asyncio.get_running_loop()
        if loops.watches_sockets(loop):
            self._begin()
        else:
            self.__enter__()
            self._caller_loop = loop
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._caller_loop is None:
            await self._end()
        else:
            self._caller_loop = None
            await asyncio.to_thread(self.__exit__, kind, error, trace)

    def _begin(self) -> None:
        if self._hub is not None:
            raise CannotWait("Results is open already")
        self._loop = asyncio.get_running_loop()
        self._hub = results_sql.ResultHub(self._address, self._schema, connect_timeout_s=self._connect_timeout_s)
        self._hub.start()

    async def _end(self) -> None:
        hubs, self._hub, self._streams = (self._hub, self._streams), None, None
        for hub in filter(None, hubs):
            await hub.close()

    def __enter__(self) -> Self:
        if self._hub is not None:
            raise CannotWait("Results is open already")
        loop = loops.new_loop()

        def serve() -> None:
            asyncio.set_event_loop(loop)
            loop.run_forever()
            loop.close()

        self._thread = threading.Thread(target=serve, name="supervisor-results", daemon=True)
        self._thread.start()

        async def begin() -> None:
            self._begin()

        try:
            asyncio.run_coroutine_threadsafe(begin(), loop).result()
        except BaseException:
            self._stop_thread(loop, self._thread)
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        loop, thread = self._loop, self._thread
        if loop is None or thread is None:
            return
        asyncio.run_coroutine_threadsafe(self._end(), loop).result()
        self._stop_thread(loop, thread)

    def _stop_thread(self, loop: asyncio.AbstractEventLoop, thread: threading.Thread) -> None:
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        self._thread = self._loop = None


def id_of(job: object) -> int:
    """The id of *job*. Raises CannotWait."""
    job_id = unwrap_id(job)
    if isinstance(job_id, bool) or not isinstance(job_id, int) or not 0 < job_id < 2**63:
        raise CannotWait("the job must be an Enqueued object or a job id")
    return job_id


def seconds_of(timeout: object) -> float | None:
    """Return *timeout* in seconds, and 0 for a negative one. Raises CannotWait."""
    if timeout is None:
        return None
    if isinstance(timeout, timedelta):
        timeout = timeout.total_seconds()
    if isinstance(timeout, bool) or not isinstance(timeout, int | float) or not timeout < float("inf"):
        raise CannotWait("timeout must be seconds, a timedelta or None")
    return max(0.0, float(timeout))


install_result_waiter(result_of)
