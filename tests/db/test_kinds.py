"""What handlers declare counts for jobs that are added by the name of their kind, from SQL and from Python."""

from typing import Any

import psycopg
import pytest
from psycopg.rows import dict_row

from supervisor import NewJob, enqueue, enqueue_batch, enqueue_many, handler
from supervisor.core.client.enqueueing import COPY_ABOVE
from tests.db.shared import shares_db
from tests.support.database import Database
from tests.support.declarations import USUAL, declare

pytestmark = shares_db

MAIL = {"queue": "mail", "priority": -5, "max_attempts": 5, "max_crashes": 1}


def stored(db: Database, where: str = "true") -> list[dict[str, Any]]:
    with psycopg.connect(db.conninfo, row_factory=dict_row) as conn:
        query = f"select queue, priority, max_attempts, max_crashes from supervisor.job where {where} order by id"
        return conn.execute(query.encode()).fetchall()


def test_a_job_added_by_name_gets_its_handlers_options(db: Database) -> None:
    declare(db, {"mail": MAIL, "plain": {}})
    db.execute("select from supervisor.enqueue('mail')")
    db.execute("select from supervisor.enqueue('mail', queue => 'fast', max_attempts => 1)")
    db.execute("select from supervisor.enqueue('plain')")
    db.execute("select from supervisor.enqueue('unheard.of')")
    assert stored(db) == [MAIL, {**MAIL, "queue": "fast", "max_attempts": 1}, USUAL, USUAL]


@pytest.mark.parametrize("count", [3, COPY_ABOVE + 1])
def test_bulk_enqueues_and_batches_by_name_get_the_handlers_options(db: Database, count: int) -> None:
    declare(db, {"mail": MAIL})
    jobs = [NewJob("mail"), NewJob("mail", max_attempts=20), NewJob("other"), *[NewJob("mail")] * (count - 3)]
    with psycopg.connect(db.conninfo) as conn:
        enqueue(conn, "mail")
        enqueue_many(conn, jobs)
        enqueue_batch(conn, [], NewJob("mail"))
    expected = [MAIL, MAIL, {**MAIL, "max_attempts": 20}, USUAL, *[MAIL] * (count - 3), MAIL]
    assert stored(db) == expected


def test_an_explicit_option_is_kept_even_if_it_equals_the_default(db: Database) -> None:
    declare(db, {"mail": MAIL, "here": MAIL})

    @handler("here", max_attempts=7)
    async def here() -> None: ...

    with psycopg.connect(db.conninfo) as conn:
        enqueue(conn, "mail", queue="default", priority=0, max_attempts=20)
        here.enqueue(conn)  # this process knows its handler better than the database does
        here.at(queue="default").enqueue(conn)
        enqueue_many(conn, [here.new_job()] * (COPY_ABOVE + 1))
    own = {**USUAL, "max_attempts": 7}
    assert stored(db) == [{**USUAL, "max_crashes": 1}, *[own] * (COPY_ABOVE + 3)]


@pytest.mark.parametrize("count", [2, COPY_ABOVE + 1])
def test_declared_keys_and_their_limits_apply_to_jobs_added_by_name(db: Database, count: int) -> None:
    declare(db, {
        "one": {"unique_key": "one", "unique_for": 60},
        "few": {"concurrency_limit": 2, "rate_limit": 5, "rate_period": 60},
        "each": {"ordering_key": "line", "on_dead": "hold"},
    })  # fmt: skip
    with psycopg.connect(db.conninfo) as conn:
        first = enqueue(conn, "one")
        assert enqueue(conn, "one") == (first.id, False)
        assert enqueue_many(conn, [NewJob("one")] * count) == [(first.id, False)] * count
        enqueue(conn, "few")
        conn.execute("select from supervisor.enqueue('few', concurrency_key => 'tenant 7')")
        conn.execute("""select supervisor.enqueue_many('[{"kind": "few", "concurrency_key": "tenant 7"}]')""")
        enqueue_many(conn, [NewJob("each")])
    gates = "ordering_key, ordering_hold, concurrency_key, concurrency_limit, rate_key"
    assert db.rows(f"select {gates} from supervisor.gated order by job_id") == [
        (None, False, "tenant 7", 2, None),
        (None, False, "tenant 7", 2, None),
        ("line", True, None, None, None),
    ]


def test_the_newest_set_of_handlers_counts_and_one_that_is_rolled_back_counts_again(db: Database) -> None:
    old, new = {"mail": {"queue": "old"}, "gone": {}}, {"mail": {"queue": "new"}, "added": {}}

    def queue() -> str:
        db.execute("select from supervisor.enqueue('mail')")
        return stored(db)[-1]["queue"]

    assert declare(db, old) == []
    assert queue() == "old"
    assert declare(db, new) == ["gone"]
    assert declare(db, old) == ["added"]  # its supervisors repeat this during the deploy
    assert queue() == "new"
    db.execute("update supervisor.handler_version set expires_at = clock_timestamp() where kinds ? 'added'")
    assert declare(db, old) == []
    assert queue() == "old"
    db.execute("update supervisor.handler_version set expires_at = clock_timestamp() - interval '1 day'")
    assert queue() == "old"  # also while no supervisor runs
    declare(db, {"mail": {}})
    assert queue() == "default"
