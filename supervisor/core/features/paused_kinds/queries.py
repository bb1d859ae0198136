"""The SQL statements for paused kinds."""

from datetime import datetime
from typing import Final, NamedTuple

from supervisor.core.adapters.operation import Operation
from supervisor.core.adapters.psycopg import PsycopgAdapter
from supervisor.core.db.fetch import rows_sync
from supervisor.core.db.sending import ask
from supervisor.core.runtime.formatting import count, format_duration
lazy from supervisor.core.model.connections import SyncConn

_MAX_COUNTED_JOBS: Final = 10_000


class PausedKind(NamedTuple):
    """A paused kind, as returned by `paused_kinds`.

    Attributes:
        kind: The name of the kind.
        paused_at: When the kind was paused.
        paused_by: Who paused the kind.
        waiting: The number of due jobs that supervisors have set aside so far. Counting stops at 10,000.
        age_s: How long the kind has been paused, in seconds.
    """

    kind: str
    paused_at: datetime
    paused_by: str
    waiting: int
    age_s: float

    @property
    def words(self) -> str:
        """A two-sentence description of the pause and the number of waiting jobs, for display."""
        jobs = f"{'At least ' if self.waiting >= _MAX_COUNTED_JOBS else ''}{count(self.waiting)}"
        state = f"Kind {self.kind} was paused by {self.paused_by} {format_duration(self.age_s)} ago"
        return f"{state}. {jobs} {'job is' if self.waiting == 1 else 'jobs are'} waiting."


def change(schema: str, function: str, /, **arguments: object) -> Operation[bool]:
    """Call `pause_kind` or `resume_kind`, and return whether that changed anything."""
    [row] = yield from ask(schema, function, **arguments)
    return bool(row[0])


def has_handler(conn: SyncConn, schema: str, kind: str) -> bool | None:
    """Whether a running supervisor has a handler for *kind*. None if no supervisor with handlers is running."""
    [(kinds,)] = rows_sync(conn, schema, "running_kinds")
    return kind in kinds if kinds else None


def list_paused_kinds(schema: str) -> Operation[list[PausedKind]]:
    """List the paused kinds."""
    rows = yield from ask(schema, "paused_kinds")
    return [PausedKind(row[0], datetime.fromisoformat(row[1]), *row[2:]) for row in rows]


def paused(conn: SyncConn, schema: str) -> list[PausedKind]:
    """Run `list_paused_kinds` on one of our own connections."""
    return PsycopgAdapter(conn).run(list_paused_kinds(schema))
