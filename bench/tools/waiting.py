"""Jobs that wait in a step for a signal that never comes. Benches use them to measure what waiting jobs cost."""

from typing import Final

import psycopg

from bench.tools.ground import until
from bench.tools.jobs import wait
from bench.tools.service import BenchService

_DEADLINE_S: Final = 600.0


def let_wait(url: str, count: int) -> None:
    """Add *count* jobs, and run a service until all of them wait."""
    with (
        psycopg.connect(url, autocommit=True) as conn,
        BenchService(url, concurrency=100) as service,
    ):
        wait.enqueue_many(conn, [{"n": n} for n in range(count)])
        # The last ones leave their worker a moment after their step is stored.
        left = f"select count(*) = {count:d} from supervisor.job where run_at > now() and lease is null"
        until(conn, service, left, _DEADLINE_S, 0.5)
