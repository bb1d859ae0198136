"""The overview and the page of queues show a provider's outage, and a click ends it."""

from collections.abc import Callable

from tests.support.dashboard import Dashboard
from tests.support.database import Database
from tests.support.needs import reported
from tests.support.queue import Holder, enqueue


def test_an_outage_is_shown_and_ended(db: Database, dashboard: Callable[..., Dashboard]) -> None:
    name = "<b>stripe</b>"
    worker = Holder(db)
    [job_id] = enqueue(worker.conn)
    worker.settle(worker.claim().jobs, "unavailable", reason=reported(name), error="no answer", delay_s=600.0)
    db.rows("select supervisor.pass_gates('-infinity', 100)")
    page = dashboard()
    assert "&lt;b&gt;stripe&lt;/b&gt; has been unavailable for" in page.get("/").text
    assert "waits for &lt;b&gt;stripe" in page.get("/jobs?kind=k").text
    assert "stripe&lt;/b&gt;</b>, a dependency" in page.get(f"/jobs/{job_id}").text
    assert "Resume jobs" in page.get("/queues").text
    assert "is unavailable</a>" in page.get(f"/jobs/{job_id}").text
    assert "the job waits for an unavailable dependency" in page.get(f"/jobs/{job_id}").text
    assert page.order("/needs/order", order="drop", need="x").status_code == 400
    assert page.order("/needs/order", order="open_need", need="").status_code == 400
    told = page.order("/needs/order", order="open_need", need=name)
    assert "Jobs resumed" in page.get(told.headers["location"]).text
    db.rows("select supervisor.pass_gates('-infinity', 100)")
    assert len(worker.claim().jobs) == 1
    quiet = dashboard(dashboard_read_only=True)
    assert quiet.order("/needs/order", order="close_need", need=name).status_code == 403
