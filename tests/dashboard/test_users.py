"""The dashboard records who gave a command, and refuses those of a read-only user."""

import pytest
from starlette.testclient import TestClient

from supervisor.dashboard import DashboardUser, dashboard_app
from supervisor.settings import Settings
from tests.support.jobs import enqueue
from tests.support.waiting import wait_until

TOKEN = "a token of many letters"
NAMES = "select jsonb_path_query_array(errors, '$[*].who') from supervisor.jobs"


def mounted(db, user=None, **settings):
    app = dashboard_app(Settings.load(database_url=db.conninfo, dashboard_token=TOKEN, **settings), user=user)
    return TestClient(
        app, headers={"authorization": f"Bearer {TOKEN}", "x-forwarded-user": "forged"}, follow_redirects=False
    )


def test_the_name_is_bounded_and_escaped_and_belongs_to_one_request(db):
    [job_id] = enqueue(db, "k")
    name = "<i>änn\n\0" + "x" * 500

    async def user(request):
        return name if request.query_params else None

    with mounted(db, user) as client:
        for order in ("reschedule", "correct", "cancel"):
            client.post("/jobs/order?named=1", data={"order": order, "id": job_id, "to_priority": 3, "by": "forged"})
        client.post("/jobs/order", data={"order": "retry", "id": job_id})
        client.post("/queues/order?named=1", data={"order": "pause", "queue": "default"})
        page = client.get(f"/jobs/{job_id}?named=1").text
    stored = "<i>änn\\n\\x00".ljust(99, "x")
    assert (db.value(NAMES), db.statuses()) == ([stored] * 3, {"queued": 1})
    assert db.value("select paused_by from supervisor.queue") == stored
    assert "cancelled by an operator (&lt;i&gt;änn" in page
    assert "<i>änn" not in page


@pytest.mark.parametrize(
    ("user", "settings", "status"),
    [
        (DashboardUser("ann", read_only=True), {"dashboard_user_header": "X-Forwarded-User"}, 403),
        (DashboardUser("ann"), {"dashboard_read_only": True}, 403),
        ({"name": "ann"}, {}, 500),
    ],
)
def test_every_command_is_refused_without_the_right_to_act(db, user, settings, status):
    with mounted(db, lambda _: user, **settings) as client:
        paths = {route.path for route in client.app._app.routes if "POST" in getattr(route, "methods", ())}
        answers = {client.post(path, data={"order": "pause"}).status_code for path in paths - {"/login", "/logout"}}
        assert answers == {status}
        assert "/kinds/order" not in client.get("/queues").text
        assert client.get("/overview.json", headers={"authorization": ""}).status_code == 401


def test_the_header_of_a_proxy_names_the_user_in_the_history_and_the_log(db, dashboard):
    [job_id] = enqueue(db, "k")
    page = dashboard(dashboard_user_header="X-Forwarded-User")
    page.client.headers["x-forwarded-user"] = "ann@example.com"
    page.order(order="cancel", id=job_id)
    assert db.value(NAMES) == ["ann@example.com"]
    wait_until(lambda: "ann@example.com" in page.log(), 30)
