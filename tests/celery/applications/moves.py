"""Real Celery applications move to the supervisor by their settings. Only `make celery-apps` runs this.

Each gets its settings file from settings/, and the lines of MOVE. Its Python code is unchanged. Sentry's SDK reports to
a server on loopback. Nautobot and Weblate keep Redis as their cache.
"""

import io
import json
import re
import shutil
import zipfile
from contextlib import closing
from urllib.parse import urlsplit

import pytest
import requests

from bench.tools.redis_server import redis_server
from tests.celery.applications.installation import PATIENCE_S, Installation
from tests.celery.sentry_server import sentry_server
from tests.support import tools
from tests.support.waiting import wait_slowly

pytestmark = pytest.mark.timeout(3600)

MOVE = """
CELERY_BROKER_TRANSPORT = "supervisor.celery:Transport"
"""
DJANGO_APP = """
INSTALLED_APPS = [*INSTALLED_APPS, "supervisor.django"]
"""
RESULTS = """
CELERY_RESULT_BACKEND = "supervisor.celery:Backend"
"""
TOKEN = "0123456789abcdef0123456789abcdef01234567"


@pytest.fixture
def sentry():
    with sentry_server() as server:
        yield server


@pytest.fixture
def redis_port():
    tools.require("redis-server", "redis-server")
    with redis_server() as port:
        yield port


@pytest.fixture
def nautobot(blank_db, tmp_path, sentry, redis_port):
    env = {
        "NAUTOBOT_ROOT": str(tmp_path),
        "NAUTOBOT_CONFIG": str(tmp_path / "nautobot_settings.py"),
        "NAUTOBOT_REDIS_HOST": "127.0.0.1",
        "NAUTOBOT_REDIS_PORT": str(redis_port),
        "SENTRY_DSN": sentry.dsn,
    }
    with closing(Installation("nautobot", "nautobot-server", blank_db, tmp_path, **env)) as app:
        app.restore(["migrate", "--run-syncdb"])
        yield app


@pytest.fixture
def weblate(blank_db, tmp_path, sentry, redis_port):
    env = {
        "DJANGO_SETTINGS_MODULE": "weblate_settings",
        "TEST_REDIS": f"redis://127.0.0.1:{redis_port}",
        "SENTRY_DSN": sentry.dsn,
    }
    with closing(Installation("weblate", "weblate", blank_db, tmp_path, **env)) as app:
        app.restore(["migrate"])
        yield app


@pytest.fixture
def squad(blank_db, tmp_path, sentry, redis_port):
    env = {
        "ENV": "production",
        "SECRET_KEY": "only for this test",
        "SQUAD_EXTRA_SETTINGS": str(tmp_path / "squad_settings.py"),
        "SQUAD_HOSTNAME": "127.0.0.1",
        "SQUAD_STATIC_DIR": str(tmp_path / "static"),
        "SQUAD_CELERY_BROKER_URL": f"redis://127.0.0.1:{redis_port}",
        "SENTRY_DSN": sentry.dsn,
        "SENTRY_TRACES_SAMPLE_RATE": "1",
    }
    with closing(Installation("squad", "squad-admin", blank_db, tmp_path, **env)) as app:
        # On import, SQUAD runs this script to download the JavaScript of its pages. No setting turns that off.
        [download] = app.venv.glob("lib/*/site-packages/squad/frontend/static/download")
        download.unlink()  # it may be a link into uv's cache
        download.symlink_to(shutil.which("true"))
        app.restore(["migrate"])
        yield app


def call(app, path, method="GET", **options):
    """Send a request to the application's API as its administrator, and return the JSON of the answer."""
    headers = {"Authorization": f"Token {TOKEN}", "Accept": "application/json"}
    url = app.url + urlsplit(path).path
    answer = requests.request(method, url, headers=headers, allow_redirects=False, timeout=PATIENCE_S, **options)
    assert answer.status_code < 300, answer.text[:2000]
    return answer.json()


def logged_in(app, path):
    """A browser's session of the administrator."""
    session = requests.Session()
    page = session.get(app.url + path, timeout=PATIENCE_S).text
    token = re.search(r'name="csrfmiddlewaretoken" value="(\w+)"', page)[1]
    form = {"username": "admin", "password": "admin", "csrfmiddlewaretoken": token}
    assert session.post(app.url + path, data=form, allow_redirects=False, timeout=PATIENCE_S).is_redirect
    return session


def until(fact, what):
    return wait_slowly(fact, PATIENCE_S, what)


def ends_cleanly(app, sentry, failing_receivers=()):
    assert app.stop("supervisor") == 0
    errors = [json.loads(line)["event"] for line in app.log("supervisor").splitlines() if '"level": "error"' in line]
    assert [re.sub(r"Signal handler <function (\w+).*", r"\1", error) for error in errors] == list(failing_receivers)
    assert app.db.rows("select kind, last_error from supervisor.jobs where status = 'dead'") == []
    assert sentry.errors() == []


NAUTOBOT_JOBS = """
import time
from nautobot.apps.jobs import Job, register_jobs

class Endless(Job):
    def run(self):
        print("printed by the job")
        time.sleep(3600)

register_jobs(Endless)
"""
NAUTOBOT_DATA = f"""
from nautobot.extras.models import Job
from nautobot.users.models import Token, User
Token.objects.create(user=User.objects.create_superuser("admin", password="admin"), key="{TOKEN}")
Job.objects.filter(name="Endless").update(enabled=True)
"""


def test_nautobot(nautobot, sentry):
    """It has a manage.py, a serializer, a scheduler and a result backend of its own, and calls `inspect` in views."""
    app = nautobot
    app.add_settings(MOVE + DJANGO_APP)
    (app.place / "jobs").mkdir(exist_ok=True)
    (app.place / "jobs/endless.py").write_text(NAUTOBOT_JOBS)
    app.manage("migrate")
    app.manage("shell", "-c", NAUTOBOT_DATA)
    app.serve("nautobot-server", "supervisor", "run", "--celery", "nautobot.core.celery:app")

    def run_job(name, **options):
        [job] = call(app, "/api/extras/jobs/", params={"name": name})["results"]
        return call(app, f"/api/extras/jobs/{job['id']}/run/", "POST", json={"data": {}, **options})

    def log_of(result):
        return [entry["message"] for entry in call(app, f"{result['url']}logs/")]

    def has_status(result, status):
        return call(app, result["url"])["status"]["value"] == status

    refresh, said = "Refresh Dynamic Group Caches", "No relevant dynamic groups were specified, nothing to do."
    schedule = run_job(refresh, schedule={"name": "each minute", "interval": "custom", "crontab": "* * * * *"})
    result = run_job(refresh)["job_result"]
    until(lambda: has_status(result, "SUCCESS"), "the job succeeds")
    assert said in log_of(result)

    endless = run_job("Endless")["job_result"]
    until(lambda: "printed by the job" in log_of(endless), "the log has what the job has printed")
    assert call(app, "/api/status/")["celery-workers-running"] == 1
    assert requests.get(f"{app.url}/health/", params={"format": "json"}, timeout=PATIENCE_S).ok
    assert "Endless" in logged_in(app, "/login/").get(f"{app.url}/worker-status/", timeout=PATIENCE_S).text
    call(app, f"{endless['url']}cancel/", "POST")
    app.db.wait_for("select count(*) from supervisor.jobs where status = 'cancelled'", 1, PATIENCE_S)
    until(lambda: has_status(endless, "REVOKED"), "Nautobot shows the job as cancelled")

    fired = {"scheduled_job": schedule["scheduled_job"]["id"], "status": "SUCCESS"}
    results = until(lambda: call(app, "/api/extras/job-results/", params=fired)["results"], "the schedule fires")
    assert said in log_of(results[0])
    until(lambda: "nautobot.extras.jobs.run_job" in sentry.traced_tasks(), "Sentry has traced a job")
    # At `worker_ready`, Nautobot reads its queues with Redis's client to repeat the revokes that Celery forgets. That
    # fails on every other broker. The supervisor needs no such help, because it stores revokes.
    ends_cleanly(app, sentry, failing_receivers=["load_canceled_on_start"])


WEBLATE_DATA = f"""
from rest_framework.authtoken.models import Token
from weblate.auth.models import User
admin = User.objects.create_superuser("admin", "admin@example.org", "admin")
Token.objects.filter(user=admin).update(key="{TOKEN}")
"""


@pytest.mark.pg("15")  # the embedded servers lack pg_trgm
def test_weblate(weblate, sentry):
    """It has Sentry with monitors of its schedules, django-celery-beat, five queues and a limit of memory."""
    app = weblate
    app.add_settings(MOVE + RESULTS + DJANGO_APP)
    app.manage("migrate", "supervisor")
    app.manage("shell", "-c", WEBLATE_DATA)
    app.serve("weblate", "supervisor", "run", "--celery", "weblate.utils.celery:app")

    call(app, "/api/projects/", "POST", json={"name": "Shop", "slug": "shop", "web": "https://example.org/"})
    with zipfile.ZipFile(upload := io.BytesIO(), "w") as files:
        files.writestr("en.json", '{"hello": "Hello", "bye": "Goodbye"}')
        files.writestr("de.json", '{"hello": "Hallo"}')
    component = {"name": "Web", "slug": "web", "file_format": "json", "filemask": "*.json", "template": "en.json"}
    created = call(
        app, "/api/projects/shop/components/", "POST",
        data=component | {"new_lang": "none"}, files={"zipfile": ("web.zip", upload.getvalue())},
    )  # fmt: skip
    task_url = until(lambda: call(app, created["url"])["task_url"], "the component names its task")
    task = until(lambda: (found := call(app, task_url))["completed"] and found, "the task ends")
    assert task["result"] == {"component": created["id"]}
    assert "shop/web: " in task["log"]

    def counts():
        translations = call(app, "/api/components/shop/web/translations/")["results"]
        return {one["language_code"]: (one["translated"], one["total"]) for one in translations}

    until(lambda: counts() == {"en": (2, 2), "de": (1, 2)}, "further tasks have read the files")

    heartbeat = "weblate.utils.tasks.heartbeat"  # every two minutes
    until(lambda: heartbeat in sentry.traced_tasks(), "Sentry has traced a scheduled task")
    app.db.wait_for(
        "select total_run_count > 0 from django_celery_beat_periodictask where task = %s", True, 60, [heartbeat]
    )
    monitored = {"monitor_slug": "heartbeat", "status": "ok"}.items()
    until(lambda: any(monitored <= one.items() for one in sentry.items("check_in")), "Sentry has a check-in")
    ends_cleanly(app, sentry)


SQUAD_DATA = f"""
from django.contrib.auth.models import User
from rest_framework.authtoken.models import Token
from squad.ci.models import Backend
from squad.core.models import Group
Token.objects.create(user=User.objects.create_superuser("admin"), key="{TOKEN}")
Group.objects.create(slug="shop").projects.create(slug="web")
Backend.objects.create(name="lab", implementation_type="fake")  # SQUAD's own simulation of a test lab
"""


def test_squad(squad, sentry):
    """It has Sentry, Celery's own scheduler, django-celery-results and msgpack.

    Its Django 4.2 is too old for the app supervisor.django, so it uses the plain commands.
    """
    app = squad
    app.add_settings(MOVE)
    app.env["SUPERVISOR_DATABASE_URL"] = app.db.conninfo
    app.run("supervisor", "migrate")
    app.run("supervisor", "check", "--fail-on", "problem", "--celery", "squad.celery:app")
    app.manage("shell", "-c", SQUAD_DATA)
    app.serve("supervisor", "run", "--celery", "squad.celery:app")

    job = call(app, "/api/watchjob/shop/web/1.0/linux", "POST", data={"backend": "lab", "testjob_id": "7"})
    until(lambda: call(app, f"/api/testjobs/{job}/")["job_status"] == "Finished", "tasks have fetched the results")
    assert call(app, f"/api/testjobs/{job}/")["testrun"]
    assert f"fetching {job}" in app.log("supervisor")

    stored = "select count(*) > 0 from django_celery_results_taskresult where status = 'SUCCESS'"
    app.db.wait_for(stored, True, PATIENCE_S)
    scheduled = "squad.core.tasks.remove_delayed_reports"
    until(lambda: scheduled in sentry.traced_tasks(), "Sentry has traced a scheduled task")
    ends_cleanly(app, sentry)
