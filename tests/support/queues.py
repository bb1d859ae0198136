"""Settings of queues, set and counted as a supervisor does it, for tests that talk to the database alone."""

from supervisor.core.features.queue_limits import queries as queues_sql
from supervisor.core.features.queue_limits.queries import QueueSettings
from tests.support.database import Database


def settings(db: Database) -> list[QueueSettings]:
    """Every queue that has settings."""
    with db.connect() as conn:
        return queues_sql.settings(conn, db.schema)


def limit(db: Database, most: int, queue: str = "q") -> None:
    """Set a limit and count what runs."""
    db.rows("select supervisor.set_queue(%s, max_running => %s)", [queue, most])
    count(db)


def count(db: Database) -> list[bool]:
    """Count the running jobs of each uncounted queue with a limit. Return the result of `counted` for each."""
    return [counted(db, one) for one in settings(db) if one.max_running and not one.counted]


def counted(db: Database, queue: QueueSettings) -> bool:
    """Count the running jobs of *queue* for its limit. Return whether the count was still needed."""
    counting = queues_sql.Counting(queue)
    with db.connect() as conn:
        while (done := counting.step(conn, db.schema)) is None:
            pass
    return done
