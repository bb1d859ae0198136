"""A worker imports the workflow engine only if it may create a `Job`, and then before the fork."""

import json
import shutil
import subprocess
import sys

import pytest

from tests.support.jobs import enqueue, job
from tests.support.service import ROOT
from tests.support.waiting import wait_until
from tests.support.written_handlers import application

REPORT = """
import json, os, sys

def engine_modules():
    return [name for name in sys.modules if name.startswith("supervisor.workflows")]

at_fork = []
os.register_at_fork(after_in_child=lambda: at_fork.extend(engine_modules()))
at_import = engine_modules()

@handler("report", max_attempts=1)
def report() -> None:
    counts = {"at_import": len(at_import), "at_fork": len(at_fork), "in_job": len(engine_modules())}
    (HERE / "counts").write_text(json.dumps(counts))
"""
TAKES_JOB = """
@handler("workflow")
def takes_job(job: Job) -> None: ...
"""
LEAVES_A_THREAD = """
import threading
threading.Thread(target=threading.Event().wait, daemon=True).start()
"""


def finish(db, kind):
    [job_id] = enqueue(db, kind)
    wait_until(lambda: job(db, job_id)["status"] in ("done", "dead"), 60)
    assert (job(db, job_id)["status"], job(db, job_id)["last_error"]) == ("done", None)


@pytest.fixture
def counts(db, service, tmp_path):
    """Start a service with the handlers of *code*. Returns how many modules of the engine its worker has, and when."""

    def start(code):
        # With another time zone, the service is no fork of the template (support/warm), which has imported everything.
        service(processes=1, handlers="shop", env=application(tmp_path, code + REPORT)["env"] | {"TZ": "Etc/GMT+1"})
        finish(db, "report")
        return json.loads((tmp_path / "counts").read_text())

    return start


def test_a_worker_whose_handlers_take_no_job_imports_no_module_of_the_engine(counts):
    assert counts("") == {"at_import": 0, "at_fork": 0, "in_job": 0}


@pytest.mark.parametrize(
    "code",
    [TAKES_JOB, "@middleware\ndef around(job: Job):\n    yield\n", "@on_error\ndef failed(job: Job, error): ...\n"],
    ids=["handler", "middleware", "error hook"],
)
def test_the_engine_is_imported_before_the_fork_if_something_takes_a_job(counts, code):
    found = counts(code)
    assert found["at_fork"] == found["in_job"] > 50


def test_the_engine_is_shared_even_if_each_worker_imports_the_handlers_itself(counts):
    found = counts(TAKES_JOB + LEAVES_A_THREAD)
    assert found["at_import"] == found["in_job"] > 50


def test_a_middleware_that_a_start_hook_declares_can_run_steps(db, counts):
    found = counts("""
import contextvars
current = contextvars.ContextVar("job")

def remember(job: Job):
    current.set(job)
    yield

@on_worker_start
def declare():
    middleware(remember)

@handler("steps", max_attempts=1)
def steps() -> None:
    assert current.get().step("add", sum, [1, 2]) == 3
""")
    assert found["at_fork"] == found["in_job"] > 50
    finish(db, "steps")


def test_the_engine_is_imported_at_the_first_job_of_a_handler_that_is_declared_late(db, counts):
    found = counts("""
async def late(job: Job) -> None:
    assert await job.step("add", sum, [1, 2]) == 3

@handler("declare")
def declare() -> None:
    handler("late", max_attempts=1)(late)
""")
    assert found["in_job"] == 0
    finish(db, "declare")
    finish(db, "late")


def test_an_engine_that_a_deploy_has_replaced_is_not_imported(tmp_path):
    shutil.copytree(ROOT / "supervisor", tmp_path / "supervisor")
    code = """
import pathlib, sys
from supervisor.service.worker.services import workflow_engine
with pathlib.Path("supervisor/workflows/root.py").open("a") as file:
    file.write("RELEASE = 'next'")
try:
    workflow_engine.load()
except RuntimeError as error:
    print(error, "supervisor.workflows" in sys.modules)
"""
    done = subprocess.run([sys.executable, "-c", code], cwd=tmp_path, capture_output=True, text=True, timeout=60)
    assert done.stdout.endswith("Restart the supervisor False\n"), done.stderr
