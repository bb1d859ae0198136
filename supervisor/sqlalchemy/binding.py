"""Puts a session on the connection of its job, whichever engine it chooses.

    session.get_bind() --> an engine on the job's database --> the job's connection, with that engine's options
                       --> none                            --> the job's connection
                       --> an engine on another database   --> that engine, for reading only

An address does not tell the database: it may be that of a pooler. So each engine is asked once, on a connection of its
own. In a test, the main engine of the application stands for the test's database, wherever it points.

Always true: a statement that writes on any other connection of the session is refused before it is sent. So is
one of another session that its scoped session makes in the block, except in a step.

Elsewhere: the job's connection for SQLAlchemy (dialect.py); which statements write (patches/sql_text.py).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, suppress
from contextvars import ContextVar
from functools import cached_property
from typing import Any, Final, NamedTuple
from weakref import WeakKeyDictionary

from sqlalchemy import Connection, Engine, event, inspect
from sqlalchemy.exc import UnboundExecutionError
from sqlalchemy.orm import Session

from supervisor.adapters.exactly_once import is_tolerated
from supervisor.adapters.step_writes import buffers
from supervisor.errors import NotExactlyOnce
from supervisor.model.job import Job
from supervisor.model.steps import inside_step
from supervisor.patches.sql_text import ends_transaction, writes
from supervisor.patches.sqlalchemy_session import choosing_by, private
from supervisor.sqlalchemy.dialect import Loan

_ASK: Final = """
select current_database() || ' ' || extract(epoch from pg_postmaster_start_time()),
       replace(current_setting('search_path'), '"$user"', quote_ident(current_user)), current_setting('TimeZone')
"""


class _Place(NamedTuple):
    """Which database a connection is on, and the settings that decide where a row goes and what it holds."""

    database: str
    search_path: str
    timezone: str

    @property
    def settings(self) -> dict[str, str]:
        return {"search_path": self.search_path, "timezone": self.timezone}


_places: Final[WeakKeyDictionary[Any, _Place]] = WeakKeyDictionary()  # by dialect: copies of an engine share it
_scoped: Final[ContextVar[Binding | None]] = ContextVar("supervisor_scoped_binding", default=None)


class Binding(AbstractContextManager["Binding"]):
    """The time that *session* spends on the psycopg connection *driver*. If it is async, use a greenlet.

    Args:
        scope: The registry of the scoped session that has made *session*, or None.
    """

    def __init__(self, job: Job, session: Any, driver: Any, *, scope: Any, read_committed: bool) -> None:
        self._scope = scope
        self._step = inside_step.get()
        self._job = job
        self._given = session
        self._session: Session = getattr(session, "sync_session", session)
        self._driver = driver
        self._read_committed = read_committed
        self._choose = self._session.get_bind
        self._replaced: dict[Engine | Connection, Engine | Connection] = {}
        self._main: Engine | Connection | None = None
        self._wanted: _Place | None = None
        self._undo = ExitStack()

    def begin(self) -> None:
        """Send the statements of the session to the job's connection. Raises NotExactlyOnce."""
        session, is_async = self._session, self._given is not self._session
        self._loan = self._undo.enter_context(closing(Loan(self._driver, self._refuse_end, is_async=is_async)))
        with suppress(UnboundExecutionError):
            self._main = self._choose()
        main = self._get_bind()
        if isinstance(main, Connection) and main in self._loan:  # programs pass `session.bind` on to other libraries
            self._set(self._given, "bind", _as_async(main) if is_async else main)
            self._set(session, "bind", main)
        self._set(session, "join_transaction_mode", "create_savepoint")
        self._undo.enter_context(choosing_by(session, self._get_bind))
        self._listen(session, "after_begin", self._began)
        buffers[self._driver] = self
        self._undo.callback(buffers.pop, self._driver, None)
        if self._scope is not None:
            self._undo.callback(_scoped.set, _scoped.get())
            self._undo.callback(setattr, self, "_scope", None)  # tasks of the block keep its context
            _scoped.set(self)

    def end(self) -> None:
        """Give the connection its own settings again, after the session's last statement."""
        if (other := self._successor()) is not None and _unsent(other):
            raise self._escaped()
        if self._wanted is not None and self._wanted != self._here:
            self._loan.set(self._here.settings)

    def close(self) -> None:
        """Let the session use its engines again."""
        self._undo.close()

    def __exit__(self, *ending: object) -> None:
        self.close()

    def _set(self, target: object, name: str, value: object) -> None:
        self._undo.callback(setattr, target, name, getattr(target, name, None))
        setattr(target, name, value)

    def _listen(self, target: object, name: str, listener: Any) -> None:
        if not event.contains(target, name, listener):
            event.listen(target, name, listener)
            self._undo.callback(event.remove, target, name, listener)

    def _refuse_end(self, connection: Connection, cursor: object, text: str, *_: object) -> None:
        if ends_transaction(text):
            raise NotExactlyOnce(
                self._job.id,
                "a statement of its session would end the job's transaction before the job has ended",
                "Call commit() or rollback() of the session instead",
            )

    # ---- steps in the block (adapters/step_writes.py)

    @property
    def sending(self) -> bool:
        """Whether the session is flushing."""
        return bool(private(self._session, "flushing"))

    @contextmanager
    def unchanged(self, changed: Callable[[], None]) -> Iterator[None]:
        """Call *changed* if the session has got further changes: before a flush, and at the end."""
        before = _unsent(self._session)

        def check(*_: object) -> None:
            now = _unsent(self._session)
            if any(key not in before or before[key] is not value for key, value in now.items()):
                changed()

        event.listen(self._session, "before_flush", check, insert=True)
        try:
            yield
        finally:
            event.remove(self._session, "before_flush", check)
        check()

    # ---- engines

    def _get_bind(self, *args: Any, **kwargs: Any) -> Engine | Connection:
        try:
            bind: Engine | Connection = self._choose(*args, **kwargs)
        except UnboundExecutionError:
            if self._main is not None:  # the session has an engine, and refuses it for this statement
                raise
            return self._loan.own
        if bind in self._loan:
            return bind
        if bind not in self._replaced:
            self._replaced[bind] = self._replacement(bind)
        return self._replaced[bind]

    def _replacement(self, bind: Engine | Connection) -> Engine | Connection:
        place = self._place_of(bind.engine)
        if place is None and bind is self._main and is_tolerated(self._job.kind):
            place = self._here
        if place is None or bind.get_execution_options().get("postgresql_readonly"):
            return bind
        self._check_level(bind)
        if self._wanted is None:
            self._wanted = place
            if place != self._here:
                self._loan.set(place.settings)
        elif place != self._wanted:
            raise NotExactlyOnce(
                self._job.id,
                f"its session has engines with different settings, {self._wanted.settings} and {place.settings}, and "
                "the job has one connection",
                "Give the engines the same settings, and choose schemas by schema_translate_map",
            )
        return self._loan.like(bind)

    def _check_level(self, bind: Engine | Connection) -> None:
        level = bind.get_execution_options().get("isolation_level") or private(
            bind.dialect, "on_connect_isolation_level"
        )
        level = str(level).upper().replace("_", " ")
        if (
            level in ("REPEATABLE READ", "SERIALIZABLE")
            and not self._read_committed
            and not is_tolerated(self._job.kind)
        ):
            raise NotExactlyOnce(
                self._job.id,
                f"the engine asks for the isolation level {level}, but completing a job needs READ COMMITTED",
                "If READ COMMITTED is enough for the block, use job_session(job, sessions, read_committed=True)",
            )

    @cached_property
    def _here(self) -> _Place:
        return _Place(*self._loan.own.exec_driver_sql(_ASK).one())

    def _place_of(self, engine: Engine) -> _Place | None:
        """The place of *engine*; None if it is on another database than the job."""
        if self._job.services is not None and self._job.services.stands_in:
            is_main = self._main is not None and engine.dialect is self._main.dialect
            is_named = engine.url.database == self._driver.info.dbname
            if (is_main or is_named) if self._job.rehearsal else (is_main and not is_named):
                return self._wanted or self._here  # a rehearsal may open no connection, and a test need not
        if engine.dialect.name != "postgresql":
            return None
        known = _places.get(engine.dialect)
        # The server may have been restarted. Listeners may choose another schema at each checkout.
        if known is None or known.database != self._here.database or engine.pool.dispatch.checkout:
            try:
                with closing(engine.raw_connection()) as conn, closing(conn.cursor()) as cursor:
                    cursor.execute(_ASK)
                    known = _Place(*cursor.fetchall()[0])
            except Exception:  # each driver has its own errors
                if not is_tolerated(self._job.kind):
                    raise
                known = self._here
            _places[engine.dialect] = known
        return known if known.database == self._here.database else None

    # ---- other connections

    def _began(self, session: Session, transaction: object, connection: Connection) -> None:
        if connection not in self._loan:
            self._listen(connection, "before_cursor_execute", self._refuse_writes)

    def _refuse_writes(self, connection: Connection, cursor: object, text: str, *_: object) -> None:
        if writes(text) and not is_tolerated(self._job.kind):
            raise NotExactlyOnce(
                self._job.id,
                f"its session would write on a connection of its own, to the database "
                f"{connection.engine.url.database!r}, which cannot commit together with the job",
                "Keep these tables in the database of the queue, or write them outside of job_session, idempotently",
            )

    # ---- other sessions of the scoped session

    def _successor(self) -> Session | None:
        """The session that the scoped session stands for now, if that is not the job's."""
        if self._scope is None or not self._scope.has() or (now := self._scope()) is self._given:
            return None
        session: Session = getattr(now, "sync_session", now)
        return session

    def other_began(self, session: Session, connection: Connection) -> None:
        """Some *session* has begun to use *connection* in the block."""
        if session is not self._session and inside_step.get() is self._step:
            with suppress(RuntimeError):  # Flask has no scope outside of an application context
                if session is self._successor():
                    self._listen(connection, "before_cursor_execute", self._refuse_escape)

    def _refuse_escape(self, connection: Connection, cursor: object, text: str, *_: object) -> None:
        if writes(text) and not is_tolerated(self._job.kind):
            raise self._escaped()

    def _escaped(self) -> NotExactlyOnce:
        return NotExactlyOnce(
            self._job.id,
            "the scoped session has made a new session in the block, whose writes cannot commit together with the job",
            "Write through the session that job_session yields, or avoid remove() and new application contexts in it",
        )


@event.listens_for(Session, "after_begin")
def _any_began(session: Session, transaction: object, connection: Connection) -> None:
    if (binding := _scoped.get()) is not None:
        binding.other_began(session, connection)


def _unsent(session: Session) -> dict[tuple[object, str], object]:
    """What the next flush would write: the objects that are added or deleted, and the values that are set."""
    found: dict[tuple[object, str], object] = {(inspect(instance), "+"): None for instance in session.new}
    found |= {(inspect(instance), "-"): None for instance in session.deleted}
    for state in map(inspect, (*session.new, *session.dirty)):
        found |= {(state, name): state.dict.get(name) for name in state.committed_state}
    return found


def _as_async(connection: Connection) -> Any:
    from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine

    return AsyncConnection(AsyncEngine(connection.engine), connection)
