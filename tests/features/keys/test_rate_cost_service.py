"""job.spent in running services: it counts for the rate of the key, however the run ends.

Elsewhere: what it does to the next starts (test_rate_cost_sql.py).
"""

from collections.abc import Callable

import pytest

from supervisor import enqueue
from tests.support.database import Database
from tests.support.service import Service

pytestmark = pytest.mark.slow

KINDS = ("c.done", "c.done_sync", "c.result", "c.fail", "c.transaction", "c.transaction_sync")


def test_the_reported_cost_of_a_run_is_charged_to_its_key(db: Database, service: Callable[..., Service]) -> None:
    service(processes=1, handlers="tests.features.keys.cost_handlers")
    conn = db.connect()
    enqueue(conn, "c.done", {"cost": 5})  # it has no key, so there is nothing to count
    for kind in KINDS:
        enqueue(conn, kind, {"cost": 30_000}, rate_key=kind, rate_limit=100_000, rate_period=60, rate_cost=1_500)
    db.wait_for("select count(*)::int from supervisor.jobs where status in ('done', 'dead')", len(KINDS) + 1)
    assert db.rows("select key, cost from supervisor.rate_owed order by key") == [
        (kind, 28_500) for kind in sorted(KINDS)
    ]
    next_up = enqueue(conn, "c.done", {"cost": 1}, rate_key="c.done", rate_limit=100_000, rate_period=60, rate_cost=1)
    db.wait_for(
        "select count(*)::int from supervisor.gate_note where key = 'c.done' and at > now() + interval '5 s'", 1
    )
    assert db.value("select waits_for from supervisor.jobs where id = %s", [next_up.id]) == "rate"
