"""Names the jobs and keys that maintenance skips for a while, because it has failed on them.

The log, `jobs show`, the doctor and the metrics all use these names.

Elsewhere: when an item is set aside (db/maintenance_task.py), and for how long (schema/functions/044_set_aside.sql).
"""

from collections.abc import Iterable, Mapping
from typing import Any, Final, NamedTuple

from psycopg import AsyncConnection, Connection

from supervisor.core.db.fetch import FetchedRow, rows, rows_sync
from supervisor.core.db.schema.constants import GATES, NON_GATE_TIMERS, STEP_TIMER_PREFIXES
from supervisor.core.runtime.formatting import format_duration

_TIMER_TYPES: Final = {number: name for name, number in (GATES | NON_GATE_TIMERS).items()}
_KEY_COLUMNS: Final = {"order": "ordering_key", "concurrency": "concurrency_key", "rate": "rate_key"}


class SetAsideItem(NamedTuple):
    """A job or key that is set aside.

    Attributes:
        name: Its name, such as "job 7" or "rate api".
        blocks: Whether jobs wait because of it. Otherwise it is a dead job that could not be deleted.
        pause_s: The length of its current pause.
        left_s: The rest of that pause. 0: it is about to be tried again.
    """

    name: str
    blocks: bool
    pause_s: float
    left_s: float

    @property
    def words(self) -> str:
        """Its name and when it is tried again."""
        return f"{self.name} (next attempt {f'in {format_duration(self.left_s)}' if self.left_s else 'now'})"


def timer_name(gate: int, key: str) -> str:
    """The name of the job, key, signal or dependency that a timer checks."""
    name = _TIMER_TYPES[gate]
    if name == "step":
        return f"{'signal' if key.startswith(STEP_TIMER_PREFIXES['signal']) else 'job'} {key[2:]}"
    return f"job {key.partition(':')[0]}" if name in ("parents", "start", "turn") else f"{name} {key}"


def from_rows(item_rows: Iterable[FetchedRow]) -> list[SetAsideItem]:
    """Turn the rows of the statement items_set_aside into items."""
    items = []
    for task, item, pause_s, left_s in item_rows:
        gate, _, key = item.partition(" ")
        name = timer_name(int(gate), key) if task == "gates" else f"job {item}"
        items.append(SetAsideItem(name, task == "gates", pause_s, left_s))
    return items


async def items(conn: AsyncConnection, schema: str) -> list[SetAsideItem]:
    """The items that are set aside, those with the longest pause first."""
    return from_rows(await rows(conn, schema, "items_set_aside"))


def of_job(conn: Connection, schema: str, job: Mapping[str, Any], signals: Iterable[str]) -> list[SetAsideItem]:
    """The items that hold back *job*, a row of the view `jobs`, which waits for *signals*."""
    names = {f"job {job['id']}", f"need {job['need']}", *(f"signal {signal}" for signal in signals)}
    if (gate := job["waits_for"]) in _KEY_COLUMNS:
        names.add(f"{gate} {job[_KEY_COLUMNS[gate]]}")
    return [item for item in from_rows(rows_sync(conn, schema, "items_set_aside")) if item.name in names]
