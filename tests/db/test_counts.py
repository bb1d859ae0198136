"""A count is exact or says that it is not, and a costly one is made once for all who look."""

import asyncio
import random
from unittest.mock import AsyncMock, Mock

import pytest

from supervisor.core.db.queries import depths as depths_sql
from supervisor.core.db.queries import figures
from supervisor.core.db.queries import status as status_sql
from supervisor.service.parent.reporting.database_metrics import queue_gauges
from supervisor.service.parent.reporting.metrics_refresh import MetricsRefresh
from tests.support.jobs import dead, enqueue
from tests.support.overdue import OVERDUE
from tests.support.queue import Holder
from tests.support.waiting import wait_slowly


@pytest.mark.parametrize("seed", range(4))
def test_a_count_is_exact_or_is_called_a_lower_bound(db, seed, monkeypatch):
    monkeypatch.setattr(depths_sql, "MIN_COUNTED", 3)
    rng, real = random.Random(seed), {}
    for queue in "abcde":
        real[queue] = sizes = {name: rng.choice([1, 3, 4, 12, 40]) for name in ("due", "scheduled", "waiting", "dead")}
        enqueue(db, "k", count=sizes["due"], queue=queue)
        enqueue(db, "k", count=sizes["scheduled"], queue=queue, run_at="2200-01-01T00:00:00Z")
        enqueue(db, "k", count=sizes["waiting"], queue=queue, ordering_key=queue)
        for status, jobs in (("dead", sizes["dead"]), ("cancelled", 20)):
            ids = enqueue(db, "k", count=jobs, queue=queue)
            db.execute("select supervisor.bury(unnest(%s::bigint[]), %s, 'operator')", [ids, status])
    conn = db.connect()
    for one in status_sql.depths(conn, db.schema, max_total=30):
        for name, jobs in real[one.queue].items():
            assert 0 < getattr(one, name) <= jobs
            assert getattr(one, name) == jobs or name in one.at_least
    for one in status_sql.depths(conn, db.schema, max_total=30, fresh=True):
        assert ({name: getattr(one, name) for name in real[one.queue]}, one.at_least) == (real[one.queue], [])


async def test_the_dead_jobs_of_one_queue_do_not_hide_those_of_another(db):
    db.execute(OVERDUE["dead_letter"], {"rows": depths_sql.MAX_COUNTED + 300})
    db.execute("update supervisor.dead_letter set queue = 'few' where id <= 150")
    async with await db.aconnect() as conn:
        found = await depths_sql.depths(conn, db.schema)
    assert [(one.dead, one.at_least) for one in found.queues] == [(150, []), (depths_sql.MAX_COUNTED, ["dead"])]
    assert [status for (_, status), cut in queue_gauges(found)["queue_jobs_at_least"].items() if cut] == ["dead"]


def test_running_jobs_beyond_the_limit_are_not_denied(db):
    enqueue(db, "k", count=150)
    Holder(db).claim(150)
    [one] = status_sql.depths(db.connect(), db.schema, max_total=100)
    assert (one.running, one.at_least) == (100, ["running"])


@pytest.mark.parametrize(
    "figure", [figures.DEPTHS, figures.GATES, figures.OUTBOX, figures.FAILURES], ids=lambda one: one.name
)
async def test_one_supervisor_counts_and_the_others_use_its_result(db, figure, monkeypatch):
    monkeypatch.setattr(figures, "COSTLY_ROWS", 0)
    dead(db, "k")
    async with await db.aconnect() as conn:
        counted = await figure.count(conn, db.schema)
        await figure.update_cache(conn, db.schema, counted, 60)
        db.execute("update supervisor.figure set turn_at = now() - interval '1 hour'")
        answers = [await figure.read_cached_or_claim_refresh(conn, db.schema, 600) for _ in range(3)]
    assert [one and one[0] for one in answers] == [None, counted, counted]
    assert figure.read_cached(db.connect(), db.schema)[0] == counted
    db.execute("update supervisor.figure set good_until = now()")
    assert figure.read_cached(db.connect(), db.schema) is None
    db.execute("update supervisor.figure set good_until = 'infinity', value = '7'")
    assert figure.read_cached(db.connect(), db.schema) is None


def test_supervisors_share_one_count_until_counting_is_cheap(db, service):
    jobs, conn = figures.COSTLY_ROWS, db.connect()
    enqueue(db, "k", count=jobs, queue="bulk")
    db.execute("select supervisor.discover()")
    settings = {"processes": 1, "queues": "default"}
    service(**settings, watch_every_s=3600, health_port="off")
    db.wait_for("select count(*) from supervisor.figure where name = 'depths'", 1, 30)
    db.execute("delete from supervisor.job where id > 5")

    def bulk(**how):
        one = status_sql.depths(conn, db.schema, **how)[0]
        return one.due, one.counted_s_ago is not None

    assert (bulk(), bulk(fresh=True)) == ((jobs, True), (5, False))
    second = service(**settings, watch_every_s=3600, health_port="auto")
    wait_slowly(lambda: second.metric("supervisor_queue_jobs", status="due") == jobs, 30, "it shows the same")
    service(**settings, watch_every_s=0.2)
    wait_slowly(lambda: bulk() == (5, False), 30, "the figure is gone")


@pytest.mark.parametrize(("own", "hasty"), [("0", "2s"), ("1501ms", "751ms"), ("1s", "500ms"), ("5min", "2s")])
def test_a_count_gives_up_before_the_timeout_of_its_session(db, own, hasty):
    with (conn := db.connect()).transaction():
        conn.execute("select set_config('statement_timeout', %s, true)", [own])
        assert conn.execute(depths_sql.plans_with_timeout()).fetchone()[-1] == hasty


@pytest.mark.parametrize(("listed", "resting"), [(False, False), (False, True), (True, True)])
async def test_at_rest_only_a_supervisor_with_metrics_counts(listed, resting):
    periodic, idle = AsyncMock(), Mock(is_idle=resting, wait=AsyncMock(side_effect=asyncio.CancelledError))
    parts = {"periodic": periodic, "facts": Mock(), "tally": Mock(), "serves_metrics": listed, "idle": idle}
    with pytest.raises(asyncio.CancelledError):
        await MetricsRefresh(Mock(), Mock(watch_every_s=5), **parts).run()
    assert any("watch" in call.args for call in periodic.run.call_args_list) == (listed or not resting)


async def test_a_count_that_gives_up_spoils_no_other(db):
    enqueue(db, "k", count=3)
    Holder(db).claim(1)
    db.execute("select supervisor.discover()")
    db.connect(autocommit=False).execute("lock table supervisor.dead_letter")
    async with await db.aconnect() as conn:
        [one] = (await depths_sql.depths(conn, db.schema)).queues
    assert (one.due, one.running, one.waiting, one.at_least) == (2, 1, 0, ["dead"])
