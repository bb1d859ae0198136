"""Logs of runs, stored without a service."""

from collections.abc import Sequence

from supervisor.core.features.job_logs.model import Excerpt
from tests.support.database import Database


def store_log(db: Database, job_id: int, messages: Sequence[str], *, attempt: int = 1, for_s: float = 3600) -> None:
    """Store *messages* as the log of one run. Its token is its attempt."""
    excerpt = Excerpt()
    for message in messages:
        excerpt.add({"level": "info", "logger": "shop", "event": message})
    logged, lines = excerpt.text()
    db.execute(
        "select supervisor.store_logs('shop/0', %s, 20, %s::bigint[], %s::bigint[], %s::int[], %s::bigint[], %s)",
        (for_s, [job_id], [attempt], [attempt], [logged], [lines]),
    )
