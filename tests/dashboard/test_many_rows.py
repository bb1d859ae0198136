"""A page costs the same whatever the queue holds: few pages of the database, under a second, five at a time.

With TEST_FULL=1 there are 5,000,000 rows and the time is asserted; else a hundredth of them, and what is asserted
is what a page reads: it must not grow with the rows. That does not depend on the machine.
"""

import json
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

import psycopg
import pytest

from supervisor.core.adapters.psycopg import PsycopgAdapter
from supervisor.core.control import paging
from supervisor.core.control.selection import Selection, select
from supervisor.core.db.queries.depths import PLANS
from supervisor.core.db.statements import statement
from supervisor.core.model.claims import Lane
from supervisor.dashboard.pages.jobs import SIZE
from supervisor.dashboard.shared_answers import SEARCH_BUDGET_S
from tests.support import proc
from tests.support.dashboard import Dashboard
from tests.support.database import Database
from tests.support.many import OWN_SCANS, expected, fill
from tests.support.queue import Holder
from tests.support.run_stats import fill_month
from tests.support.sizes import FULL

pytestmark = pytest.mark.slow

ROWS: Final = 5_000_000 if FULL else 50_000
AT_ONCE: Final = 5
LIMIT_S: Final = 1.0
ALL: Final = ("queued", "running", "done", "dead", "cancelled")
Start = Callable[..., Dashboard]


@pytest.mark.timeout(1800 if FULL else 120)
def test_every_page_is_there_within_a_second_five_at_a_time(
    db: Database, dashboard: Start, report: Callable[[str], None]
) -> None:
    ids = fill(db, ROWS)
    fill_month(db, [(f"q{n % 20:02}", f"kind.{n}") for n in range(100 if FULL else 3)])
    page = dashboard()
    deep = [ids["last"] * share // 10 for share in (9, 5, 1)]
    filters = [
        *("queue=q07", "queue=rare", "queue=none+such", "kind=rare", f"kind=rare&before={deep[1]}", "q=needle"),
        *('q={"n":+77}', 'status=dead&q={"no+such":+1}', "status=done&queue=rare", "status=running&queue=q07"),
        *("error_text=none+such", "status=dead&range=15m"),
    ]
    paths = ["/", "/queues", "/health", "/jobs", "/jobs/all?order=retry", "/jobs/all?order=cancel&q=needle"]
    paths += [f"/charts?{words}" for words in ("range=1h", "range=24h&by=queue", "range=30d", "range=30d&kind=kind.1")]
    paths += [f"/jobs?{end}={one}" for end in ("before", "after") for one in deep]
    paths += [f"/jobs?status={status}" for status in (*ALL, "scheduled")]
    paths += [f"/jobs?{words}" for words in filters]
    paths += [f"/jobs/{ids[name]}" for name in ("queued", "running", "dead", "done")] + ["/jobs/999999999"]
    # Connecting and reading templates are not part of a page's cost.
    for path in ("/", "/jobs", "/charts?range=15m"):
        page.get(path)

    def ask(path: str) -> tuple[float, str, int]:
        began = time.monotonic()
        code = page.get(path).status_code
        return time.monotonic() - began, path, code

    with ClaimsBeside(db) as claimed, ThreadPoolExecutor(AT_ONCE) as pool:
        took = sorted(pool.map(ask, paths * (3 if FULL else 1)), reverse=True)
    for name, (count, p50, p99) in claimed.items():
        report(f"claims {name}: {count}, p50 {p50 * 1000:.1f} ms, p99 {p99 * 1000:.1f} ms")
    report(f"{ROWS:,} rows, {AT_ONCE} at once: slowest {', '.join(f'{path} {s:.3f} s' for s, path, _ in took[:6])}")
    if FULL:
        costs = ", ".join(f"{path} {processor_s(db, page, path):.2f} s" for path in paths)
        report(f"processor time of dashboard and database: {costs}")
    assert {code for _, path, code in took if path != "/jobs/999999999"} == {200}
    if FULL:
        assert took[0][0] < LIMIT_S, took[:10]


def test_no_statement_reads_more_when_there_are_more_rows(db: Database) -> None:
    """With ten times the rows, each statement reads about as many pages, at any position and with any filter."""
    conn = db.connect()
    read: dict[str, list[int]] = {}
    for rows in (ROWS // 10, ROWS):
        ids = fill(db, rows)
        db.execute("vacuum analyze supervisor.job, supervisor.dead_letter, supervisor.history")
        middle = ids["last"] // 2
        for name, parameters in {
            "latest": look(before=None),
            "deep": look(before=middle),
            "up": look(after=middle),
            "rare": look(before=middle, queue="rare"),
            "text": look(before=middle, says="needle"),
            "dead": look(before=middle, statuses=("dead",)),
        }.items():
            read.setdefault(name, []).append(pages_read(conn, "find_jobs", parameters))
        claimed = {"queue": None, "rows": 200 * db.value("select count(*) from supervisor.lane")}
        among = conn.execute(statement("claimed_ids", db.schema), claimed).fetchall()[0][0]
        read.setdefault("running", []).append(
            pages_read(conn, "claimed_ids", claimed)
            + pages_read(conn, "find_jobs", {**look(statuses=("running",)), "among": among})
        )
        read.setdefault("depths", []).append(pages_read(conn, "lane_depths", {"limit": 200}))
        read.setdefault("one", []).append(pages_read(conn, "show_job", {"ids": [ids["dead"]], "most": 1000}))
        read.setdefault("holder", []).append(pages_read(conn, "holder", {"id": ids["running"]}))
    for name, (few, many) in read.items():
        assert many <= few * 1.5 + 60, f"{name}: {few} pages of {ROWS // 10} rows, {many} of {ROWS}: {read}"


@pytest.mark.parametrize("statistics", ["absent", "misleading"])
def test_statistics_cannot_make_a_page_a_scan(statistics: str, db: Database) -> None:
    """The plans are cached while the tables are empty. The statistics are missing, or describe empty tables."""
    db.execute("alter table supervisor.job set (autovacuum_enabled = off)")
    conn = db.connect()
    if statistics == "misleading":
        db.execute("vacuum analyze supervisor.job, supervisor.dead_letter, supervisor.history")
    ask = select({"queue": "q07"})
    for _ in range(8):  # more than the five after which a plan may become a generic one
        with conn.transaction():
            conn.execute(PLANS)
            listed(conn, ask, before=10_000_000, limit=SIZE)
    ids = fill(db, ROWS if FULL else ROWS // 10)  # a scan is counted however few rows it reads
    db.execute("select pg_stat_force_next_flush()")
    before = scans(db)
    with conn.transaction():
        conn.execute(PLANS)
        listed(conn, ask, before=ids["last"] // 2, limit=SIZE)
        listed(conn, ask, after=ids["last"] // 2, limit=SIZE)
        PsycopgAdapter(conn).run(paging.running(db.schema, select({"queue": "q07", "status": "running"}), limit=SIZE))
        conn.execute("select pg_stat_force_next_flush()")
    conn.close()  # a session flushes its statistics when it ends
    db.wait_for("select count(*)::int from pg_stat_activity where application_name = 'test'", 0)
    assert scans(db) == before, "a table of jobs was scanned"


def test_pages_in_both_directions_show_every_job_once(db: Database) -> None:
    """Down and up again, with filters that fit many, few and none, over all three tables."""
    fill(db, 3_000)
    conn = db.connect()
    for search in (
        select({}),
        select({"status": ("dead", "queued")}),
        select({"queue": "rare"}),
        select({"payload_contains": "needle"}),
        select({"payload_contains": '{"n": 7}'}),
        select({"status": "scheduled"}),
        select({"queue": "none such"}),
    ):
        wanted = expected(db, search)
        down, before = [], None
        while True:
            found = listed(conn, search, before=before, limit=37)
            down += [row.id for row in found.rows]
            assert not found.stopped
            if found.older is None:
                break
            before = found.older
        assert down == wanted, search
        up: list[int] = []
        after: int | None = 0
        while after is not None:
            found = listed(conn, search, after=after, limit=37)
            up += [row.id for row in reversed(found.rows) if not up or row.id > up[-1]]
            after = found.newer
        assert up == wanted[::-1], search


def test_a_page_that_ran_out_of_time_goes_on_where_it_stopped(db: Database) -> None:
    """With no time allowed, each page runs one statement. Together the pages still find each job once."""
    ids = fill(db, 20_000)
    conn = db.connect()
    search = select({"queue": "rare"})
    found, before, pages = [], None, 0
    while True:
        page = listed(conn, search, before=before, limit=10, budget_s=0)
        found += [row.id for row in page.rows]
        pages += 1
        assert page.stopped or len(page.rows) == 10 or page.older is None
        if page.older is None:
            break
        before = page.older
    assert found == expected(db, search)
    assert 3 < pages < 60
    assert ids["last"] >= max(found)
    assert SEARCH_BUDGET_S < LIMIT_S / 2


# -- helpers ----------------------------------------------------------------------------


def processor_s(db: Database, page: Dashboard, path: str) -> float:
    """What one page costs. Unlike its duration, this hardly depends on what else the machine does."""
    page.order(order="retry", id="0")  # a command drops the answers that viewers share
    sessions = db.rows(
        "select pid from pg_stat_activity where datname = current_database() and application_name ~ 'dashboard'"
    )
    processes = [page.pid, *(pid for (pid,) in sessions)]
    before = [one for one in map(proc.look, processes) if one]
    page.get(path)
    return sum((proc.look(one.pid) or one).cpu_s - one.cpu_s for one in before)


def listed(conn: psycopg.Connection[Any], wanted: Selection, **options: Any) -> paging.JobPage:
    return PsycopgAdapter(conn).run(paging.page("supervisor", wanted, **options))


def look(
    *,
    before: int | None = None,
    after: int | None = None,
    statuses: tuple[str, ...] = ALL,
    queue: str | None = None,
    says: str | None = None,
) -> dict[str, Any]:
    """The parameters of one look."""
    wanted = json.dumps(select({"status": statuses, "queue": queue, "payload_contains": says}).document())
    ends = {"upto": before and before - 1, "after": after, "among": None}
    return {"filter": wanted, **ends, "window": 1000, "most": SIZE, "whole": True}


def pages_read(conn: psycopg.Connection[Any], name: str, parameters: dict[str, Any]) -> int:
    """Pages that a statement touches, cached or not; no plan node may be a scan of a whole table of jobs."""
    with conn.transaction():
        conn.execute(PLANS)
        explain = b"explain (analyze, buffers, format json) " + statement(name, "supervisor")
        before = conn.execute(OWN_SCANS).fetchall()
        conn.execute(explain, parameters)  # the first call of a function also reads the catalog
        row = conn.execute(explain, parameters).fetchone()
        assert conn.execute(OWN_SCANS).fetchall() == before, f"a function of {name} has scanned a table of jobs"
    assert row is not None
    plan = row[0][0]["Plan"]
    for node in nodes(plan):
        if node["Node Type"] == "Seq Scan":
            assert not node["Relation Name"].startswith(("job", "dead_letter", "history_2", "history_d")), (name, node)
    return int(plan["Shared Hit Blocks"] + plan["Shared Read Blocks"])


def nodes(plan: dict[str, Any]) -> Iterator[dict[str, Any]]:
    yield plan
    for child in plan.get("Plans", []):
        yield from nodes(child)


def scans(db: Database) -> int:
    """The number of sequential scans of the job tables in the server's statistics."""
    return int(
        db.value(
            "select sum(seq_scan)::int from pg_stat_user_tables where schemaname = 'supervisor'"
            " and (relname in ('job', 'dead_letter') or relname ~ '^history')"
        )
    )


class ClaimsBeside:
    """Times claims before the block and during it. Gives (count, p50, p99) for both periods."""

    def __init__(self, db: Database) -> None:
        self._db = db
        self._over = threading.Event()
        self._took: list[float] = []

    def __enter__(self) -> dict[str, tuple[int, float, float]]:
        self.result: dict[str, tuple[int, float, float]] = {}
        self._holder = Holder(self._db)
        alone = self._for(2.0 if FULL else 0.1)
        self.result["alone"] = _summary(alone)
        self._thread = threading.Thread(target=self._go_on)
        self._thread.start()
        return self.result

    def __exit__(self, *_: object) -> None:
        self._over.set()
        self._thread.join(30)
        self.result["beside five browsers"] = _summary(self._took)

    def _once(self) -> float:
        began = time.monotonic()
        claim = self._holder.claim(5, lanes=[Lane(f"q{n:02}", 0) for n in range(20)])
        took = time.monotonic() - began
        self._holder.ack(*claim.jobs)
        return took

    def _for(self, seconds: float) -> list[float]:
        end = time.monotonic() + seconds
        took = []
        while time.monotonic() < end:
            took.append(self._once())
        return took

    def _go_on(self) -> None:
        while not self._over.is_set():
            self._took.append(self._once())
            self._over.wait(0.005 if FULL else 0.1)


def _summary(took: list[float]) -> tuple[int, float, float]:
    ordered = sorted(took)
    return len(ordered), ordered[len(ordered) // 2], ordered[int(len(ordered) * 0.99)]
