"""`drain(ahead=...)` skips the pauses of jobs that wait for a dependency, and runs none of them twice in one call."""

import sys
import time
from datetime import timedelta
from typing import Any

import psycopg
import pytest

from supervisor import Job, Unavailable, enqueue, handler, workflow
from supervisor.core.db.schema.constants import PAUSED_PREFIX
from supervisor.needs import close_need, open_need
from supervisor.testing import drain, survives
from tests.db.shared import shares_db
from tests.support.database import Database

pytestmark = shares_db

DAY = timedelta(days=1)


@pytest.fixture
def conn(shop: Database) -> psycopg.Connection[Any]:
    return shop.connect(autocommit=False)


@pytest.mark.parametrize("outage", ["error", "retry_after", "closed", "step"])
def test_each_drain_runs_a_waiting_job_once(conn: psycopg.Connection[Any], outage: str) -> None:
    is_down = True

    def call_bank() -> None:
        if is_down:
            raise Unavailable("bank", retry_after=600) if outage == "retry_after" else ConnectionError()

    @workflow("drained.order", needs="bank")
    def order(job: Job) -> None:
        job.step("charge", call_bank)

    charge = order if outage == "step" else handler("drained.charge", needs="bank")(call_bank)
    if outage == "closed":
        close_need(conn, "bank")
    charge.enqueue(conn)

    for _ in range(8):
        assert [ran.event for ran in drain(conn, ahead=DAY)] == ["unavailable"]
    is_down = False

    assert [ran.status for ran in drain(conn, ahead=DAY)] == ["done"]


def test_an_unavailable_dependency_gets_one_probe_in_each_call(conn: psycopg.Connection[Any]) -> None:
    is_down = True

    @handler("drained.probed", needs="bank")
    def probed() -> None:
        if is_down:
            raise ConnectionError

    for _ in range(4):
        probed.enqueue(conn)
    assert len(drain(conn, ahead=DAY)) == 4
    # Three failures count as an outage only after a second.
    conn.execute("update supervisor.need_job set began_at = began_at - interval '2 seconds'")

    assert [len(drain(conn, ahead=DAY)) for _ in range(5)] == [1] * 5
    is_down = False
    open_need(conn, "bank")
    assert [ran.status for ran in drain(conn, ahead=DAY)] == ["done"] * 4


@pytest.mark.parametrize(("jobs", "retry_after"), [(1, None), (1, 600), (2, None), (4, None)])
def test_a_loop_of_drains_ends_in_an_outage_that_lasts(
    conn: psycopg.Connection[Any], jobs: int, retry_after: int | None
) -> None:
    is_down = True

    @handler("drained.looped", needs="bank")
    def looped() -> None:
        if is_down:
            raise Unavailable("bank", retry_after=retry_after)

    for _ in range(jobs):
        looped.enqueue(conn)

    assert not all(drain(conn, ahead=DAY) for _ in range(250))
    is_down = False
    assert {ran.status for ran in drain(conn, ahead=DAY)} == {"done"}


def test_the_rank_of_a_paused_job_is_not_taken_for_a_long_outage(conn: psycopg.Connection[Any]) -> None:
    paused = enqueue(conn, "drained.paused", in_=3 * DAY)
    conn.execute(
        "insert into supervisor.need_job (job_id, need, waits, since, tries) values (%s, %s, true, now(), 300)",
        [paused.id, PAUSED_PREFIX + "drained.paused"],
    )

    drain(conn, ahead=DAY)

    assert conn.execute("select tries from supervisor.need_job").fetchall() == [(300,)]


def test_a_failed_job_does_not_run_again_while_a_slow_one_outlasts_its_pause(conn: psycopg.Connection[Any]) -> None:
    @handler("drained.failing", needs="bank")
    def failing() -> None:
        raise ConnectionError

    @handler("drained.slow")
    def slow() -> None:
        time.sleep(1.2)  # the first pause is a second

    failing.enqueue(conn)
    slow.enqueue(conn)

    assert [ran.kind for ran in drain(conn, ahead=DAY)] == ["drained.failing", "drained.slow"]


def test_a_pause_that_the_provider_asks_for_must_be_covered_by_one_call(conn: psycopg.Connection[Any]) -> None:
    @handler("drained.limited", needs="bank")
    def limited() -> None:
        raise Unavailable("bank", retry_after=5400)

    limited.enqueue(conn)

    assert [len(drain(conn, ahead=ahead)) for ahead in (0, 3600, 3600, 5400)] == [1, 0, 0, 1]


def test_the_first_job_of_an_ordering_key_does_not_block_it_forever(conn: psycopg.Connection[Any]) -> None:
    @handler("drained.ordered", needs="hook", ordering_key="hook", max_attempts=1)
    def deliver(event: int) -> None:
        if event == 1:
            raise ConnectionError

    deliver.enqueue_many(conn, [{"event": 1}, {"event": 2}])

    days = [[ran.status for ran in drain(conn, ahead=days * 86_400)] for days in (0, 2, 2)]

    assert days == [["queued"], ["queued"], ["dead", "done"]]


def test_survives_lets_an_outage_pass(conn: psycopg.Connection[Any]) -> None:
    calls: list[None] = []

    @handler("drained.recovering", needs="bank")
    def recovering() -> None:
        calls.append(None)
        if len(calls) <= 3:
            raise ConnectionError

    survives(conn, recovering.new_job(), reset=calls.clear, state=lambda: len(calls) > 3)

    assert len(calls) > 3


def test_survives_gives_up_on_an_outage_that_never_ends(conn: psycopg.Connection[Any]) -> None:
    @handler("drained.lasting", needs="bank")
    def lasting() -> None:
        raise ConnectionError("no route to the bank")

    with pytest.raises(AssertionError, match=r"never ends: a dependency stays unavailable.*no route to the bank"):
        survives(conn, lasting.new_job())


def test_survives_lets_many_jobs_wait_for_their_dependencies_once(conn: psycopg.Connection[Any], monkeypatch) -> None:
    monkeypatch.setattr(sys.modules[survives.__module__], "MAX_OUTAGE_RUNS", 2)
    failed: set[int] = set()

    @handler("drained.tenant_mail", needs="smtp:{tenant}")
    def mail(tenant: int) -> None:
        if tenant not in failed:
            failed.add(tenant)
            raise ConnectionError

    @workflow("drained.newsletter")
    def newsletter(job: Job) -> None:
        job.gather("all", [mail.new_job(tenant) for tenant in range(3)])

    assert survives(conn, newsletter.new_job(), reset=failed.clear)


async def test_an_outage_passes_with_asyncpg(open_async: Any, shop: Database) -> None:
    @handler("drained.asyncpg", needs="bank")
    async def failing() -> None:
        raise ConnectionError

    async with open_async.asyncpg() as conn:
        block = conn.transaction()
        await block.start()
        await failing.enqueue(conn)
        assert [len(await drain(conn, ahead=DAY)) for _ in range(4)] == [1] * 4
        await block.rollback()
