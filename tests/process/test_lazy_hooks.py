"""A lazy start hook runs once in each process whose jobs need its value, and in no other."""

import os
import subprocess
import sys
from collections import Counter

import pytest

from supervisor import cancel_jobs
from supervisor.core.runtime import exit_codes
from tests.process.apart import DEADLINE_S, wait_status
from tests.support.jobs import enqueue, job
from tests.support.pages import examples
from tests.support.service import ROOT
from tests.support.waiting import wait_until

ONE_LIFE = ["store", "model", "saved", "model closed", "store closed"]


@pytest.fixture
def start(service, tmp_path):
    (tmp_path / "notes").touch()
    return lambda **env: service(
        handlers="tests.process.lazy_handlers", processes=1, concurrency=20, env={"LAZY": str(tmp_path), **env}
    )


def notes(folder):
    return (folder / "notes").read_text().splitlines()


def test_jobs_that_ask_together_share_one_call_which_outlives_the_first_of_them(db, start, tmp_path):
    (tmp_path / "wait").touch()
    one = start()
    first = enqueue(db, "lazy.thread")
    wait_until(lambda: "model" in notes(tmp_path), DEADLINE_S)
    jobs = enqueue(db, "lazy.thread", count=10) + enqueue(db, "lazy.loop", count=2) + enqueue(db, "lazy.batch", count=2)
    wait_status(db, enqueue(db, "lazy.other"), "done")

    cancel_jobs(db.connect(), first)
    wait_status(db, first, "cancelled")
    (tmp_path / "wait").unlink()

    wait_status(db, jobs, "done")
    assert one.stop() == exit_codes.OK
    assert notes(tmp_path) == ONE_LIFE


def test_only_the_process_that_needs_the_value_loads_it_and_outside_its_memory_limit(db, start, tmp_path):
    one = start()

    wait_status(
        db, [one for kind in ("thumbnail", "warm", "other") for one in enqueue(db, f"lazy.{kind}", count=3)], "done"
    )

    assert one.stop() == exit_codes.OK
    assert notes(tmp_path) == ONE_LIFE
    assert one.events("hook.failed") == []


@pytest.mark.parametrize(
    ("kind", "how", "error"),
    [("lazy.loop", "fail", "no weights"), ("lazy.warm", "fail", "no weights"), ("lazy.thread", "wait", "its timeout")],
)
def test_a_failure_fails_the_waiting_job_and_the_next_job_tries_again(db, start, tmp_path, kind, how, error):
    (tmp_path / how).touch()
    start(LAZY_TIMEOUT_S="5" if how == "wait" else "60")
    wait_status(db, failed := enqueue(db, kind), "dead")
    assert error in job(db, failed[0])["last_error"]

    (tmp_path / how).unlink()

    wait_status(db, enqueue(db, kind), "done")


_BOUND = "tests.process.thread_bound_handlers"


@pytest.fixture
def vendor(tmp_path):
    (tmp_path / "vendor").mkdir()
    (tmp_path / "vendor/vendored.py").write_text("QUERY = 'select 1'")
    return {"LAZY": str(tmp_path)}


def test_an_isolated_handler_has_the_thread_of_its_hooks_and_the_path_of_its_import(db, service, tmp_path, vendor):
    supervisor = service(handlers=_BOUND, processes=1, isolated_workers=4, env=vendor)

    for kind in ("warm", "main", "batch", "warm", "main"):
        wait_status(db, enqueue(db, f"bound.{kind}"), "done")

    assert supervisor.stop() == exit_codes.OK
    counts = Counter(notes(tmp_path))
    assert counts["used"] == 5
    assert counts["saved"] == counts["closed"] >= 3
    assert supervisor.events("hook.failed") == []


@pytest.mark.parametrize(
    "words",
    [
        ["-m", "supervisor", "try", "bound.warm", "--handlers", _BOUND],
        ["-c", f"from {_BOUND} import *; from supervisor import testing; testing.run(warm)"],
        ["-c", f"from {_BOUND} import *; from supervisor import testing; asyncio.run(testing.run_async(warm))"],
    ],
    ids=["try", "run", "run_async"],
)
def test_without_a_worker_the_same_lazy_hooks_run_in_the_same_thread(db, tmp_path, vendor, words):
    env = os.environ | vendor | {"SUPERVISOR_DATABASE_URL": db.conninfo}

    subprocess.run([sys.executable, *words], cwd=ROOT, env=env, check=True, timeout=DEADLINE_S)

    assert notes(tmp_path) == ["used", "saved", "closed"]


_RUNTIME = """
import os, types
SessionOptions = types.SimpleNamespace
class InferenceSession:
    def __init__(self, path, options):
        with open(os.environ["LAZY"] + "/notes", "a") as file: print(path, options.intra_op_num_threads, file=file)
    def run(self, outputs, inputs): ...
"""


def test_the_manuals_recipe_loads_its_model_once(db, service, tmp_path):
    """The library is a stand-in."""
    [recipe] = examples("hooks.md", __file__)
    (tmp_path / "recipe.py").write_text(recipe.code)
    (tmp_path / "onnxruntime.py").write_text(_RUNTIME)
    service(handlers="recipe", processes=2, env={"PYTHONPATH": f"{ROOT}:{tmp_path}", "LAZY": str(tmp_path)})

    wait_status(db, enqueue(db, "review.score", {"features": [0.5]}, count=20), "done")

    assert notes(tmp_path) == ["model.onnx 2"]


def test_a_hook_that_times_out_in_an_isolated_process_fails_its_job_and_pauses_no_starts(db, start, tmp_path):
    (tmp_path / "wait").touch()
    service = start(LAZY_TIMEOUT_S="3")
    wait_status(db, failed := enqueue(db, "lazy.warm"), "dead")
    assert "its timeout" in job(db, failed[0])["last_error"]

    (tmp_path / "wait").unlink()

    wait_status(db, enqueue(db, "lazy.warm") + enqueue(db, "lazy.thumbnail"), "done")
    assert service.events("extra_workers.unavailable") == []
