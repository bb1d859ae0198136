"""The size of a backlog, its history, its trend, and the counts on the list of jobs."""

import asyncio
import re
from unittest.mock import AsyncMock, Mock

import pytest

from supervisor.core.db.queries import backlog as backlog_sql
from supervisor.core.db.queries import depths as depths_sql
from supervisor.core.db.queries import status as status_sql
from supervisor.core.db.queries.backlog import BacklogSample, BacklogSize
from supervisor.core.db.queries.depths import Depth, Depths
from supervisor.core.db.queries.status import ParentRow, QueueDepth, kinds_that_cannot_start
from supervisor.dashboard import backlog
from supervisor.service.parent.reporting.metrics_refresh import MetricsRefresh
from tests.support.backlog import add_due, record
from tests.support.dashboard import words
from tests.support.jobs import dead, enqueue
from tests.support.waiting import wait_slowly

EMPTY_IN = "empty in about {} at that rate".format


def test_every_page_shows_the_size_that_status_counts(db, dashboard):
    add_due(db, "mail", 2580)
    enqueue(db, "k", count=1200, delay=3600)
    page = dashboard()
    for path in ("/", "/queues", "/charts", "/charts?queue=mail", "/jobs", "/jobs?queue=mail"):
        shown = words(page.get(path).text)
        assert ("2,580" in shown, "1,000+" in shown) == (True, False), path
    assert page.json("/overview.json")["totals"]["scheduled"] == 1200


def test_a_backlog_beyond_the_limit_is_estimated_for_each_queue(db, monkeypatch):
    monkeypatch.setattr(depths_sql, "_SAMPLED_PAGES", 64)
    add_due(db, "large", 6000)
    enqueue(db, "k", count=1500, queue="large", delay=3600)
    add_due(db, "middle", 3000)
    add_due(db, "small", 300)
    add_due(db, "tiny", 50)
    large, middle, small, tiny = status_sql.depths(db.connect(), db.schema, max_per_lane=100)
    assert db.value("select pg_relation_size('supervisor.job') / 8192") > 4 * 64
    for one, jobs in ((large, 6000), (middle, 3000)):
        assert (one.due, one.at_least[0]) == (100, "due")
        assert abs(one.due_estimate - jobs) <= one.due_margin < jobs / 5
        assert backlog.format_backlog_size(BacklogSize.of(one)).startswith("about ")
    assert [backlog.format_backlog_size(BacklogSize.of(one)) for one in (small, tiny)] == ["100+", "50"]
    assert BacklogSize.of(large, small).at_least


@pytest.mark.parametrize(
    ("now", "margin", "earlier", "trend"),
    [
        (6000, 0, {60: 5000}, "growing by 1,000 a minute over the last 1 min"),
        (6000, 0, {5: 1, 30: 6250, 90: 3}, f"shrinking by 500 a minute over the last 30 s, {EMPTY_IN('12 min')}"),
        (6000, 0, {60: 6000, 120: 9000}, "unchanged over the last 1 min"),
        (6000, 0, {}, ""),
        (6000, 0, {600: 9000}, ""),
        (6000, 0, {60: -5000}, ""),
        (
            600_000,
            6000,
            {60: 604_000, 120: 608_000},
            f"shrinking by 4,000 a minute over the last 2 min, {EMPTY_IN('2 h 30 min')}",
        ),
        (600_000, 6000, {60: 601_000, 120: 599_000, 180: 4}, "no measurable change over the last 2 min"),
        (  # a steady drain, whose latest sample is too recent to show it
            44_000,
            440,
            {21: 44_385, 81: 45_485},
            f"shrinking by 1,100 a minute over the last 1 min, {EMPTY_IN('40 min')}",
        ),
        (44_000, 440, {60: 44_000, 120: 42_900}, "no measurable change over the last 1 min"),  # growth has stopped
    ],
)
def test_the_trend_is_that_of_the_latest_samples(now, margin, earlier, trend):
    depth = QueueDepth("q", due=now, due_margin=margin, oldest_due_s=600)
    history = [BacklogSample(0, age_s, {"q": jobs}) for age_s, jobs in earlier.items()]
    assert backlog.describe_backlog([depth], "q", history, 60)["trend"] == trend


def test_a_queue_whose_handler_cannot_start_has_no_forecast():
    depth, history = QueueDepth("q", due=3000, oldest_due_s=600), [BacklogSample(0, 60, {"q": 4000})]
    assert backlog.describe_backlog([depth], "q", history, 60, {"other"})["empty_in_s"] == 180
    stalled = backlog.describe_backlog([depth], "q", history, 60, {"q"})
    assert (stalled["empty_in_s"], "empty in" in stalled["trend"]) == (None, False)


def test_a_kind_is_stalled_only_if_no_running_supervisor_can_start_it():
    def supervisor(kinds, errors=(), alive=True):
        detail = {"capacities": {kind: {} for kind in kinds}, "start_errors": dict.fromkeys(errors, "no weights")}
        return ParentRow("s", "host", 1, "", "ready", detail, None, alive, 0, 1)

    failing = supervisor("ab", errors="ab")
    assert kinds_that_cannot_start([failing, supervisor("a"), supervisor("b", alive=False), supervisor("")]) == {"b"}
    assert kinds_that_cannot_start([failing._replace(alive=False)]) == set()


def test_the_history_keeps_peaks_in_a_fixed_number_of_rows(db):
    conn = db.connect()
    with conn.transaction():  # so that now() stands still
        into_s = float(conn.execute("select extract(epoch from now()) % 60").fetchone()[0])
        for age_s, sizes in ((3600 * 24 * 30, {"old": 99}), (into_s / 2, {"a": 5, "b": 1}), (0, {"a": 2, "b": 7})):
            record(conn, {age_s: sizes})
        assert conn.execute("select count(*) from supervisor.figure").fetchone() == (3,)
        [minute], [quarter] = (backlog_sql.samples(conn, db.schema, period_s, 24) for period_s in (60, 900))
    assert (minute.period, minute.sizes) == (23, {"": 6, "a": 5, "b": 1})
    assert (quarter.period, quarter.sizes) == (23, {"": 9, "a": 5, "b": 7})
    assert (minute.size("other"), minute.size("a")) == ((0, 0, False), (5, 0, False))


def test_a_queue_that_the_history_leaves_out_is_not_called_empty(db):
    conn = db.connect()
    record(conn, {0: {f"q{n}": n for n in range(1, 151)}})
    [sample] = backlog_sql.samples(conn, db.schema, 900, 2)
    assert (sample.size("q1"), sample.size("q150").jobs, sample.size("").jobs) == (None, 150, 11_325)


@pytest.mark.parametrize("health_port", ["off", "auto"])
def test_a_supervisor_records_the_backlog(db, service, health_port):
    add_due(db, "unserved", 40)
    db.execute("select supervisor.discover()")
    service(processes=1, queues="default", health_port=health_port)
    conn = db.connect()
    found = wait_slowly(lambda: backlog_sql.samples(conn, db.schema, 60, 60), 30, "a sample")
    assert found[0].sizes == {"": 40, "unserved": 40}


@pytest.mark.parametrize(("depth", "counts"), [(Depth("q", running=1), 3), (Depth("q", due=1), 3), (Depth("q"), 1)])
async def test_a_supervisor_at_rest_goes_on_counting_while_there_are_jobs(depth, counts):
    idle, rounds = Mock(is_idle=False), []

    async def wait(*_):
        idle.is_idle = True
        rounds.append(1)
        if len(rounds) == 3:
            raise asyncio.CancelledError

    async def run(work, _):
        await work()

    idle.wait = wait
    parts = {"periodic": Mock(run=run), "facts": Mock(), "tally": Mock(write=AsyncMock()), "idle": idle}
    refresh = MetricsRefresh(AsyncMock(), Mock(watch_every_s=5), serves_metrics=False, **parts)
    refresh._figure = AsyncMock(return_value=(Depths((depth,)), 0.0))
    with pytest.raises(asyncio.CancelledError):
        await refresh.run()
    assert refresh._figure.await_count == counts


def test_the_pages_say_when_a_backlog_will_be_empty(db, dashboard):
    add_due(db, "mail", 600, waited_s=300)
    record(db.connect(), {1800: {"mail": 5000}, 150: {"mail": 750}})
    page = dashboard()
    for path in ("/", "/queues", "/charts?queue=mail"):
        assert re.search(
            r"shrinking by (60|5\d) a minute over the last \d min, empty in about 1\d min", page.get(path).text
        ), path
    for span, sizes in (("15m", {750, 600}), ("1h", {5000, 750, 600})):
        assert set(page.json(f"/charts?queue=mail&range={span}")["backlog"]["line"]) == {None, *sizes}
    assert 5000 in page.json("/charts?range=30d")["backlog"]["line"]
    assert page.json("/charts?kind=k")["backlog"] is None


def test_a_paused_queue_gets_no_finish_time(db, dashboard):
    add_due(db, "mail", 600, waited_s=300)
    add_due(db, "other", 10, waited_s=300)
    record(db.connect(), {150: {"mail": 750, "other": 10}})
    db.execute("select supervisor.pause_queue('mail')")
    found = dashboard().json("/overview.json")
    [mail], total = [one["backlog"] for one in found["queues"] if one["queue"] == "mail"], found["totals"]["backlog"]
    assert (mail["trend"], mail["empty_in_s"], total["empty_in_s"]) == ("paused", None, None)
    assert total["trend"].endswith(", partly paused")


def test_the_list_counts_each_status_unless_its_filter_makes_that_wrong(db, dashboard):
    add_due(db, "mail", 3)
    enqueue(db, "k", count=2, delay=3600)
    enqueue(db, "k", count=5, ordering_key="one")
    dead(db, "k")
    db.execute("select supervisor.cancel_job(%s::bigint[])", [enqueue(db, "k", count=6)])
    page = dashboard()
    counts = page.json("/jobs?status=dead")["counts"]
    assert int(counts.pop("due")) == 3 + 5 - int(counts["waiting"])
    assert int(counts.pop("waiting")) >= 4
    assert counts == {"scheduled": "2", "running": "0", "dead": "1", "done": "0", "cancelled": "6"}
    enqueue(db, "k", queue="later", delay=3600)
    [due] = enqueue(db, "k", queue="later")
    assert "queue=mail&amp;status=due" in page.get("/queues").text
    assert [job["id"] for job in page.json("/jobs?queue=later&status=due")["jobs"]] == [due]
    of_mail = {"due": "3", "scheduled": "0", "waiting": "0", "running": "0", "dead": "0"}
    assert (page.json("/jobs?queue=mail")["counts"], page.json("/jobs?kind=k")["counts"]) == (of_mail, {})
