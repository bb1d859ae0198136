"""The rounds of a canary whose jobs do not simply end. Elsewhere: the command (tests/e2e/test_rehearsal.py)."""

import pytest

from supervisor.adapters.psycopg import PsycopgAdapter
from supervisor.client.canary import Canary
from tests.support.database import Database
from tests.support.jobs import dead
from tests.support.queue import Holder


def test_a_job_that_fails_after_a_wait_stops_the_next_round(db: Database) -> None:
    canary, holder, adapter = (
        Canary([dead(db, "mail")[0] for _ in range(10)], 0.1),
        Holder(db),
        PsycopgAdapter(db.connect()),
    )
    adapter.run(canary.go_on(db.schema))
    [first] = holder.claim().jobs
    holder.settle(first, "snoozed", delay_s=3600.0)
    adapter.run(canary.go_on(db.schema))
    holder.settle(holder.claim(limit=2).jobs, "snoozed", delay_s=3600.0)
    db.execute("select supervisor.bury(%s, 'dead', 'attempts')", [first.id])
    adapter.run(canary.go_on(db.schema))
    assert canary.text == "3 of 10 retried: 2 went well, 1 failed again. Stopped: 7 jobs stay dead"


def test_a_round_that_does_not_move_says_where_to_look(db: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("supervisor.client.canary._STILL_S", 0.0)
    canary = Canary([dead(db, "mail")[0]], 1.0)
    PsycopgAdapter(db.connect()).run(canary.go_on(db.schema))
    assert "`supervisor status` shows" in canary.text
