"""The rounds of a canary whose jobs do not simply end. Elsewhere: the command (tests/e2e/test_rehearsal.py)."""

import pytest

from supervisor.core.adapters.psycopg import PsycopgAdapter
from supervisor.core.control.canary import Canary
from supervisor.workflows.queries.steps import Wait
from tests.support.database import Database
from tests.support.jobs import dead
from tests.support.queue import Holder

NAP = Wait("nap", 1, 1, "sleep", "", None, None, 3600.0)


def test_a_job_that_fails_after_a_wait_stops_the_next_round(db: Database) -> None:
    canary, holder, adapter = (
        Canary([dead(db, "mail")[0] for _ in range(10)], 0.1),
        Holder(db),
        PsycopgAdapter(db.connect()),
    )
    adapter.run(canary.advance(db.schema))
    [first] = holder.claim().jobs
    holder.wait(first, NAP)
    adapter.run(canary.advance(db.schema))
    for job in holder.claim(limit=2).jobs:
        holder.wait(job, NAP)
    db.execute("select supervisor.bury(%s, 'dead', 'attempts')", [first.id])
    adapter.run(canary.advance(db.schema))
    assert canary.text == "3 of 10 retried: 2 succeeded, 1 failed again. Stopped: 7 jobs stay dead"


@pytest.mark.parametrize(
    ("what", "expected"),
    [
        ("snoozes", ("running", 1, 0, 0)),
        ("pauses", ("stopped", 1, 0, 1)),
        ("pauses beside a wait", ("stopped", 1, 0, 1)),
        ("is cancelled", ("stopped", 1, 0, 1)),
    ],
)
def test_a_job_that_has_not_got_through_begins_no_round(db: Database, what: str, expected: tuple[object, ...]) -> None:
    canary, holder = Canary([dead(db, "mail")[0] for _ in range(10)], 0.1), Holder(db)
    adapter = PsycopgAdapter(db.connect())
    adapter.run(canary.advance(db.schema))
    [job] = holder.claim().jobs
    if what == "pauses beside a wait":
        holder.wait(job, NAP)
    else:
        holder.settle(job, "snoozed", delay_s=3600.0)
    if what == "is cancelled":
        db.rows("select supervisor.cancel_job(%s)", [[job.id]])
    elif what != "snoozes":
        db.execute(
            "insert into supervisor.step (job_id, name, number, place, kind, state, failures)"
            " values (%s, 'charge', 1, 2, 'step', 'begun', 1)",
            [job.id],
        )
    adapter.run(canary.advance(db.schema))
    assert (canary.state, canary.retried, canary.good, canary.failed) == expected


def test_a_round_that_does_not_move_says_where_to_look(db: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("supervisor.core.control.canary._STILL_S", 0.0)
    canary = Canary([dead(db, "mail")[0]], 1.0)
    PsycopgAdapter(db.connect()).run(canary.advance(db.schema))
    assert "run `supervisor status` to see" in canary.text
