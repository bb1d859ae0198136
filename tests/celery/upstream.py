"""Celery's own integration tests of tasks and the canvas, on Redis and on the service. `make celery` runs this.

They come from the source package of the installed Celery, and are kept in build/celery with their output. Only their
fixtures are replaced, and no test gets a second try. Many skip themselves unless the name of the backend begins with
"redis", so ours gets such a name. Their tasks report to Redis in both runs. The outcome on Redis is kept.

Some expect the worker in their own process: they connect to `task_received`, or look which tasks have succeeded. The
fixtures carry these two signals over from the service's worker.
"""

import os
import shutil
import subprocess
import sys
import tarfile
from concurrent.futures import ThreadPoolExecutor
from xml.etree import ElementTree

import celery
import pytest

from bench.tools.redis_server import redis_server
from tests.support.service import ROOT

HOME = ROOT / "build" / "celery"
DIFFERENT = {
    "test_chord::test_chord_on_error": "it reads the chord from Redis itself",
    "test_task_redis_result_backend::test_asyncresult_forget_cancels_subscription": "it counts channels of Redis",
    "test_task_redis_result_backend::test_asyncresult_get_cancels_subscription": "it counts channels of Redis",
    "test_tasks::test_revoke_by_stamped_headers_no_match": "it compares the wording of a worker's reply",
    "test_tasks::test_revoked_by_headers_complex_canvas": "it needs purge and inspect",
    "test_tasks::test_revoked_by_headers_simple_canvas": "it takes a revoke back in the memory of Celery's worker",
    "test_trace_log_arguments::test_task_failed": "it reads the log of a worker in its own process",
    "test_trace_log_arguments::test_task_success": "it reads the log of a worker in its own process",
}
"""The tests that pass only on Redis, with the reason."""

APPLICATION = """
import os
from multiprocessing.connection import Client
from celery import Celery, signals
import supervisor.celery
from t.integration.tasks import ClassBasedAutoRetryTask

app = Celery("celery.tests", broker="supervisor://", backend="redis_by_name:Backend")
app.conf.result_extended = True
app.register_task(ClassBasedAutoRetryTask)

@signals.task_received.connect
def received(request, **_):
    tell(request.request_dict)

@signals.task_success.connect
def succeeded(sender, **_):
    tell(sender.request.id)

def tell(what):
    with Client(os.environ["TO_TESTS"]) as tests:
        tests.send(what)
        tests.recv()
"""
FIXTURES = """

import threading, types
from multiprocessing.connection import Listener
from celery import signals
from celery.worker import request, state
import psycopg
import supervisor.celery

@pytest.fixture(scope="session")
def celery_session_worker(celery_session_app, celery_class_tasks):
    for task in celery_class_tasks:
        celery_session_app.register_task(task)
    threading.Thread(target=hear, args=(Listener(os.environ["TO_TESTS"]), celery_session_app), daemon=True).start()

def hear(listener, app):
    while True:
        with listener.accept() as worker:
            if isinstance(told := worker.recv(), str):
                state.successful_requests.add(told)
            else:
                message, body = types.SimpleNamespace(**told), (told["args"], told["kwargs"], told)
                made = request.Request(message, app=app, headers=told, body=body, decoded=True)
                signals.task_received.send(sender=None, request=made)
            worker.send(None)

@pytest.fixture
def manager(app, celery_session_worker):
    yield Manager(app)
    with psycopg.connect(os.environ["SUPERVISOR_DATABASE_URL"], autocommit=True) as conn:
        conn.execute("select supervisor.cancel_job(array(select id from supervisor.job where lease is null))")
        while conn.execute("select from supervisor.job").rowcount:
            time.sleep(0.05)
"""


def unpacked(name):
    """A fresh directory with Celery's tests, and without its code."""
    release = f"celery-{celery.__version__}"
    if not (source := HOME / f"{release}.tar.gz").exists():
        words = ["download", "-q", "--no-deps", "--no-binary", "celery", f"celery=={celery.__version__}", "-d", HOME]
        subprocess.run([sys.executable, "-m", "pip", *words], check=True)
    shutil.rmtree(place := HOME / name, ignore_errors=True)
    with tarfile.open(source) as archive:
        for member in archive:
            path = member.name.removeprefix(f"{release}/")
            if member.isfile() and ".." not in path and path.startswith(("t/", "pyproject.toml")):
                (place / path).parent.mkdir(parents=True, exist_ok=True)
                (place / path).write_bytes(archive.extractfile(member).read())
    return place


def run(place, **env):
    files = ["t/integration/test_tasks.py", "t/integration/test_canvas.py"]
    words = [sys.executable, "-m", "pytest", "-v", "-p", "celery.contrib.pytest", "--tb=short", "--timeout=150"]
    with (place / "output.txt").open("w") as out:
        subprocess.run([*words, "--junitxml=out.xml", *files], cwd=place, env=os.environ | env, stdout=out, stderr=out)


def passed(place):
    cases = ElementTree.parse(place / "out.xml").iter("testcase")
    return {f"{one.get('classname').rpartition('.')[2]}::{one.get('name')}" for one in cases if len(one) == 0}


@pytest.mark.timeout(3600)
def test_upstream_tests_that_pass_on_redis_pass_here(db, service, open_dir):
    theirs, ours = HOME / f"redis-{celery.__version__}", unpacked("supervisor")
    (ours / "redis_by_name.py").write_text("from supervisor.celery import Backend")
    (ours / "application.py").write_text(APPLICATION)
    with (ours / "t/integration/conftest.py").open("a") as conftest:
        conftest.write(FIXTURES)
    with redis_server() as broker, redis_server() as other, ThreadPoolExecutor() as beside:
        url = f"redis://127.0.0.1:{broker}"
        if not (theirs / "out.xml").exists():
            beside.submit(
                run,
                unpacked(theirs.name),
                TEST_BROKER=url,
                TEST_BACKEND=url,
                REDIS_HOST="127.0.0.1",
                REDIS_PORT=str(broker),
            )
        env = {"REDIS_HOST": "127.0.0.1", "REDIS_PORT": str(other), "PYTHONPATH": f"{ROOT}:{ours}"}
        env["TO_TESTS"] = str(open_dir / "signals")
        service(celery="application:app", handlers="", processes=1, env=env)
        run(
            ours,
            TEST_BROKER="supervisor://",
            TEST_BACKEND="redis_by_name:Backend",
            SUPERVISOR_DATABASE_URL=db.conninfo,
            **env,
        )
    here, there = passed(ours), passed(theirs)
    print(f"\nCelery {celery.__version__}: {len(there)} pass on Redis, and {len(there & here)} of these pass here")
    for name in sorted(there - here):
        print(f"  {name}: {DIFFERENT.get(name, 'NO KNOWN REASON')}")
    assert there - here <= DIFFERENT.keys()
    assert len(there & here) >= 0.95 * len(there) > 0
