"""A worker waits while the database refuses all results. A job is dead only if its own result is at fault."""

import pytest

from supervisor import handler
from supervisor.core.client.enqueueing import enqueue
from tests.support.database import Database
from tests.support.inside import worker
from tests.support.waiting import wait_until_async


@handler("o.sum", result_for=3600)
async def add(a: int, b: int) -> int:
    return a + b


@handler("o.fails")
async def fails() -> None:
    raise RuntimeError("its own words")


def refuse(db: Database, table: str, when: str, sqlstate: str) -> None:
    """Have the server refuse such writes with *sqlstate*, as it does for a shortage."""
    db.execute(
        f"create function refuse() returns trigger language plpgsql as "
        f"$$ begin raise exception 'no room left' using errcode = '{sqlstate}'; end $$"
    )
    db.execute(f"create trigger refuse before {when} execute function refuse()".replace("TABLE", table))


@pytest.mark.parametrize("sqlstate", ["53100", "53200", "53400", "58030", "42501"])
async def test_a_shortage_of_the_server_costs_no_result(db: Database, sqlstate: str) -> None:
    """Successful runs keep their results until the server can store them."""
    refuse(db, "supervisor.result", "insert on TABLE for each row", sqlstate)
    async with worker(db.conninfo) as one:
        conn = db.connect()
        jobs = [enqueue(conn, "o.sum", {"a": 1, "b": number}).id for number in range(4)]
        one.claim_loop.wake()
        await wait_until_async(lambda: one.claim_loop.unstored_count == 4 and one.claim_loop._failures >= 3)
        assert db.statuses() == {"running": 4}
        db.execute("drop trigger refuse on supervisor.result")
        await wait_until_async(lambda: db.statuses() == {"done": 4})
        assert db.rows("select job_id, value from supervisor.result order by 1") == [
            (job, 1 + number) for number, job in enumerate(jobs)
        ]


async def test_a_failure_keeps_its_message_through_a_resource_shortage(db: Database) -> None:
    refuse(db, "supervisor.job", "delete on TABLE for each row", "53200")
    async with worker(db.conninfo) as one:
        enqueue(db.connect(), "o.fails", max_attempts=1)
        one.claim_loop.wake()
        await wait_until_async(lambda: one.claim_loop._failures >= 2)
        db.execute("drop trigger refuse on supervisor.job")
        await wait_until_async(lambda: db.statuses() == {"dead": 1})
        assert "its own words" in db.value("select last_error from supervisor.jobs")


async def test_a_value_that_can_never_be_stored_ends_its_job(db: Database) -> None:
    refuse(db, "supervisor.result", "insert on TABLE for each row when (new.value = '13'::jsonb)", "22003")
    async with worker(db.conninfo) as one:
        for number in range(11, 14):
            enqueue(db.connect(), "o.sum", {"a": 0, "b": number})
        one.claim_loop.wake()
        await wait_until_async(lambda: db.statuses() == {"done": 2, "dead": 1})
        assert "could not store the handler's result (22003)" in db.value(
            "select last_error from supervisor.jobs where status = 'dead'"
        )
