"""A mounted dashboard refuses a visitor whom neither the application nor its own login knows."""

import httpx
import pytest

from supervisor.dashboard import DashboardUser, dashboard_app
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


@pytest.mark.parametrize("user", [None, "", " "])
async def test_a_visitor_whom_the_application_does_not_know_is_refused(db, user):
    async with client_of(db, user) as client:
        for path in ("/", "/jobs/1", "/jobs.json"):
            assert (await client.get(path, headers={"X-User": "ann"})).status_code == 403
        assert "Log in to the application" in (await client.post("/jobs/order")).text


@pytest.mark.parametrize("user", ["ann", DashboardUser(read_only=True)])
async def test_the_application_admits_a_visitor_by_returning_a_user(db, user):
    async with client_of(db, user) as client:
        assert (await client.get("/jobs/open")).status_code == 303


@pytest.mark.parametrize(("elsewhere", "refusal"), [(False, 401), (True, 403)])
async def test_the_dashboards_own_token_admits_a_visitor_without_a_name(db, elsewhere, refusal):
    settings = Settings.load(database_url=db.conninfo, dashboard_token="a-token-of-some-length")
    transport = httpx.ASGITransport(dashboard_app(settings, guarded_elsewhere=elsewhere, user=lambda _: None))

    async with httpx.AsyncClient(transport=transport, base_url="http://localhost") as client:
        for token, status in (("a-token-of-some-length", 200), ("another", refusal)):
            assert (await client.get("/jobs.json", headers={"Authorization": f"Bearer {token}"})).status_code == status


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
