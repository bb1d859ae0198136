"""A mounted dashboard warns about a visitor whom the application cannot name, or refuses that visitor."""

import httpx
import pytest

from supervisor.dashboard import DashboardUser, app, dashboard_app
from supervisor.errors import SettingsInvalid
from supervisor.settings import Settings


def client_of(db, user, **options):
    settings = Settings.load(database_url=db.conninfo, dashboard_user_header="X-User")
    dashboard = dashboard_app(settings, guarded_elsewhere=True, user=lambda _: user, **options)
    return httpx.AsyncClient(transport=httpx.ASGITransport(dashboard), base_url="http://localhost")


@pytest.mark.parametrize("user", [None, " ", DashboardUser(read_only=True)])
async def test_require_user_refuses_a_visitor_without_a_name(db, user):
    async with client_of(db, user, require_user=True) as client:
        for response in (await client.get("/jobs", headers={"X-User": "ann"}), await client.post("/jobs/order")):
            assert response.status_code == 403
            assert "Log in to the application" in response.text


@pytest.mark.parametrize(("user", "required", "warnings"), [(None, False, 1), ("ann", False, 0), ("ann", True, 0)])
async def test_a_warning_says_that_a_visitor_without_a_name_was_let_in(db, monkeypatch, user, required, warnings):
    events = []
    monkeypatch.setattr(app.log, "warning", lambda event, **_: events.append(event))

    async with client_of(db, user, require_user=required) as client:
        assert [(await client.get("/jobs/open")).status_code for _ in range(2)] == [303, 303]

    assert events == ["dashboard.anonymous"] * warnings


def test_require_user_needs_a_source_of_names(db):
    with pytest.raises(SettingsInvalid, match="pass `user` too"):
        dashboard_app(database_url=db.conninfo, guarded_elsewhere=True, require_user=True)


@pytest.mark.parametrize(
    ("header", "options"),
    [
        (None, {"user": lambda _: "ann", "require_user": True}),
        ("X-User", {"require_user": True}),
        (None, {}),
    ],
    ids=["a function", "a header", "no name required"],
)
async def test_one_source_of_names_is_enough(db, header, options):
    settings = Settings.load(database_url=db.conninfo, dashboard_user_header=header)
    transport = httpx.ASGITransport(dashboard_app(settings, guarded_elsewhere=True, **options))

    async with httpx.AsyncClient(transport=transport, base_url="http://localhost") as client:
        assert (await client.get("/jobs/open", headers={"X-User": "ann"})).status_code == 303
