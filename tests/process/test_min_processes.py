"""`min_processes` keeps a handler's processes ready, and a supervisor says so if processes cannot start."""

import json
import os
import signal
from contextlib import ExitStack

import pytest

from supervisor import handler
from supervisor.core.runtime import exit_codes
from supervisor.errors import InvalidHandler
from tests.doctor.conftest import run_command
from tests.process.apart import CONTAINER, DEADLINE_S, wait_status
from tests.support.dashboard import Dashboard
from tests.support.jobs import enqueue, job
from tests.support.service import ROOT, Service
from tests.support.waiting import wait_until

SHORT_WAITS = """
from supervisor.service.parent.workers.isolation import extra_failures, extra_processes, warm_minimums
extra_failures._PAUSE_S = 0.05, {pause_s}
extra_processes._REUSED_IDLE_S = warm_minimums._YIELDS_FOR_S = warm_minimums._LACKS_MEMORY_S = 0.5
"""


class LoadingService(Service):
    """A service whose health endpoints can be read before it is ready."""

    @property
    def health_port(self):
        return int(self.wait_event("isolated.starting", DEADLINE_S)["health_port"])

    def start_error(self):
        return json.loads(self.get("/readyz")[1]).get("start_errors", {}).get("m.embed", "")


@pytest.fixture
def start(db, tmp_path):
    """Starts a supervisor, and does not wait until it is ready."""

    def start(fault="", *, env=None, container="", pause_s=0.5, **settings):
        (tmp_path / "loads").touch()
        (tmp_path / "fault").write_text(fault)
        (tmp_path / "sitecustomize.py").write_text(container + SHORT_WAITS.format(pause_s=pause_s))
        env = {"MODEL": str(tmp_path), "PYTHONPATH": f"{ROOT}:{tmp_path}", **(env or {})}
        options = {"handlers": "tests.process.minimum_handlers", "processes": 1, "health_port": "auto", **settings}
        return stack.enter_context(LoadingService(db, env=env, **options))

    with ExitStack() as stack:
        yield start


def loads(folder):
    return [int(pid) for pid in (folder / "loads").read_text().split()]


def embed(db, count=1):
    return enqueue(db, "m.embed", count=count, queue="models", max_attempts=1)


def test_the_supervisor_is_ready_only_after_the_load_and_keeps_the_idle_processes(db, start, tmp_path):
    supervisor = start("hang", env={"MINIMUM": "2"})
    wait_status(db, enqueue(db, "m.plain"), "done")
    assert (supervisor.get("/livez")[0], supervisor.get("/readyz")[0]) == (200, 503)
    assert supervisor.events("supervisor.ready") == []

    (tmp_path / "fault").write_text("")
    supervisor.wait_ready()
    assert (supervisor.get("/readyz")[0], len(loads(tmp_path))) == (200, 2)

    before = {process.pid for process in supervisor.processes()}
    wait_status(db, enqueue(db, "m.parse"), "done")
    wait_until(lambda: {process.pid for process in supervisor.processes()} == before, DEADLINE_S, "the parser exits")
    wait_status(db, embed(db, 5), "done")
    assert (supervisor.stop(), len(loads(tmp_path))) == (exit_codes.OK, 2)


def test_a_recycled_or_killed_process_is_replaced_and_the_supervisor_stays_ready(db, start, tmp_path):
    supervisor = start("hang", max_jobs=2)
    assert supervisor.get("/readyz")[0] == 503
    (tmp_path / "fault").write_text("")
    wait_status(db, embed(db, 2), "done")
    wait_until(lambda: len(loads(tmp_path)) == 2, DEADLINE_S)
    wait_status(db, embed(db), "done")

    (tmp_path / "fault").write_text("raise")
    os.kill(loads(tmp_path)[-1], signal.SIGKILL)

    wait_until(lambda: "no weights" in supervisor.start_error(), DEADLINE_S)
    assert supervisor.get("/readyz")[0] == 200


@pytest.mark.parametrize(
    ("fault", "error"),
    [
        ("raise", "model raised ConnectionError: no weights"),
        pytest.param("hang", "its timeout of 2 s", marks=pytest.mark.slow),
        pytest.param("kill", "SIGKILL", marks=pytest.mark.slow),
    ],
)
def test_while_the_model_cannot_load_its_jobs_are_not_claimed_and_other_kinds_run(db, start, tmp_path, fault, error):
    jobs = embed(db, 5)
    supervisor = start(fault, env={"MODEL_TIMEOUT_S": "2"}, renew_every_s=0.5)
    wait_until(lambda: error in supervisor.start_error() and len(loads(tmp_path)) > 2, DEADLINE_S)
    wait_status(db, enqueue(db, "m.plain") + enqueue(db, "m.parse"), "done")

    status, page = supervisor.get("/readyz")
    assert (status, "hunter2" in page) == (503, False)
    assert error in supervisor.wait_event("extra_workers.unavailable")["reason"]
    db.wait_for("select detail -> 'start_errors' ? 'm.embed' from supervisor.parent", True, DEADLINE_S)
    doctor = run_command("supervisor doctor --json", db.conninfo)
    assert (doctor.returncode, error in doctor.stdout) == (exit_codes.PROBLEMS, True)
    assert db.rows("select claims from supervisor.job") == [(0,)] * 5

    (tmp_path / "fault").write_text("")
    supervisor.wait_ready()
    wait_status(db, jobs, "done")
    assert supervisor.start_error() == ""


def test_status_and_the_overview_say_that_the_model_cannot_load(db, start, tmp_path):
    embed(db, 5)
    enqueue(db, "m.plain", queue="unserved")
    supervisor = start("raise", renew_every_s=0.5, queues="default,models")
    db.wait_for("select detail -> 'start_errors' ? 'm.embed' from supervisor.parent", True, DEADLINE_S)
    said = "cannot start the min_processes of m.embed: "

    status = run_command("supervisor status", db.conninfo)
    words = " ".join(status.stdout.split())
    assert (status.returncode, said in words, "no weights" in words, "hunter2" in words) == (0, True, True, False)
    with Dashboard(db, dashboard_read_only=True) as page:
        overview = page.json("/")
        [remark] = [remark for remark in overview["remarks"] if said in remark["text"]]
        assert (remark["level"], "no weights" in remark["text"]) == ("bad", True)
        stalled = [queue["queue"] for queue in overview["queues"] if "cannot start" in queue["backlog"]["trend"]]
        assert (stalled, "cannot start" in overview["totals"]["backlog"]["trend"]) == (["models"], True)

        (tmp_path / "fault").write_text("")
        supervisor.wait_ready()
        page.wait_json("/", lambda data: "cannot start" not in str(data), DEADLINE_S)


@pytest.mark.slow
def test_its_jobs_never_fall_back_to_the_regular_workers(db, start, tmp_path):
    supervisor = start("port")
    supervisor.wait_event("isolation.suspended", DEADLINE_S)
    [waiting] = embed(db)
    wait_status(db, enqueue(db, "m.parse", queue="models"), "done")
    assert (job(db, waiting)["attempts"], loads(tmp_path)) == (0, [])
    assert "FileExistsError" in supervisor.start_error()


def test_a_supervisor_of_other_queues_loads_nothing(start, tmp_path):
    start("raise", queues="default").wait_ready()
    assert loads(tmp_path) == []


def test_a_supervisor_that_excludes_the_queue_loads_nothing(start, tmp_path):
    start("raise", exclude_queues="models").wait_ready()
    assert loads(tmp_path) == []


def test_a_job_that_has_no_other_way_to_get_memory_evicts_the_model_which_then_returns(db, start, tmp_path):
    supervisor = start(container=CONTAINER)
    supervisor.wait_ready()
    wait_status(db, enqueue(db, "m.large"), "done")
    wait_until(lambda: len(loads(tmp_path)) == 2, DEADLINE_S)


@pytest.mark.parametrize(
    ("options", "remedy"),
    [({"isolated_workers": 2}, "Raise it to at least 3"), ({"container": CONTAINER}, "has memory for only 1")],
    ids=["places", "memory"],
)
def test_a_minimum_that_cannot_fit_is_an_error_at_the_start(start, options, remedy):
    supervisor = start(env={"MINIMUM": "2", "MODEL_RUN_MB": "900"}, **options)
    assert supervisor.wait_exit() == exit_codes.CONFIG
    assert remedy in supervisor.wait_event("supervisor.refused")["reason"]
    assert supervisor.events("supervisor.ready") == []


@pytest.mark.parametrize("options", [{}, {"isolated": True}, {"isolated": "reuse", "max_processes": 1}])
def test_a_minimum_needs_reuse_and_must_not_exceed_the_maximum(options):
    with pytest.raises(InvalidHandler, match="min_processes"):
        handler("m.refused", min_processes=2, **options)(lambda: None)


@pytest.mark.parametrize("minimum", ["0", pytest.param("1", marks=pytest.mark.slow)])
def test_until_idle_fails_if_only_jobs_remain_whose_processes_cannot_start(db, start, tmp_path, minimum):
    [stuck], _ = embed(db), enqueue(db, "m.plain")
    supervisor = start("kill", env={"MINIMUM": minimum}, pause_s=2, until_idle_s=3)  # retries do not count as work

    assert supervisor.wait_exit(DEADLINE_S) == exit_codes.SOFTWARE

    assert "m.embed have failed to start 5 times" in supervisor.wait_event("supervisor.stopped")["reason"]
    assert len(loads(tmp_path)) >= 5
    assert (db.statuses(), job(db, stuck)["attempts"]) == ({"done": 1, "queued": 1}, 0)


@pytest.mark.slow
def test_until_idle_waits_for_the_fallback_to_the_regular_workers(db, start):
    embed(db)
    supervisor = start("port", env={"MINIMUM": "0"}, pause_s=2, until_idle_s=0.2)
    assert (supervisor.wait_exit(DEADLINE_S), db.statuses()) == (exit_codes.OK, {"done": 1})
