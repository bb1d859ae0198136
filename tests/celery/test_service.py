"""A supervisor in place of Celery's workers and beat, and the check before it."""

import itertools
import json
import subprocess
import sys

import pytest
from celery.exceptions import NotRegistered, TaskRevokedError, WorkerLostError
from cryptography.fernet import Fernet

from supervisor import enqueue
from supervisor.core.runtime import encryption
from tests.celery import shop
from tests.celery.helpers import APP, PATIENCE_S, command, job_of, noted
from tests.support.service import ROOT, Service
from tests.support.waiting import wait_until

SIGNALS = """celeryd_init worker_init worker_process_init worker_ready task_received task_prerun task_success
task_postrun worker_shutting_down worker_process_shutdown worker_shutdown"""


def test_signals_come_in_order_beside_native_handlers_and_all_is_encrypted(db, service, monkeypatch):
    key = Fernet.generate_key().decode()
    monkeypatch.setattr(encryption, "keyring", lambda: encryption.Keyring(key))
    running = service(
        arguments=["--celery", APP],
        handlers="tests.support.main_thread_handlers",
        processes=1,
        payload_keys=key,
        keep_payload=True,
        env={"SHOP_SIGNALS": SIGNALS},
    )
    assert shop.add.delay("top ", "secret").get(timeout=PATIENCE_S) == "top secret"
    for _ in range(3):
        enqueue(db.connect(), "m.meet")
    wait_until(lambda: db.statuses() == {"done": 4}, PATIENCE_S)
    assert running.stop() == 0
    assert [one for [one] in db.rows("select note from effects where note !~ ' ' order by at")] == SIGNALS.split()
    assert "secret" not in str([db.rows(f"table supervisor.{one}") for one in ("history", "celery_state")])


def test_one_supervisor_fires_the_schedules_and_a_deploy_starts_no_task_twice(db, service):
    schedule = {"beat_schedule": {"often": {"task": "record", "schedule": 0.5, "args": ["tick"]}}}
    options = {"celery": APP, "handlers": "", "processes": 1, "env": {"SHOP_SETTINGS": json.dumps(schedule)}}
    first = service(drain_timeout_s=0, **options)
    result = shop.nap.delay()
    wait_until(lambda: result.state == "NAPPING", PATIENCE_S)
    second = service(**options)
    before = db.value("select count(*) from supervisor.jobs")
    wait_until(lambda: noted(db, "tick") > before + 2, PATIENCE_S)  # although the first one's worker is busy
    assert not second.events("celery.beat_started")

    first.hurry()
    with pytest.raises(WorkerLostError, match="no acks_late"):
        result.get(timeout=PATIENCE_S)
    job_of(db, result, "dead")
    second.wait_event("celery.beat_started", PATIENCE_S)
    before = noted(db, "tick")
    wait_until(lambda: noted(db, "tick") > before + 1, PATIENCE_S)
    causes = db.rows("select key from supervisor.celery_state where key ^@ 'sent:shop often'")
    runs = sorted(float(key.split()[2]) for [key] in causes)
    assert min(later - earlier for earlier, later in itertools.pairwise(runs)) > 0.49


def test_the_check_names_unsupported_features(db):
    shop.add.delay(1, 1)
    clean = command(db, "check", "--celery", APP)
    assert (clean.returncode, "rate_limit" in clean.stdout) == (0, True), clean
    assert "\n  do " not in clean.stdout, "a note about a difference asks for nothing"
    odd = {"task_serializer": "pickle", "worker_pool": "gevent", "worker_lost_wait": 1, "broker_transport": "memory"}
    odd |= {"task_reject_on_worker_lost": True, "result_backend_transport_options": {"master_name": "old"}}
    said = command(db, "check", "--json", SHOP_SETTINGS=json.dumps(odd), SHOP_SIGNALS="worker_init heartbeat_sent")
    found = json.loads(said.stdout)["findings"]
    for word, level in {
        "pickle": "problem",
        "broker_transport": "problem",
        "task_reject_on_worker_lost": "warning",
        "result_backend_transport_options": "warning",
        "gevent": "warning",
        "worker_lost_wait": "note",
        "heartbeat_sent": "warning",
        "rate_limit": "note",
    }.items():
        assert [one["level"] for one in found if word in one["detail"]] == [level], word
    assert {one["remedy"] for one in found if one["check"] == "refused"} == {"change it as described above"}
    assert (said.returncode, noted(db, "worker_init")) == (4, 0)


def test_the_caller_of_a_removed_task_learns_that_it_is_dead(db, service):
    options = {"celery": APP, "handlers": "", "processes": 1}
    old = service(env={"SHOP_IS_OLD": "yes"}, **options)
    assert shop.add.delay(1, 1).get(timeout=PATIENCE_S) == 2
    old.stop()
    db.rows("update supervisor.handler_version set expires_at = now() returning 1")
    result = shop.app.send_task("removed", link_error=shop.record.si("errback"))
    service(unknown_kind_limit_s=0.01, **options)
    wait_until(result.ready, PATIENCE_S)  # a long wait in `get` would warn about the unknown task
    with pytest.raises(NotRegistered, match="removed"):
        result.get(timeout=PATIENCE_S)
    wait_until(lambda: noted(db, "errback"), PATIENCE_S)


def test_a_task_gets_its_final_state_in_any_queue(db, service):
    options = {"celery": APP, "handlers": "", "processes": 1}
    chosen = service(queues="chosen", keep_payload=True, **options)
    with pytest.raises(WorkerLostError):
        shop.crash.apply_async(["chosen"], queue="chosen").get(timeout=PATIENCE_S)
    job_of(db, shop.order.apply_async([True], queue="chosen"), "done")
    chosen.stop()

    service(queues="celery", **options)
    wait_until(lambda: shop.app.control.ping(timeout=0.01), PATIENCE_S)
    with pytest.raises(TaskRevokedError):
        shop.add.apply_async((1, 1), queue="unserved", expires=0.01).get(timeout=PATIENCE_S)


def test_a_task_that_another_has_sent_knows_its_cause(db, service):
    service(arguments=["--celery", APP], processes=1)
    assert (shop.add.s(1, 2) | shop.add.s(3)).delay().get(timeout=PATIENCE_S) == 6
    first, second = (job_id for [job_id] in db.rows("select id from supervisor.jobs where kind = 'add' order by id"))
    assert db.rows("select job_id, parent from supervisor.cause where parent is not null") == [(second, first)]


@pytest.mark.parametrize(
    ("variables", "remedy"),
    [
        ({}, "`supervisor run --celery"),
        ({"DJANGO_SETTINGS_MODULE": "tests.contract.django_settings"}, "`manage.py supervisor run`"),
    ],
    ids=["plain", "django"],
)
def test_a_worker_of_celery_is_refused_without_a_traceback(db, variables, remedy):
    worker = [sys.executable, "-m", "celery", "-A", APP, "worker", "--pool", "solo", "--without-mingle"]
    env = Service(db, handlers="", celery=APP).env_of("run") | variables
    refused = subprocess.run(worker, cwd=ROOT, env=env, capture_output=True, text=True, timeout=PATIENCE_S)
    assert (refused.returncode, "Traceback" in refused.stderr) == (1, False), refused.stderr
    assert remedy in refused.stderr
