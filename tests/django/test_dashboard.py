"""The dashboard in a project's urls.py, on real web servers: the admin's login and permissions, and its resources."""

import os
import re
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import httpx
import pytest
from starlette.routing import Route

from bench.tools.ports import free_port
from supervisor.dashboard import dashboard_app
from tests.dashboard.conftest import browser, chromium
from tests.support.django_projects import Project
from tests.support.jobs import dead, enqueue, job
from tests.support.pages import examples
from tests.support.schedule_editing import add_many, fill, find_change_and_reset, overrides
from tests.support.service import ROOT
from tests.support.waiting import wait_until

__all__ = ["browser", "chromium"]

pytestmark = pytest.mark.timeout(300)

SERVERS = {
    "runserver": "django runserver --noreload 127.0.0.1:{port}",
    "gunicorn": "gunicorn -b 127.0.0.1:{port} -w 2 --threads 4 --preload django.core.wsgi:get_wsgi_application()",
    "uvicorn": "uvicorn --port {port} --factory django.core.asgi:get_asgi_application",
}
each_web_server = pytest.mark.parametrize(
    "web",
    ["gunicorn", *(pytest.param(name, marks=pytest.mark.slow) for name in ("runserver", "uvicorn"))],
    indirect=True,
)
SETTINGS = """
ROOT_URLCONF = "urls"
DATABASES["default"]["OPTIONS"] = {}
DATABASES["default"]["ATOMIC_REQUESTS"] = True
MIDDLEWARE += ["django.middleware.csrf.CsrfViewMiddleware", "django.contrib.auth.middleware.LoginRequiredMiddleware"]
"""
OTHER_MOUNTS = """
class Closed(admin.AdminSite):
    def has_permission(self, request):
        return False

urlpatterns += [
    path("closed/", include("supervisor.django.urls", "closed"), {"site": Closed()}),
    path("lite/", include("supervisor.django.urls", "lite"), {"database": "lite"}),
]
"""
TASK = """
import os
from supervisor.django import task

@task
def send_monthly_invoice_reminder_to_customer():
    if "FIXED" not in os.environ:
        raise ConnectionError("the mail server is down")
"""
KIND = "shop.tasks.send_monthly_invoice_reminder_to_customer"
EVERY_PERMISSION = {
    "view_job",
    "change_job",
    "delete_job",
    "view_queue",
    "change_queue",
    "view_schedule",
    "change_schedule",
}


class Web:
    """A running web server, and its users."""

    def __init__(self, project, url, pid, stack):
        self.project, self.url, self._pid, self._stack = project, url, pid, stack
        self.anonymous = self._client()

    def _client(self):
        limits = httpx.Limits(max_keepalive_connections=0)  # so that requests reach different processes
        client = httpx.Client(base_url=self.url, timeout=60, limits=limits, trust_env=False)
        return self._stack.enter_context(client)

    def user(self, name, *permissions, **flags):
        """A client that has logged in. The *flags* change the user afterwards."""
        from django.contrib.auth.models import Permission, User

        user = User.objects.create_user(name, password="secret", is_staff=True)
        user.user_permissions.set(Permission.objects.filter(codename__in=permissions))
        client = self._client()
        token = client.get("/admin/login/").cookies["csrftoken"]
        form = {"username": name, "password": "secret", "csrfmiddlewaretoken": token}
        assert client.post("/admin/login/", data=form).status_code == 302
        User.objects.filter(pk=user.pk).update(**flags)
        return client

    def pids(self):
        children = Path(f"/proc/{self._pid}/task/{self._pid}/children").read_text().split()
        return children or [self._pid]

    def threads(self):
        return sum(len(os.listdir(f"/proc/{pid}/task")) for pid in self.pids())

    def answers(self):
        try:
            return self.anonymous.get("/admin/login/").is_success
        except httpx.ConnectError:
            return False


@pytest.fixture
def web(request, site, db, tmp_path):
    project, port = Project(tmp_path, db), free_port()
    project.settings(SETTINGS)
    project.write("shop/tasks.py", TASK)
    [urls] = examples("django.md", __file__)
    project.write(
        "urls.py", f"from django.contrib import admin\nfrom django.urls import include, path\n{urls.code}{OTHER_MOUNTS}"
    )
    env = {name: value for name, value in os.environ.items() if not name.startswith("SUPERVISOR_")}
    env |= {
        "PYTHONPATH": f"{tmp_path}:{ROOT}",
        "DJANGO_SETTINGS_MODULE": "settings",
        "EFFECTS_DATABASE_URL": db.conninfo,
    }
    command = [sys.executable, "-m", *SERVERS[request.param].format(port=port).split()]
    with ExitStack() as stack:
        process = stack.enter_context(subprocess.Popen(command, cwd=tmp_path, env=env, start_new_session=True))
        stack.callback(os.killpg, process.pid, signal.SIGKILL)
        server = Web(project, f"http://127.0.0.1:{port}", process.pid, stack)
        wait_until(server.answers, 60, "the web server", rest_s=0.2)
        yield server


def form_of(client, *others):
    """A form token of *client*, which is made valid for the *others* too."""
    token = re.search(r'name="form_token" value="(\w+)"', client.get("/jobs/jobs").text)[1]
    for other in others:
        other.cookies.update({name: value for name, value in client.cookies.items() if "supervisor_form" in name})
    return {"form_token": token}


def every_route(db):
    routes = dashboard_app(database_url=db.conninfo, guarded_elsewhere=True)._app.routes
    return [("GET", "/jobs/static/no-such-file.css")] + [
        (method, "/jobs" + route.path.replace("{id:int}", "1"))
        for route in routes
        if isinstance(route, Route)
        for method in route.methods - {"HEAD"}
    ]


@each_web_server
def test_an_operator_repairs_an_incident_in_the_browser(web, db, browser):
    ids = enqueue(db, KIND, count=3, max_attempts=1)
    web.project.run()
    web.user("ann", "change_job")

    browser.open(f"{web.url}/jobs/failures")
    browser.one("#id_username").send_keys("ann")
    browser.one("#id_password").send_keys("secret\n")
    browser.wait_text("the mail server is down", "#failures", 30)
    assert [button.text for button in browser.all("#failures button")] == ["Retry all…"]
    assert [link.text for link in browser.all(".top nav a")] == ["Overview", "Charts", "Jobs", "Workflows", "Failures"]
    for page in ("/", "/jobs", "/failures"):
        browser.open(f"{web.url}/jobs{page}")
        browser.screenshot(f"django-{page[1:] or 'overview'}")
        assert browser.script(BROKEN_WORDS, KIND) == []
    browser.one("#failures button").click()
    browser.one("#command button", 30).click()
    browser.wait_text("3 jobs", ".notice.good", 30)
    web.project.run(FIXED="1")

    assert db.statuses() == {"done": 3}
    browser.open(f"{web.url}/admin/supervisor/job/{ids[0]}/change/")
    browser.one(".object-tools a[href^='/jobs/']").click()
    browser.wait_text("ann", ".timeline", 30)
    browser.quiet()


@pytest.mark.parametrize("web", ["gunicorn"], indirect=True)
def test_changing_the_timing_of_a_schedule_needs_its_own_permission_and_is_recorded(web, db, browser):
    from django.contrib.admin.models import LogEntry
    from django.contrib.auth.models import Permission

    add_many(db, 1, 10_000)
    ann, root = web.user("ann", "view_schedule", "override_schedule"), web.user("root", is_superuser=True)
    others = [web.user("reader", "view_schedule"), web.user("bob", *EVERY_PERMISSION)]
    form = {**form_of(root, ann, *others), "cron": "* * * * *"}
    for user in others:
        assert "/schedules/edit" not in user.get("/jobs/schedules").text
        for fields in ({"order": "set"}, {"order": "set", "ask": 1}, {"order": "unset"}):
            refusal = user.post("/jobs/schedules/edit?name=bill:00001", data=form | fields)
            assert (refusal.status_code, "supervisor.override_schedule" in refusal.text) == (403, True)
        assert user.post("/jobs/schedules/edit?name=bill:00001", data=form | {"order": " Set"}).is_client_error
    assert 'value="pause"' not in ann.get("/jobs/schedules").text
    assert ann.post("/jobs/schedules/order", data=form | {"order": "pause", "name": "bill:00001"}).status_code == 403
    assert overrides(db) == []

    browser.open(f"{web.url}/jobs/schedules")
    browser.one("#id_username").send_keys("ann")
    browser.one("#id_password").send_keys("secret\n")
    browser.wait_text("bill:00001", "#schedules", 30)
    find_change_and_reset(browser, db, f"{web.url}/jobs", "ann")

    assert list(LogEntry.objects.order_by("pk").values_list("user__username", "object_id", "change_message")) == [
        ("ann", "bill:09876", "In the dashboard: set schedule (cron: 45 7 * * *; tz: Asia/Tokyo)."),
        ("ann", "bill:09876", "In the dashboard: unset schedule (cron: 0 6 1 * *; tz: UTC)."),
    ]
    fill(browser, "q", "bill:00001\n")
    browser.one("a[href*='name=bill%3A00001']").click()
    fill(browser, "tz", "Asia/Tokyo\n")
    save = browser.one("#save")
    Permission.objects.get(codename="override_schedule").user_set.clear()
    save.click()
    browser.wait_text("You need the permission supervisor.override_schedule")
    assert overrides(db) == []


@pytest.mark.parametrize("web", ["gunicorn"], indirect=True)
def test_a_form_is_sent_after_logging_in_to_the_admin_again(web, db, browser):
    web.user("ann", "change_queue")

    def log_in():
        browser.one("#id_username").send_keys("ann")
        browser.one("#id_password").send_keys("secret\n")
        browser.one("#kinds", 30)

    browser.open(f"{web.url}/jobs/queues")
    log_in()
    first_tab = browser.driver.current_window_handle
    db.execute("delete from django_session")
    fill(browser, "kind", "mail\n")
    browser.one("#sign-in").click()
    browser.driver.switch_to.window(browser.driver.window_handles[-1])
    log_in()
    browser.driver.close()
    browser.driver.switch_to.window(first_tab)
    browser.one("#refusal button").click()

    browser.wait_text("Paused the kind mail.", "main .notice", 30)
    assert db.rows("select kind, paused_by from supervisor.paused_kind") == [("mail", "ann")]


BROKEN_WORDS = """
const name = [...document.querySelectorAll("td *, td")].findLast((node) => node.textContent === arguments[0]);
return [...name.childNodes].filter((part) => {
  const range = document.createRange();
  range.selectNodeContents(part);
  return range.getClientRects().length > 1;
}).map((part) => part.textContent);
"""


@pytest.mark.parametrize("web", ["runserver"], indirect=True)
def test_the_page_for_a_form_has_its_styles_after_the_session_has_ended(web, db, browser):
    enqueue(db, KIND)
    web.user("ann", "change_queue")
    browser.open(f"{web.url}/jobs/queues")
    browser.one("#id_username").send_keys("ann")
    browser.one("#id_password").send_keys("secret\n")
    pause = browser.one("button[value=pause]", 30)
    browser.one("#live").click()
    browser.driver.delete_cookie("sessionid")
    browser.driver.execute_cdp_cmd("Network.clearBrowserCache", {})
    pause.click()

    browser.wait_text("Your session has ended", "#refusal")
    browser.screenshot("django-signed-out")
    assert browser.script("return getComputedStyle(document.querySelector('.top')).display") == "flex"
    assert web.anonymous.get("/jobs/static/%2e%2e/app.py").is_redirect


@each_web_server
def test_every_route_refuses_strangers_users_without_permission_and_other_sites(web, db):
    [job_id] = enqueue(db, KIND)
    root = web.user("root", is_superuser=True)
    strangers = [web.anonymous, web.user("customer", *EVERY_PERMISSION, is_staff=False)]
    staff, reader = web.user("staff"), web.user("reader", "view_job", "view_queue", "view_schedule")
    form = {**form_of(root, *strangers, staff, reader), "order": "cancel", "id": job_id}
    other_site = {"sec-fetch-site": "cross-site"}

    for method, path in every_route(db):
        data = form if method == "POST" else None
        for stranger in strangers:
            refused = stranger.request(method, path, data=data)
            assert refused.status_code == 401 if data else refused.headers["location"].startswith("/admin/login/"), path
        assert staff.request(method, path, data=data).status_code == 403, path
        assert root.request(method, path, data=data, headers=other_site).status_code == 403, path
        if method == "POST" and path != "/jobs/login":
            assert reader.post(path, data=form).status_code == 403, path
            assert root.post(path, data={**form, "form_token": ""}).status_code == 403, path
            for headers in ({"origin": "http://other.test"}, {**other_site, "sec-fetch-mode": "navigate"}):
                assert root.post(path, data=form, headers=headers).status_code == 403, path

    assert job(db, job_id)["status"] == "queued"
    assert root.get("/jobs/", headers={**other_site, "sec-fetch-mode": "navigate"}).is_success
    assert root.get("/closed/").is_redirect
    assert "needs a PostgreSQL database" in root.get("/lite/").text
    assert root.post("/jobs/jobs/order", data=form).status_code == 303
    assert job(db, job_id)["status"] == "cancelled"


@pytest.mark.parametrize("web", ["uvicorn"], indirect=True)
def test_each_page_and_action_needs_its_own_permission(web, db):
    job_id, failure = dead(db, KIND)
    users = {name: web.user(name, name, *["view_job"] * (name == "delete_job")) for name in EVERY_PERMISSION}
    root = web.user("root", is_superuser=True)
    form = form_of(root, *users.values())

    def allowed(path, **fields):
        method, data = ("POST", form | fields) if fields else ("GET", None)
        codes = {name: user.request(method, f"/jobs/{path}", data=data).status_code for name, user in users.items()}
        assert max(codes.values()) < 500
        return {name for name, code in codes.items() if code != 403}

    for path in ("overview.json", "charts", "failures", "jobs", f"jobs/{job_id}.json"):
        assert allowed(path) == {"view_job", "change_job", "delete_job"}
    assert allowed("queues") == allowed("health.json") == {"view_queue", "change_queue"}
    assert allowed("schedules") == {"view_schedule", "change_schedule"}
    assert allowed("outbox") == allowed("outbox/order", order="drop", id=1) == set()
    assert root.get("/jobs/outbox").is_success
    assert users["view_queue"].get("/jobs/").headers["location"] == "/jobs/queues"
    for page in ("/jobs/jobs?status=dead", f"/jobs/jobs/{job_id}"):
        assert 'value="delete"' in root.get(page).text
        assert 'value="delete"' not in users["change_job"].get(page).text
    for page, target in {"": "", "job/": "jobs", "queue/": "queues", "schedule/": "schedules"}.items():
        assert f'href="/jobs/{target}"' in root.get(f"/admin/supervisor/{page}").text
    assert root.post("/jobs/failures/order", data={**form, "order": "canary", "failure": failure}).status_code == 400

    assert allowed("queues/order", order="pause", queue="default") == {"change_queue"}
    assert allowed("kinds/order", order="pause_kind", kind=KIND) == {"change_queue"}
    assert allowed("schedules/order", order="pause", name="nightly") == {"change_schedule"}
    assert allowed("jobs/order", order="retry", id=job_id) == {"change_job"}
    assert allowed("jobs/all?order=%20Delete", status="dead") == {"delete_job"}
    assert allowed("jobs/all?order=retry", order="delete") == set()
    assert allowed("jobs/order", order="delete", id=job_id) == {"delete_job"}
    assert "change_queue" in root.get("/jobs/queues.json").text


@pytest.mark.parametrize(
    ("web", "requests"),
    [("runserver", 100), *(pytest.param(name, 1000, marks=pytest.mark.slow) for name in SERVERS)],
    indirect=["web"],
)
def test_connections_and_threads_do_not_grow_with_requests(web, db, requests, report):
    enqueue(db, KIND)
    root = web.user("root", is_superuser=True)
    pages = ["/jobs/", "/jobs/jobs", "/jobs/jobs/1", "/jobs/queues.json", "/jobs/static/style.css"]

    def resources_after(count):
        with ThreadPoolExecutor(4) as clients:
            assert {response.status_code for response in clients.map(root.get, pages * (count // 5))} == {200}
        return len(db.server_sessions("pg-supervisor dashboard")), web.threads()

    before, after = resources_after(40), resources_after(requests)

    report(f"(connections, threads): {before} at first, {after} after {requests} more requests")
    processes = len(web.pids())
    assert 0 < after[0] <= 4 * processes
    wait_until(lambda: web.threads() <= 16 * processes, what="the threads of requests have ended")
    wait_until(lambda: not db.server_sessions(""), what="Django has closed its connections")
