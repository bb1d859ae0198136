"""The page of queues pauses and resumes a kind, and the other pages show the pause."""

from collections.abc import Callable

from supervisor import enqueue
from tests.support.dashboard import Dashboard
from tests.support.database import Database
from tests.support.queue import Holder


def test_a_kind_is_paused_and_resumed(db: Database, dashboard: Callable[..., Dashboard]) -> None:
    kind, worker, page = "<b>mail</b>", Holder(db), dashboard()
    job_id = enqueue(worker.conn, kind).id
    assert page.order("/kinds/order", order="drop", kind=kind).status_code == 400
    assert page.order("/kinds/order", order="pause_kind", kind="").status_code == 400
    answer = page.order("/kinds/order", order="pause_kind", kind=kind)
    assert "check the spelling" not in page.get(answer.headers["location"]).text, "no supervisor is running"
    db.rows("""select supervisor.declare_kinds('{"other": {}}', 600)""")
    shown = page.get(page.order("/kinds/order", order="pause_kind", kind=kind).headers["location"]).text
    assert "check the spelling" in shown
    assert "Resume kind" in shown
    assert worker.claim().ids == []
    db.rows("select supervisor.pass_gates('-infinity', 100)")
    assert "Kind &lt;b&gt;mail&lt;/b&gt; was paused by the dashboard" in page.get("/").text
    assert "the job waits for its kind to be resumed" in page.get(f"/jobs/{job_id}").text
    read_only = dashboard(dashboard_read_only=True)
    assert "Resume kind" not in read_only.get("/queues").text
    assert read_only.order("/kinds/order", order="resume_kind", kind=kind).status_code == 403
    page.order("/kinds/order", order="resume_kind", kind=kind)
    db.rows("select supervisor.pass_gates('-infinity', 100)")
    assert worker.claim().ids == [job_id]
