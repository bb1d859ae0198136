"""Jobs that must start in time: what each way of adding them stores, and which of them expire.

Elsewhere: running services (tests/features/deadlines/test_start_within_service.py).
"""

import json
from datetime import UTC, datetime, timedelta

from supervisor import NewJob, enqueue, enqueue_batch, enqueue_many, handler
from supervisor.core.db.statements import statement
from tests.support.database import Database
from tests.support.gates import bring_notes, look
from tests.support.queue import Holder, expire, reap, stored, sweep

HOUR = timedelta(hours=1)
LEFT = (
    "select round(extract(epoch from start_by - case when run_at < '9999-01-01+00' then run_at else (select due_at"
    " from supervisor.gated where job_id = id) end)::numeric, 3)::float8 from supervisor.job where id = %s"
)


def late(db: Database, *ids: int) -> None:
    """As if the time of these jobs had passed."""
    db.execute("update supervisor.job set start_by = now() - interval '1 ms' where id = any (%s)", [list(ids)])
    bring_notes(db)


def test_every_way_of_adding_a_job_stores_its_time(db: Database) -> None:
    @handler("t.within", start_within=60)
    def within() -> None: ...

    conn = db.connect()
    soon = {"start_within": 60}
    keyed = {"kind": "k", "unique_key": "u", "start_within": 60}
    ids = [
        within.enqueue(conn).id,
        within.at(in_=3600).enqueue(conn).id,
        enqueue(conn, "k", start_within=timedelta(minutes=1), run_at=datetime.now(UTC) + HOUR).id,
        enqueue(conn, "k", ordering_key="o", in_=3600, **soon).id,
        enqueue_many(conn, [NewJob("k"), NewJob("k", **soon)])[1].id,
        enqueue_batch(conn, [NewJob("k")], NewJob("k", **soon)).then.id,
        *[row[0] for row in conn.execute("select id from supervisor.enqueue('k', start_within => '1 minute')")],
        *[row[0] for row in conn.execute("select id from supervisor.enqueue_many(%s)", [json.dumps([keyed])])],
    ]
    assert [db.value(LEFT, [one]) for one in ids] == [60.0] * 8
    assert db.value("select count(*) from supervisor.job where start_by is null") == 2
    # What a service has declared counts for jobs that are added by name.
    conn.execute("insert into supervisor.handler values ('t.within', %s)", [json.dumps(within.declared)])
    assert db.value(LEFT, [enqueue(conn, "t.within").id]) == 60
    # A job that is replaced is another job.
    [found] = conn.execute("select id, created from supervisor.enqueue('k', unique_key => 'u')").fetchall()
    assert found == (ids[-1], False)
    assert db.value(LEFT, [ids[-1]]) == 60
    enqueue(conn, "k", unique_key="u", on_conflict="replace")
    assert db.value(LEFT, [ids[-1]]) is None
    enqueue(conn, "k", unique_key="u", on_conflict="replace", start_within=5)
    assert db.value(LEFT, [ids[-1]]) == 5


def test_an_expired_job_is_cancelled_wherever_it_waits(db: Database) -> None:
    conn = db.connect()
    first = enqueue(conn, "k", ordering_key="o").id
    waits = enqueue(conn, "turn", ordering_key="o", start_within=60, unique_key="u").id
    paused = enqueue(conn, "paused", queue="q", start_within=60).id
    in_time = enqueue(conn, "k", queue="q", start_within=60).id
    child = enqueue(conn, "k", after=[paused], after_failed="cancel").id
    look(conn)
    late(db, waits, paused)
    assert look(conn).expired == [["default", "turn"], ["q", "paused"]]
    bring_notes(db)
    look(conn)
    states = {one: stored(db, one)["status"] for one in (first, waits, paused, in_time, child)}
    assert list(states.values()) == ["queued", "cancelled", "cancelled", "queued", "cancelled"]
    row = stored(db, waits)
    assert (row["reason"], row["attempts"], row["errors"][-1]["event"]) == ("expired", 0, "expired")
    assert row["last_error"].startswith("expired: it had to start by 20")
    assert enqueue(conn, "k", unique_key="u").created
    # An operator wants it to run after all, so it has no deadline any more.
    db.rows("select supervisor.retry_job(%s)", [[paused]])
    assert db.value("select start_by from supervisor.job where id = %s", [paused]) is None


def test_a_claim_says_that_it_is_too_late_and_only_the_first_start_counts(db: Database) -> None:
    worker = Holder(db)
    conn = db.connect()
    ids = [enqueue(conn, "k", timeout=5, start_within=60).id for _ in range(4)]
    late(db, ids[0])

    def timeouts() -> list[float | None]:
        """What work() answers about each job, beside what `Held` has."""
        parameters = {
            "session": worker.session, "ids": "{}", "claims": "{}", "took": "{}", "keep": 1, "queues": "{default}",
            "priorities": "{0}", "mark_at": "{epoch}", "mark_id": "{0}", "limit": 9, "lookback_s": 0, "hands": 9,
            "tids": None, "slots": 9, "foreign": "{}", "running": "{}", "backlog": None, "since": None,
        }  # fmt: skip
        rows = worker.conn.execute(statement("work", "supervisor"), parameters).fetchall()
        return [row[10] for row in rows[:-1]]

    assert timeouts() == [0, 5, 5, 5]
    jobs = db.rows("select id, claims from supervisor.job order by id")
    for (job, token), event in zip(jobs, ("expired", "released", "failed", "snoozed"), strict=True):
        db.rows(
            "select supervisor.settle(%s, array[%s::bigint], array[%s::bigint], array[%s], '{null}', '{null}', '{0}',"
            " '{0}', '{0}', 1, 60)",
            [worker.session, job, token, event],
        )
    assert stored(db, ids[0])["reason"] == "expired"
    kept = [db.value("select start_by is not null from supervisor.job where id = %s", [one]) for one in ids[1:]]
    assert kept == [True, False, False]
    # The note of the released job was taken while it was claimed: it has left another one.
    db.execute("delete from supervisor.gate_note where key = %s and at < now() + interval '50 s'", [str(ids[1])])
    late(db, ids[1])
    assert look(conn).expired == [["default", "k"]]


def test_rescheduling_moves_the_start_deadline_too(db: Database) -> None:
    conn = db.connect()
    plain = enqueue(conn, "k", start_within=60).id
    gated = enqueue(conn, "k", start_within=60, ordering_key="o", in_=600).id
    db.rows("select supervisor.reschedule_job(%s, p_delay => '1 hour')", [[plain, gated]])
    assert [db.value(LEFT, [one]) for one in (plain, gated)] == [60, 60]
    assert db.value("select min(start_by) > now() + interval '1 hour' from supervisor.job")


def test_a_job_that_was_claimed_too_late_keeps_its_deadline_if_its_machine_is_lost(db: Database) -> None:
    worker, conn = Holder(db), db.connect()
    ids = [enqueue(conn, "k", start_within=60).id for _ in range(2)]
    late(db, ids[0])
    worker.claim(2)

    expire(db, worker.session)
    reap(conn)
    sweep(conn)

    found = db.rows("select lease, start_by is not null from supervisor.job order by id")
    assert found == [(None, True), (None, False)]
