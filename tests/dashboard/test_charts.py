"""The page Charts: what workers have run, by time, kind and queue."""

from collections.abc import Callable
from math import inf

from selenium.webdriver.common.keys import Keys

from supervisor.core.db.queries.run_stats import DurationHistogram, Stats
from supervisor.dashboard import plots
from supervisor.dashboard.ranges import RANGES
from tests.support.browser import Browser
from tests.support.dashboard import Dashboard
from tests.support.database import Database
from tests.support.jobs import enqueue
from tests.support.run_stats import fill_month
from tests.support.service import Service

Start = Callable[..., Dashboard]


def test_real_runs_are_in_every_range(db: Database, service: Callable[..., Service], dashboard: Start) -> None:
    enqueue(db, "t.sleep", {"seconds": 0.3}, count=3)
    enqueue(db, "t.fail", count=2, max_attempts=1, queue="mail")
    db.execute("update supervisor.job set run_at = now() - interval '10 min' where kind = 't.fail'")
    one = service(processes=1, queues="default,mail")
    db.wait_for("select count(*) from supervisor.job", 0, 30)
    assert one.stop() == 0
    page = dashboard()
    for name in RANGES:
        slept, failed = page.json(f"/charts?range={name}")["rows"]
        assert (slept["name"], slept["done"], slept["run"]["count"], sum(slept["done_line"])) == ("t.sleep", 3, 3, 3)
        assert 0.29 <= slept["run"]["mean_s"] <= slept["run"]["p99_within_s"]
        assert (failed["dead"], failed["wait"]["count"], failed["wait"]["p50_within_s"]) == (2, 2, 1800)
        assert failed["wait"]["mean_s"] >= 590
    assert [row["name"] for row in page.json("/charts?by=queue&sort=wait")["rows"]] == ["mail", "default"]
    assert [row["name"] for row in page.json("/charts?queue=mail")["rows"]] == ["t.fail"]
    assert "No matching runs" in page.get("/charts?queue=mail&kind=t.sleep").text
    for words in ("range=1y", "by=x", "sort=x", "kind=%00"):
        assert page.get(f"/charts?{words}").status_code == 400, words


def test_a_range_has_its_own_periods_and_keys_read_them(db: Database, dashboard: Start, browser: Browser) -> None:
    fill_month(db, [("mail", "welcome"), ("mail", "reset")])
    page = dashboard()
    for name, span in RANGES.items():
        data = page.json(f"/charts?range={name}")
        stored = db.rows(
            "select sum(done) from supervisor.run_stats where period_s = %s and at >= %s group by at order by at",
            [span.period_s, data["periods"][0]["at"]],
        )
        assert len(data["periods"]) == span.points
        assert [(one["done"],) for one in data["periods"] if one["done"]] == stored
        assert sum(sum(row["done_line"]) for row in data["rows"]) == data["totals"]["done"] == sum(n for (n,) in stored)
    browser.open(f"{page.address}/charts?range=30d")
    browser.one("#chart-run .plot").send_keys(Keys.LEFT, Keys.LEFT)
    browser.wait_text(f"{data['periods'][-2]['done']:,} done", "#chart-done output")
    browser.quiet()


def test_plots_have_true_scales_whatever_the_figures() -> None:
    bars = plots.run_ends_plot([Stats({"done": 3000}), Stats()], ["done"])
    assert (bars.levels[0], bars.paths["done"]) == ((0, "4k"), "M0.1 100.0v-75.0h.8v75.0z")
    times = plots.times_plot(
        [DurationHistogram(0, {0.005: 1}), DurationHistogram(), DurationHistogram(1e9, {1800: 0, inf: 1})]
    )
    assert times.paths["mean"] == "M0.4 100.0h.2M2.4 0.0h.2", "no line leads through a period without runs"
    assert times.readings[2].endswith("95% > 30 min")
