"""`dashboard_app` starts, and serves its pages below a prefix that the framework has stripped."""

import re

import httpx
import pytest
from starlette.applications import Starlette
from starlette.routing import Mount

from supervisor.dashboard import dashboard_app
from supervisor.errors import SettingsInvalid
from supervisor.settings import Settings
from tests.support.jobs import enqueue

TOKEN = "a token of many letters"


def stripping(prefix, app):
    """Mounts *app* as Litestar does: the path loses the root path and the prefix, and gets a final slash."""

    async def mounted(scope, receive, send):
        scope["path"] = scope["path"].removeprefix(scope["root_path"]).removeprefix(prefix).rstrip("/") + "/"
        await app(scope, receive, send)

    return mounted


def starlette(prefix, app):
    return Starlette(routes=[Mount(prefix, app)])


def client_of(app, root_path=""):
    transport = httpx.ASGITransport(app, root_path=root_path)
    return httpx.AsyncClient(transport=transport, base_url="http://localhost", follow_redirects=True)


@pytest.mark.parametrize("mount", [stripping, starlette])
@pytest.mark.parametrize(("root_path", "prefix"), [("", "/ops/jobs"), ("", "/jobs"), ("/api", "/ops"), ("", "/")])
async def test_links_redirects_and_cookies_stay_below_the_prefix(db, mount, root_path, prefix):
    [job_id], root = enqueue(db, "t.noop"), root_path + prefix.rstrip("/")
    app = dashboard_app(Settings.load(database_url=db.conninfo, dashboard_token=TOKEN), prefix=prefix)
    async with client_of(mount(prefix, app), root_path) as client:
        login = await client.get(f"{root}/jobs")
        form = dict(re.findall(r'name="(form_token|to)" value="([^"]*)"', login.text))
        jobs = await client.post(f"{root}/login", data={**form, "token": TOKEN})
        assert (login.url.path, jobs.url.path) == (f"{root}/login", f"{root}/jobs")
        assert {cookie.path for cookie in client.cookies.jar} == {root or "/"}
        links = set(re.findall(r'(?:href|src)="(/[^"]*)"', jobs.text))
        assert {f"{root}/", f"{root}/jobs/{job_id}", f"{root}/jobs.json"} <= links
        for link in links - {f"{root}/health"}:  # its checks would outlive the test
            assert (link.startswith(f"{root}/"), (await client.get(link)).status_code) == (True, 200), link
        assert (await client.get(f"{root}/jobs/{job_id}.json")).json()["job"]["id"] == job_id
        cancelled = await client.post(f"{root}/jobs/order", data={**form, "order": "cancel", "id": job_id})
        assert (cancelled.url.path, db.statuses()) == (f"{root}/jobs/{job_id}", {"cancelled": 1})


@pytest.mark.parametrize(
    ("variables", "headers"),
    [
        ({"TOKEN": TOKEN}, {"authorization": f"Bearer {TOKEN}"}),
        ({"USER": "ann", "PASSWORD": TOKEN}, {"authorization": "Basic YW5uOmEgdG9rZW4gb2YgbWFueSBsZXR0ZXJz"}),
    ],
)
async def test_it_starts_without_arguments_only_if_the_environment_has_a_secret(db, monkeypatch, variables, headers):
    monkeypatch.setenv("SUPERVISOR_DATABASE_URL", db.conninfo)
    with pytest.raises(SettingsInvalid, match="guarded_elsewhere=True"):
        dashboard_app()
    for name, value in variables.items():
        monkeypatch.setenv(f"SUPERVISOR_DASHBOARD_{name}", value)
    async with client_of(starlette("/ops", dashboard_app())) as client:
        assert (await client.get("/ops/jobs.json")).status_code == 401
        assert (await client.get("/ops/jobs.json", headers=headers)).status_code == 200


@pytest.mark.parametrize("prefix", ["ops", "//example.com", "/ops?x", "https://example.com/ops"])
def test_a_prefix_must_be_a_path(db, prefix):
    with pytest.raises(SettingsInvalid, match="must be a path"):
        dashboard_app(database_url=db.conninfo, guarded_elsewhere=True, prefix=prefix)
