"""Warns about a handler that leaves state in its session, if the application has turned the pooler's cleanup off.

    a block that commits    compare the session before and after it
    a savepoint             the same, but only a commit tells SET from SET LOCAL. So note which statements change a
                            setting, and repeat those on a second connection after the run

Always true: a warning rests on an answer of PostgreSQL, not on the text of a statement. If there is no answer, that is
only logged, because a warning may fail a test. Neither shows the value of a setting.

Elsewhere: the blocks (savepoints.py); the statements (core/db/queries/left_state.py).
"""

import inspect
import os
import warnings
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

from supervisor.core.adapters.operation import Operation
from supervisor.core.adapters.psycopg import conninfo_of
from supervisor.core.db.connections.link import DatabaseError
from supervisor.core.db.queries import left_state
from supervisor.core.db.queries.left_state import SentStatement, SessionState
from supervisor.core.model.handler import Handler
from supervisor.core.patches.statement_hook import StatementGenerator, watching_statements
from supervisor.core.runtime.log import get_logger
from supervisor.errors import SessionStateWarning

_VARIABLE: Final = "SUPERVISOR_POOLER_CLEANUP"
_FALSE: Final = ("0", "f", "false", "n", "no", "off")
_REMEDIES: Final = {
    "setting": "Use SET LOCAL or set_config(..., true)",
    "advisory lock": "Use pg_advisory_xact_lock",
    "temporary object": "Create tables with ON COMMIT DROP, and drop other objects in the block",
    "cursor": "Declare it without WITH HOLD",
    "prepared statement": "Execute the statement without PREPARE",
    "channel": "Use a direct connection of your own for LISTEN",
}

_warning_registry: Final[dict[Any, Any]] = {}  # the registry in which `warnings` notes what it has shown

log = get_logger("worker")


def is_cleanup_off() -> bool:
    """Whether the application has promised to leave no session state. Tests never load the settings."""
    return os.environ.get(_VARIABLE, "").strip().strip("'\"").lower() in _FALSE


@dataclass(slots=True)
class SessionFindings:
    """What the blocks of a run have *left*, and what is *unchecked*, with the reason."""

    left: set[SessionState] = field(default_factory=set)
    unchecked: dict[SessionState, str] = field(default_factory=dict)


class _Settings:
    """The settings during one block. *custom* gets the first value of each custom setting that the block mentions."""

    def __init__(self, listed: dict[str, str], custom: dict[str, str]) -> None:
        self._listed, self._custom = listed, custom
        self._last_statement: SentStatement | None = None
        self.changed: dict[str, str] = {}
        self.setters: list[SentStatement] = []
        self.untraced: set[str] = set()
        """The settings that an unknown statement has changed, such as one in a pipeline."""

    def before_statement(self, conn: Any, query: Any, parameters: Any) -> StatementGenerator:
        """Note the effect of the previous statement."""
        changed = yield from left_state.changed_settings_gen(conn, self._listed | self._custom)
        if changed is not None:
            self._note(changed)
        self._last_statement = None if changed is None or query is None else SentStatement(query, parameters)

    def at_end(self) -> Operation[None]:
        """Note the effect of the last statement."""
        self._note((yield from left_state.changed_settings(self._listed | self._custom)))

    def _note(self, changed: dict[str, str]) -> None:
        if self._last_statement is None:
            self.untraced |= {name for name, _ in changed.items() ^ self.changed.items()}
        elif changed != self.changed:
            self.setters.append(self._last_statement)
        self.changed = changed


class SessionCheck:
    """Collects what the blocks on one connection leave in its session."""

    def __init__(self) -> None:
        self._findings = SessionFindings()
        self._to_repeat: list[_Settings] = []
        self._conninfo = ""
        # Of the current block:
        self._is_savepoint = False
        self._settings = _Settings({}, {})
        self._objects: set[SessionState] = set()

    def before_block(self, custom: dict[str, str], *, is_savepoint: bool) -> Operation[None]:
        """Note the state with which a block begins."""
        self._is_savepoint = is_savepoint
        self._settings = _Settings((yield from left_state.all_settings()), custom)
        self._objects = yield from left_state.objects()

    def watching(self, conn: Any) -> AbstractContextManager[None]:
        """Trace the statements that the block sends through the psycopg connection *conn*."""
        if not self._is_savepoint:
            return nullcontext()
        self._conninfo = self._conninfo or conninfo_of(conn)
        return watching_statements(conn, partial(self._settings.before_statement, conn))

    def before_release(self) -> Operation[None]:
        """Inspect a savepoint that has succeeded, before it is cleaned up."""
        yield from self._settings.at_end()
        if self._settings.changed:
            self._to_repeat.append(self._settings)
        yield from self._note_objects()

    def after_block(self) -> Operation[None]:
        """Inspect the session after any end of a block."""
        if not self._is_savepoint:
            yield from self._settings.at_end()
            self._findings.left |= _as_state(set(self._settings.changed))
        yield from self._note_objects()

    def note_lock(self) -> None:
        """Note that the block has left an advisory lock."""
        self._findings.left.add(SessionState("advisory lock", ""))

    def _note_objects(self) -> Operation[None]:
        for state in (yield from left_state.objects()) - self._objects:
            if self._is_savepoint and state.sort == "temporary object":
                self._findings.unchecked[state] = "only a real commit shows whether it is dropped"
            else:
                self._findings.left.add(state)

    def take_findings(self) -> SessionFindings:
        """Return and forget the findings so far. This may block on a second connection."""
        findings, self._findings = self._findings, SessionFindings()
        while self._to_repeat:
            block = self._to_repeat.pop()
            untraced, traced = block.changed.keys() & block.untraced, block.changed.keys() - block.untraced
            findings.unchecked |= dict.fromkeys(_as_state(untraced), "the statement that changed it is unknown")
            try:
                outlives = left_state.settings_after_commit(self._conninfo, block.setters, traced)
                reason = "its statement has no effect on another connection, which does not see uncommitted rows"
            except DatabaseError as error:
                outlives = {}
                reason = f"repeating its statement on a read-only connection failed with {type(error).__name__}"
            findings.left |= _as_state({name for name in outlives if outlives[name]})
            findings.unchecked |= dict.fromkeys(_as_state(traced - outlives.keys()), reason)
        return findings


def warn_of_session_state(handler: Handler[...], findings: SessionFindings) -> None:
    """Report the *findings* of a run that has ended, so that *handler* cannot catch the warnings."""
    for state, reason in sorted(findings.unchecked.items()):
        log.warning(
            "session.unchecked",
            kind=handler.kind,
            reason=f"{_describe(state)} may outlive its transaction: {reason}",
            remedy=f"{_REMEDIES[state.sort]}. If the handler already does, ignore this",
        )
    code = getattr(inspect.unwrap(handler.written), "__code__", None)
    file, line = (code.co_filename, code.co_firstlineno) if code else (handler.kind, 0)
    for state in sorted(findings.left):
        text = (
            f"a transaction of {handler.kind!r} leaves {_describe(state)} in its database session. {_VARIABLE} is "
            f"off, so behind a pooler it would reach other jobs and clients. {_REMEDIES[state.sort]}"
        )
        warnings.warn_explicit(text, SessionStateWarning, file, line, handler.module, _warning_registry)


def _as_state(setting_names: set[str]) -> set[SessionState]:
    return {SessionState("setting", name) for name in setting_names}


def _describe(state: SessionState) -> str:
    return f"the {state.sort} {state.name}" if state.name else f"a session-level {state.sort}"
