"""A thread that a job has left holds up no unrelated job. Workers also start with a long TMPDIR."""

import shutil
import tempfile

import pytest

from tests.process.apart import DEADLINE_S, wait_status
from tests.support.jobs import enqueue, job
from tests.support.threads import SHARED

HANDLERS = "tests.support.handlers,tests.process.unfinished_handlers,tests.process.left_thread_handlers"


@pytest.fixture
def never(tmp_path):
    return str(tmp_path / "never")


def start_export(db, tmp_path):
    [export] = enqueue(db, "u.unkept", {"until": str(tmp_path / "exported")})
    db.wait_for(f"select count(*) from effects where job_id = {export}", 1, DEADLINE_S)
    return export


@pytest.mark.parametrize("obstacle", ["no room", "start hook"])
def test_a_worker_that_cannot_be_replaced_goes_on_claiming(db, service, tmp_path, never, obstacle):
    settings = {"extra_workers": 0} if obstacle == "no room" else {"env": {"ONLY_ONE": str(tmp_path / "lock")}}
    running = service(handlers=HANDLERS, processes=1, concurrency=3, drain_timeout_s=0.1, **settings)
    export = start_export(db, tmp_path)
    [stuck] = enqueue(db, "u.stuck", {"until": never, "then": "error"}, max_attempts=1)
    running.wait_event("job.thread_stuck" if obstacle == "no room" else "extra_workers.unavailable", DEADLINE_S)

    for priority in (0, 7):  # the second lane is new
        wait_status(db, enqueue(db, "t.sleep", {"seconds": 0.5}, count=2, priority=priority), "done")

    assert [job(db, job_id)["status"] for job_id in (export, stuck)] == ["running"] * 2
    (tmp_path / "exported").touch()
    wait_status(db, [stuck], "dead")
    assert (job(db, export)["status"], db.effects("start")[export]) == ("done", 1)
    wait_status(db, enqueue(db, "t.sleep", {"seconds": 0}), "done")


def test_a_worker_is_replaced_at_once_if_there_is_room_and_exits_although_its_thread_has_ended(db, service, tmp_path):
    running = service(handlers=HANDLERS, processes=1)
    export = start_export(db, tmp_path)
    stuck = enqueue(db, "u.stuck", {"until": str(tmp_path / "end"), "then": "error"}, max_attempts=1)
    retired = running.wait_event("worker.retired", DEADLINE_S)["pid"]

    (tmp_path / "end").touch()
    wait_status(db, stuck, "dead")
    wait_status(db, enqueue(db, "t.sleep", {"seconds": 0}), "done")
    (tmp_path / "exported").touch()

    running.wait_event("worker.exited", DEADLINE_S, pid=retired)
    assert (job(db, export)["status"], db.effects("start")[export]) == ("done", 1)


@pytest.mark.parametrize("how", ["return", "error", "background", "go on"])
def test_left_threads_starve_no_later_call(db, service, never, how):
    count = 2 * SHARED + 1
    enqueue(db, "lt.leave", {"until": never, "how": how}, count=count, max_attempts=1)
    service(handlers=HANDLERS, processes=1, concurrency=1 if how in ("return", "background") else count + 1)
    db.wait_for("select count(*) from effects where note = 'start'", count, DEADLINE_S)

    wait_status(db, enqueue(db, "lt.call", {"seconds": 0}), "done")


def test_slow_calls_that_are_still_wanted_get_no_more_threads(db, service):
    jobs = enqueue(db, "lt.call", {"seconds": 0.6}, count=3 * SHARED)

    service(handlers=HANDLERS, processes=1, concurrency=3 * SHARED)
    wait_status(db, jobs, "done")

    assert db.value("select count(distinct note) from effects") <= SHARED


@pytest.mark.parametrize("length", [77, 200])
def test_workers_and_their_pools_start_with_a_long_tmpdir(db, service, length):
    directory = tempfile.mkdtemp(prefix="x" * (length - len("/tmp/12345678")), dir="/tmp")
    try:
        running = service(handlers=HANDLERS, processes=1, env={"TMPDIR": directory})

        wait_status(db, enqueue(db, "lt.pool", max_attempts=1), "done")
        running.stop()
    finally:
        shutil.rmtree(directory)
