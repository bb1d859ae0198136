"""What Celery does once in its main process happens once in a supervisor, and its logging works as on Celery."""

import json
import signal
from contextlib import ExitStack

import pytest
from celery.exceptions import TimeLimitExceeded

from supervisor import enqueue
from tests.celery import shop
from tests.celery.helpers import PATIENCE_S, command, noted, plant
from tests.support import proc, without_linux
from tests.support.service import Service
from tests.support.waiting import wait_until

ONCE = "celeryd_init worker_init celeryd_after_setup worker_ready worker_shutting_down worker_shutdown"
forks = pytest.mark.skipif(without_linux.EVERYWHERE, reason="it needs a fork server")


@pytest.fixture
def slow_service(db):
    """Start a service whose imports take long: several run at once, or their sources must be compiled."""
    with ExitStack() as stack:

        def start(**options):
            stack.callback((running := Service(db, **options)).close)
            running.start()
            running.wait_ready(PATIENCE_S)
            return running

        yield start


def look():
    return shop.app.send_task("look").get(timeout=PATIENCE_S)


@forks
@pytest.mark.parametrize("handlers", ["", "tests.support.main_thread_handlers"])
def test_signals_are_sent_once_whatever_is_open_and_whichever_worker_dies(db, service, handlers):
    running = service(**plant("thread open subprocess", signals=ONCE, handlers=handlers))
    first, made = look()
    proc.kill(first)
    running.wait_event("worker.ready", PATIENCE_S, count=2)
    assert (look()[1], made) == (["in worker_init"], ["in worker_init"])
    assert [one["pid"] != first for one in running.events("companion.started")] == [True]
    assert running.stop() == 0  # the fixture fails if a subprocess is left
    notes = [one for [one] in db.rows("select note from effects order by at")]
    assert [one for one in notes if " " not in one] == [*ONCE.split(), "atexit"]
    assert ("ready has ['in worker_init']" in notes, running.events("patch.broken")) == (True, [])


@forks
def test_workers_never_share_a_database_connection_of_the_import(db, service):
    running = service(**plant("connection", signals=ONCE))
    assert (len(running.events("handlers.not_shared")), noted(db, "worker_ready")) == (1, 1)


@forks
@pytest.mark.parametrize(("parts", "repeats"), [("connection", 1), ("probe thread", 0)])
def test_the_check_and_the_log_say_whether_each_worker_repeats_the_first_signals(db, service, parts, repeats):
    options = plant(parts, signals="worker_init", settings={"broker_transport_options": {"visibility_timeout": 60}})
    running = service(**options)
    env = {**options["env"], "SUPERVISOR_DATABASE_URL": db.conninfo}
    said = command(db, "check", "--import-network", "--json", "--celery", options["celery"], **env)
    assert said.returncode == 0, said
    found = json.loads(said.stdout)["findings"]
    wait_until(lambda: len(running.events("celery.setting")) == len(found), PATIENCE_S)
    for findings in (found, running.events("celery.setting")):
        assert [one["check"] for one in findings].count("repeated") == repeats
    assert noted(db, "worker_init") == 1 + repeats


@forks
@pytest.mark.parametrize("parts", ["failing", "failing no_celery_log"])
def test_each_error_of_a_startup_receiver_is_logged_once(service, parts):
    running = service(**plant(parts))
    look()
    assert running.stop() == 0
    errors = [str(one.get("reason", one["event"])) for one in running.log if one["level"] == "error"]
    assert sorted(one.split("'")[-2] for one in errors) == sorted([*ONCE.split()[:4], "worker_process_init"])


def test_receivers_see_the_queues_and_the_concurrency_of_the_supervisor(service):
    service(queues="celery,reports*3", celery_threads=3, **plant("curious"))
    assert look()[1] == [["celery", "reports"], 3, None, 3, ["celery", "reports"]]


def test_a_log_file_that_celery_removes_gets_a_warning(db, service, tmp_path):
    running = service(**plant("log_file root_logger", PLANT_DIR=str(tmp_path)))
    shop.app.send_task("talk").get(timeout=PATIENCE_S)
    assert running.stop() == 0
    assert [(tmp_path / "plant.log").read_text().count(one) for one in ("paid with", "of a library")] == [0, 0]
    assert len(running.events("celery.log_handlers_removed")) == 1


def test_without_a_fork_server_each_process_prepares_itself(db, slow_service):
    running = slow_service(under=without_linux.launcher(), **plant("open", signals=ONCE))
    assert look()[1] == ["in worker_init"]
    wait_until(lambda: noted(db, "ready has ['in worker_init']"), PATIENCE_S)
    assert running.stop() == 0
    assert [noted(db, one) for one in ONCE.split()] == [2, 2, 2, 1, 1, 1]


def test_the_companion_is_restarted_and_ends_with_a_killed_parent(db, service):
    running = service(**plant("open", signals=ONCE))
    proc.kill(running.wait_event("companion.started")["pid"])
    wait_until(lambda: noted(db, "worker_ready") == 2, PATIENCE_S)
    running.kill()
    wait_until(lambda: not running.processes(), PATIENCE_S)
    assert noted(db, "worker_shutdown") == 0


def test_the_stop_is_announced_at_once_and_a_receiver_cannot_hold_it_up(db, service):
    running = service(drain_timeout_s=600, **plant("hang", signals=ONCE))
    result = shop.nap.delay()
    wait_until(lambda: result.state == "NAPPING", PATIENCE_S)
    running.send(signal.SIGTERM)
    wait_until(lambda: noted(db, "worker_shutting_down"), PATIENCE_S)
    assert (result.state, noted(db, "worker_shutdown")) == ("NAPPING", 0)
    running.hurry()
    assert (noted(db, "worker_shutdown"), len(running.events("companion.killed"))) == (1, 1)


@pytest.mark.parametrize(
    ("parts", "lines", "audited"),
    [
        ("", ["paid with card 4111", "of a library", "printed"], []),
        (
            "task_logger root_logger",
            ["paid with card ****", "plant: of a library", "plant: printed"],
            ["paid with card ****"],
        ),
        ("own_logging", ["paid with card 4111", "of a library"], ["paid with card 4111", "of a library"]),
    ],
)
def test_each_line_of_a_task_reaches_the_handlers_the_log_and_the_job_once(db, service, parts, lines, audited):
    running = service(**plant(parts))
    shop.app.send_task("talk").get(timeout=PATIENCE_S)
    assert running.stop() == 0
    logged = [one["event"] for one in running.log if one.get("kind") == "talk" and one["event"][:4] != "job."]
    assert (logged, running.noise) == (lines, [])
    stored = str(db.rows("table supervisor.run_log"))
    assert [stored.count(line) for line in lines] == [1] * len(lines)
    assert [
        one for [one] in db.rows("select substr(note, 7) from effects where note ^@ 'audit' order by at")
    ] == audited
    assert running.stdout() == ("printed\n" if parts == "own_logging" else "")
    assert noted(db, "after_setup_task_logger celery.task 20") == ("task_logger" in parts)


def test_native_handlers_keep_the_real_stdout(db, service):
    running = service(**plant("native"))
    enqueue(db.connect(), "shout")
    shop.app.send_task("talk").get(timeout=PATIENCE_S)
    wait_until(lambda: db.statuses() == {"done": 2}, PATIENCE_S)
    assert (running.stop(), running.stdout(), len(running.events("printed"))) == (0, "native\n", 1)


def test_a_task_can_pass_its_redirected_stdout_to_a_subprocess(db, service):
    running = service(**plant(""))
    shop.app.send_task("echo_in_subprocess").get(timeout=PATIENCE_S)
    assert (running.stop(), running.stdout()) == (0, "of a subprocess\n")


def test_a_setting_that_celeryd_init_changes_applies_to_tasks(db, service):
    service(**plant("limit"))
    with pytest.raises(TimeLimitExceeded):
        shop.nap.delay().get(timeout=PATIENCE_S)
