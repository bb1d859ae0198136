"""What an application has told Celery also holds here."""

import base64
import json
import signal
import subprocess
import sys
import tracemalloc
import warnings
from collections import OrderedDict
from datetime import date

import pytest
from celery import Celery, Task
from cryptography.fernet import Fernet
from kombu import Queue
from kombu.exceptions import OperationalError

from bench.tools.ports import free_port
from supervisor import correct_job
from supervisor.celery import idle_tasks, pool_size, transport
from supervisor.core.runtime import encryption, exit_codes
from supervisor.core.runtime.platform.cgroup import usable_cpus
from tests.celery import shop, stateful
from tests.celery.helpers import APP, PATIENCE_S, command, job_of, noted
from tests.support.service import ROOT, Service
from tests.support.waiting import wait_until

SECRET = "correct-horse-battery"


def supervisor(db, conf, **settings):
    running = Service(db, celery=APP, handlers="", env={"SHOP_SETTINGS": json.dumps(conf)}, **settings)
    if "processes" not in settings:
        running.env.pop("SUPERVISOR_PROCESSES", None)
    return running


# ---- the number of processes


@pytest.mark.parametrize(
    ("conf", "count"),
    [
        ({}, None),
        ({"worker_concurrency": "3"}, 3),
        ({"worker_concurrency": 3, "worker_pool": "celery.concurrency.prefork:TaskPool"}, 3),
        ({"worker_concurrency": 3, "worker_pool": "solo"}, 1),
        *(({"worker_concurrency": 500, "worker_pool": pool}, None) for pool in ("threads", "gevent", "eventlet")),
    ],
)
def test_worker_concurrency_counts_processes_only_with_a_pool_of_processes(conf, count):
    with Celery("pool", set_as_current=False, fixups=[], changes=conf) as app:
        assert pool_size.of_settings(app) == count


@pytest.mark.parametrize(
    ("wanted", "settings", "count"),
    [
        (1, {}, 1),
        (usable_cpus() + 1, {}, usable_cpus() + 1),
        (1, {"processes": 2}, 2),
        (usable_cpus() + 1, {"celery_threads": 2}, usable_cpus()),
    ],
    ids=["fewer", "more", "processes", "threads"],
)
def test_the_supervisor_starts_that_many_unless_it_was_told(db, wanted, settings, count):
    result = shop.add.delay(1, 1)
    with supervisor(db, {"worker_concurrency": wanted}, **settings) as running:
        assert running.wait_event("supervisor.ready", PATIENCE_S)["workers"] == count
        assert result.get(timeout=PATIENCE_S) == 2
        assert running.stop() == 0
    assert sorted(event["slot"] for event in running.events("worker.ready")) == list(range(count))
    assert running.events("worker.exited") == []


# ---- queues


def test_a_route_outside_of_task_queues_needs_a_choice(db):
    conf, result = {"task_routes": {"add": "gpu"}}, shop.add.apply_async((1, 1), queue="gpu")
    with supervisor(db, conf, processes=2) as running:
        assert running.wait_exit(PATIENCE_S) == exit_codes.CONFIG
    [refusal] = running.events("supervisor.refused")
    assert "'gpu'" in refusal["reason"]
    assert db.statuses() == {"queued": 1}
    with supervisor(db, conf, processes=1, queues="*"):
        assert result.get(timeout=PATIENCE_S) == 2


@pytest.mark.parametrize(
    ("url", "options", "seconds"),
    [
        ("amqp://old", {"message_ttl": 60}, 60),
        ("supervisor://", {"queue_arguments": {"x-message-ttl": 0}}, 1),
        ("redis://old", {"message_ttl": 60}, None),
        ("amqp://other", {"queue_arguments": {"x-message-ttl": 60_000, "x-dead-letter-exchange": "later"}}, None),
    ],
)
def test_a_task_must_start_within_the_ttl_that_its_broker_applied(db, url, options, seconds):
    """Each case has its own URL, because kombu declares a queue once for each broker."""
    conf = {**shop.SETTINGS, "broker_url": url, "task_queues": [Queue("celery", **options)]}
    with Celery("ttl", set_as_current=False, fixups=[], changes=conf) as app:
        app.send_task("add", (1, 1), countdown=600)
    assert db.value("select round(extract(epoch from start_by - run_at)) from supervisor.job") == seconds


# ---- beat and the connection


@pytest.mark.parametrize("flags", [[], ["--quiet"]])
def test_celery_beat_refuses_to_send_what_supervisors_send(db, tmp_path, flags):
    (tmp_path / "plain.py").write_text(
        "import os\nfrom celery import Celery\n"
        "app = Celery('plain', broker_transport='supervisor.celery:Transport')\n"
        "app.conf.beat_schedule = {'often': {'task': 'record', 'schedule': 0.1}}\n"
        "app.conf.broker_transport_options = {'beat': 'OWN_BEAT' not in os.environ}\n"
    )
    words = [sys.executable, "-m", "celery", *flags, "-A", "plain", "beat"]
    env = {"SUPERVISOR_DATABASE_URL": db.conninfo, "PYTHONPATH": str(ROOT)}
    refused = subprocess.run(words, cwd=tmp_path, env=env, capture_output=True, text=True, timeout=PATIENCE_S)
    assert (refused.returncode, "twice" in refused.stdout + refused.stderr, db.statuses()) == (1, True, {})
    with subprocess.Popen(words, cwd=tmp_path, env=env | {"OWN_BEAT": "1"}) as beat:
        try:
            wait_until(db.statuses, PATIENCE_S)
        finally:
            beat.kill()


def test_ensure_connection_needs_a_database(monkeypatch):
    with shop.app.connection() as conn:
        conn.ensure_connection(max_retries=0)
    monkeypatch.setenv("SUPERVISOR_DATABASE_URL", f"postgresql://127.0.0.1:{free_port()}/none")
    failures = []
    with shop.app.connection() as conn, pytest.raises(OperationalError):
        conn.ensure_connection(lambda *_: failures.append(1), max_retries=2, interval_start=0, interval_step=0)
    assert len(failures) == 2


def test_the_check_gets_past_an_import_that_waits_for_the_broker(db, tmp_path):
    (tmp_path / "waiting.py").write_text("from tests.celery.shop import app\napp.connection().ensure_connection()")
    done = command(db, "check", "--celery", "waiting:app", "--time-limit", "60", PYTHONPATH=f"{ROOT}:{tmp_path}")
    assert done.returncode == 0, done


def test_dropped_events_are_reported_once():
    transport._warn_of_events.cache_clear()
    with warnings.catch_warnings(record=True) as caught, shop.app.events.default_dispatcher() as dispatcher:
        warnings.simplefilter("always")
        for _ in range(3):
            dispatcher.send("task-sent")
    assert ["drops Celery's events" in str(one.message) for one in caught].count(True) == 1


# ---- on_failure


def test_on_failure_never_sees_the_state_of_another_run(db, service, tmp_path):
    options = {"celery": stateful.APP, "handlers": "", "processes": 1}
    first = service(**options)
    stateful.encode.delay("crashing", str(tmp_path / "gate"))
    wait_until((tmp_path / "gate.began").exists, PATIENCE_S)
    first.send(signal.SIGUSR1)  # so that the other supervisor announces the crash
    service(**options)
    stateful.encode.delay("good").get(timeout=PATIENCE_S)
    (tmp_path / "gate").touch()
    failures = "select array_agg(note) from effects where note ~ ' failed with '"
    db.wait_for(failures, ["crashing failed with None [] []"], PATIENCE_S)


def remembered_tasks(monkeypatch, count, **attributes):
    """*count* tasks whose base class has these *attributes*, as a worker notes them at its start."""

    def nothing(): ...

    monkeypatch.setattr(idle_tasks, "_states", {})
    app, base = Celery(set_as_current=False), type("Base", (Task,), attributes)
    tasks = [app.task(name=f"task{number}", base=base, shared=False)(nothing) for number in range(count)]
    idle_tasks.remember(app)
    return tasks


def test_a_task_may_have_a_container_that_cannot_be_copied(monkeypatch):
    class Recent(OrderedDict):
        def __init__(self, size):
            super().__init__()
            self.size = size

    [task] = remembered_tasks(monkeypatch, 1, recent=Recent(10))

    assert idle_tasks.copy_of(task).recent is task.recent


def test_a_table_that_many_tasks_inherit_is_copied_once(monkeypatch):
    table = [0] * 1_000_000
    tracemalloc.start()
    try:
        tasks = remembered_tasks(monkeypatch, 20, table=table)
        used_bytes = tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
    idle_tasks.copy_of(tasks[0]).table.clear()

    assert used_bytes < 5 * sys.getsizeof(table)
    assert len(idle_tasks.copy_of(tasks[1]).table) == len(table) == 1_000_000


# ---- hidden arguments


def shown(db, job_id):
    """What `jobs show` prints, and its payload."""
    text, document = (
        command(db, "jobs", "show", str(job_id), *flags, COLUMNS="300").stdout for flags in ([], ["--json"])
    )
    return text, json.loads(document)["payload"]


@pytest.mark.parametrize(
    ("options", "payload"),
    [
        (
            {"kwargs": {"user": "ann", "password": SECRET}, "kwargsrepr": "{'user': 'ann', 'password': '***'}"},
            {"args": [], "kwargs": {"user": "ann", "password": "***"}},
        ),
        (
            {"args": ["ann"], "kwargs": {"password": SECRET}, "kwargsrepr": "<hidden>"},
            {"args": ["ann"], "kwargs": {"password": "<hidden>"}},
        ),
        ({"args": ["ann", SECRET], "argsrepr": "('ann', '*')"}, {"args": ["ann", "*"], "kwargs": {}}),
    ],
    ids=["literal", "text", "positional"],
)
def test_hidden_arguments_reach_only_the_task_even_after_a_retry(db, service, options, payload):
    result = stateful.log_in.apply_async(**options)
    running = service(celery=stateful.APP, handlers="", processes=1)
    job_id = job_of(db, result, "dead")[0]
    assert noted(db, f"ann {SECRET}") == 2
    text, shown_payload = shown(db, job_id)
    assert shown_payload == payload
    assert SECRET not in text + str(running.log) + str(db.rows("select payload from supervisor.jobs"))


def test_the_log_of_a_failed_task_does_not_have_its_arguments(db, service):
    result = stateful.log_in.delay("ann", SECRET)
    running = service(celery=stateful.APP, handlers="", processes=1)
    job_of(db, result, "dead")
    running.stop()
    assert "raised unexpected" in str(running.log)
    assert SECRET not in str(running.log)


def test_decrypting_a_job_does_not_reveal_hidden_arguments(db, monkeypatch):
    key = Fernet.generate_key().decode()
    monkeypatch.setattr(encryption, "keyring", lambda: encryption.Keyring(key))
    stateful.log_in.apply_async(["ann", SECRET], argsrepr="...")
    job_id = str(db.value("select id from supervisor.job"))
    done = command(db, "jobs", "show", job_id, "--decrypt", "--json", SUPERVISOR_PAYLOAD_KEYS=key)
    assert json.loads(done.stdout)["payload"] == {"args": ["...", "..."], "kwargs": {}}


def test_an_edit_keeps_the_other_hidden_arguments(db, service):
    stateful.log_in.apply_async(kwargs={"user": "ann", "password": SECRET}, kwargsrepr="{}")
    correct_job(db.connect(), db.value("select id from supervisor.job"), {"kwargs": {"user": "bob"}})
    service(celery=stateful.APP, handlers="", processes=1)
    wait_until(lambda: noted(db, f"bob {SECRET}"), PATIENCE_S)


def test_a_task_hides_the_arguments_of_its_chain(db):
    (shop.add.s(1, 2) | stateful.log_in.si("ann", SECRET).set(argsrepr="(...)"))()
    job_id, stored = db.rows("select id, payload ->> 'celery' from supervisor.job")[0]
    assert SECRET.encode() in base64.b64decode(json.loads(stored)["bytes"])
    assert shown(db, job_id)[1] == {"args": [1, 2], "kwargs": {}}


def test_other_arguments_are_shown_as_a_call(db):
    shop.echo.delay((1, 2), "x" * 2000, day=date(2030, 1, 2))
    text, payload = shown(db, db.value("select id from supervisor.job"))
    assert payload["args"] == [[1, 2], "x" * 2000]
    assert ("echo([1, 2], " in text, "argsrepr" in text) == (True, False)
