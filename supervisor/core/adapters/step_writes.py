"""Detects a step that writes in a transaction which was already open when the step began.

The step is recorded immediately, on another connection. If the transaction rolled back later, the writes would be lost,
and no later run would repeat them.

The transaction's write counts are queried when the step first uses the connection, and again when other code uses it or
the step ends. A step that does not use the connection causes no query.

Always true: such a step fails, whatever its function catches. It may read, lock rows, and write elsewhere.

Elsewhere: calling the function (workflows/calls/step.py).
"""

import inspect
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager, ExitStack
from typing import Any, Final, Protocol
from weakref import WeakKeyDictionary

from psycopg import pq
from psycopg.generators import execute

from supervisor.core.adapters.psycopg import adapt, raise_first_error
from supervisor.core.model.steps import inside_step
from supervisor.core.patches.sql_text import changes_definitions, may_modify_data, text_of
from supervisor.core.patches.statement_hook import StatementGenerator, watching_statements

OUTER_TRANSACTION_REASON: Final = (
    "its function writes in a transaction that began before the step (job_atomic, job_session, job.transaction or "
    "atomic). A rollback would undo the writes, but not the step. Use job.step_transaction, or move the step out of "
    "the block"
)
WRITE_COUNTS_QUERY: Final = """
select count(*) as tables,
       coalesce(sum(pg_stat_get_xact_tuples_inserted(c.oid) + pg_stat_get_xact_tuples_updated(c.oid)
                    + pg_stat_get_xact_tuples_deleted(c.oid)), 0)::bigint as rows
  from pg_catalog.pg_locks l left join pg_catalog.pg_class c on c.oid = l.relation
 where l.pid = pg_backend_pid() and l.locktype = 'relation'
   and l.mode not in ('AccessShareLock', 'RowShareLock', 'SIReadLock')
   and coalesce(c.relkind not in ('S', 'i', 'I') and c.relpersistence <> 't', pg_my_temp_schema() = 0)
"""
"""Counts the non-temporary tables that the transaction has locked for writing, and the rows it has changed in them."""


class Buffer(Protocol):
    """Collects changes and sends them later, as the session of an ORM does."""

    @property
    def is_flushing(self) -> bool:
        """Whether it is flushing its changes, which may predate the step."""
        ...

    def watch_changes(self, on_change: Callable[[], None]) -> AbstractContextManager[None]:
        """Call *on_change* if changes are added during the block. This is checked before each flush, and on exit."""
        ...


buffers: Final[WeakKeyDictionary[Any, Buffer]] = WeakKeyDictionary()  # by psycopg connection


class StepWriteGuard:
    """A sync or async context manager around the function of the current step.

    Args:
        conn: The psycopg connection of the job's transaction, or None.
        django_connections: The connections of Django that are in a transaction.
        refuse: Is called at the end if the function has written on one of them.
    """

    def __init__(self, conn: Any, django_connections: Iterable[Any], refuse: Callable[[], None]) -> None:
        self._refuse = refuse
        self._wrote = False
        self._django_connections = list(django_connections)
        drivers = {conn, *(connection.connection for connection in self._django_connections)}
        self._detectors = [
            _WriteDetector(driver, self._record_write) for driver in drivers if adapt(driver) is not None
        ]
        self._exit_stack = ExitStack()

    def __enter__(self) -> None:
        for detector in self._detectors:
            self._exit_stack.enter_context(watching_statements(detector.conn, detector.watch))
            if (buffer := buffers.get(detector.conn)) is not None:
                self._exit_stack.enter_context(buffer.watch_changes(self._record_write))
        for wrapper in self._django_connections:
            if adapt(wrapper.connection) is None:
                self._exit_stack.enter_context(wrapper.execute_wrapper(self._watch_other_driver))

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        is_interrupted = not isinstance(error, Exception | None)
        with self._exit_stack:
            for detector in () if is_interrupted else self._detectors:
                detector.end()
        if self._wrote and not is_interrupted:
            try:
                self._refuse()
            except Exception:
                for wrapper in self._django_connections:  # the handler may catch the error inside its atomic block
                    wrapper.set_rollback(True)
                raise

    async def __aenter__(self) -> None:
        self.__enter__()

    async def __aexit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        try:
            while self._detectors and isinstance(error, Exception | None):
                if inspect.isawaitable(final_check := self._detectors.pop().end()):
                    await final_check
        finally:
            self.__exit__(kind, error, trace)

    def _record_write(self) -> None:
        self._wrote = True

    def _watch_other_driver(self, execute: Callable[..., Any], statement: Any, *args: Any) -> Any:
        if may_modify_data(str(statement)):
            self._record_write()
        return execute(statement, *args)


class _WriteDetector:
    """Calls *on_write* if the current step writes on the psycopg connection *conn*."""

    def __init__(self, conn: Any, on_write: Callable[[], None]) -> None:
        self.conn = conn
        self._on_write = on_write
        self._step: object = inside_step.get()
        self._counts_before: bytes | None = None  # the write counts when the step began to use the connection

    def watch(self, statement: Any, _: object) -> StatementGenerator | None:
        session = self.conn.pgconn
        buffer = buffers.get(self.conn)
        by_step = inside_step.get() is self._step and not (buffer is not None and buffer.is_flushing)
        text = text_of(statement, self.conn) if by_step and statement is not None else ""
        if changes_definitions(text):
            self._on_write()
        if by_step == (self._counts_before is not None):
            return None
        if session.pipeline_status:  # no query can be inserted into a pipeline
            if may_modify_data(text):
                self._on_write()
        elif session.transaction_status == pq.TransactionStatus.INTRANS:
            return self._compare_counts(by_step=by_step)
        elif session.transaction_status == pq.TransactionStatus.IDLE:
            self._counts_before = b"0 0" if by_step else None
        return None

    def _compare_counts(self, *, by_step: bool) -> StatementGenerator:
        self.conn.pgconn.send_query(WRITE_COUNTS_QUERY.encode())
        results = yield from execute(self.conn.pgconn)
        raise_first_error(self.conn, results)
        counts = b" ".join(results[0].get_value(0, column) or b"" for column in (0, 1))
        if self._counts_before not in (None, counts):
            self._on_write()
        self._counts_before = counts if by_step else None

    def end(self) -> Any:
        """Trigger the final check with an empty statement. On an async connection, await the result."""
        self._step = self
        is_usable = self.conn.pgconn.transaction_status in (pq.TransactionStatus.INTRANS, pq.TransactionStatus.ACTIVE)
        return self.conn.execute(b"", prepare=False) if self._counts_before is not None and is_usable else None
