"""Makes a migrated database look as it does after a year in production.

    age(conn, YEAR.scaled(0.01))

Always true: the rows are at rest. A service with the settings KEEP runs none of the jobs and removes none of the rows.
The jobs have the ids from 1 to `Size.last_id`, and their kinds, queues and keys begin with "aged".

Elsewhere: the rows (ageing.sql).
"""

from dataclasses import asdict, dataclass
from pathlib import Path
from string import Template
from typing import Any, Final

import psycopg

from supervisor.core.db.statements import DEFAULT_SCHEMA, render

KEEP: Final = dict.fromkeys(("keep_history_days", "keep_dead_days", "keep_sent_days", "keep_inbox_days"), 400)


@dataclass(frozen=True, slots=True)
class Size:
    """How much a database has.

    Attributes:
        days: Partitions of the history, and of published events.
        done, dead: Ended jobs. One in ten of *dead* is cancelled.
        waiting: Queued jobs, evenly spread over eight ways to wait.
        keys: Tags, and keys of each sort. Also the rows of each other table that grows, such as results and logs.
    """

    days: int
    done: int
    dead: int
    waiting: int
    keys: int
    queues: int
    schedules: int

    @property
    def last_id(self) -> int:
        """The highest id of a job."""
        return self.done + self.dead + self.waiting

    def scaled(self, share: float, days: int | None = None) -> Size:
        """*share* of the rows, in as many days unless *days* is given."""
        rows = {name: max(1, round(count * share)) for name, count in asdict(self).items()}
        return Size(**rows | {"days": days or self.days})


YEAR: Final = Size(365, 20_000_000, 1_000_000, 1_000_000, 100_000, 1_000, 1_000)


def age(conn: psycopg.Connection[Any], size: Size) -> None:
    """Add the rows. *conn* is in autocommit. Statistics stay as they are."""
    script = Template(Path(__file__).with_suffix(".sql").read_text()).substitute(
        asdict(size), ended=size.done + size.dead, every=(size.done + size.dead) // size.dead, last=size.last_id
    )
    for part in render(script, DEFAULT_SCHEMA).split("\n\n"):
        conn.execute(part.encode())
