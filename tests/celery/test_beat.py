"""Beat calls schedulers as Celery does, and says when it does not work."""

import json
from datetime import UTC, datetime, timedelta
from functools import partial
from zoneinfo import ZoneInfo

import pytest
import redis
from celery import Celery
from celery.schedules import crontab

from bench.tools.redis_server import redis_server
from supervisor.celery import sending, store
from supervisor.celery.beat import StoredScheduler
from supervisor.celery.beat_sending import BeatSendDeduplicator
from tests.celery import shop
from tests.celery.helpers import PATIENCE_S, command, noted, plant
from tests.support import tools
from tests.support.dashboard import Dashboard
from tests.support.packages import beside
from tests.support.service import ROOT
from tests.support.waiting import wait_until

OFTEN = {"beat_schedule": {"often": {"task": "record", "schedule": 0.3, "args": ["tick"]}}}


def fires(db):
    before = noted(db, "tick")
    wait_until(lambda: noted(db, "tick") > before + 1, PATIENCE_S)


def problems(db):
    rows = db.rows("select detail -> 'celery_beat' ->> 'problem' from supervisor.parent order by started_at")
    return [one for [one] in rows]


def scheduler_of(**entry):
    app = Celery("clock", set_as_current=False)
    app.conf.update(shop.SETTINGS, result_backend=None, beat_schedule={"one": {"task": "record", **entry}})
    return StoredScheduler(app)


def test_sentry_monitors_a_schedule(db, service):
    running = service(**plant("sentry"))
    wait_until(lambda: noted(db, "check-in ok"), PATIENCE_S)
    assert (noted(db, "check-in in_progress"), noted(db, "tick"), running.events("celery.beat_failed")) == (1, 1, [])


def test_sentry_learns_of_a_killed_task_and_of_a_time_limit(db, service):
    service(**plant("sentry"))
    shop.crash.delay("for Sentry")
    shop.nap.apply_async(time_limit=1)
    wait_until(lambda: noted(db, "event WorkerLostError") and noted(db, "event TimeLimitExceeded"), PATIENCE_S)


def test_redbeat_fires_and_frees_its_lock_for_the_next_supervisor(db, service):
    tools.require("redis-server", "redis-server")
    path = ":".join(map(str, [ROOT, beside("celery-redbeat==2.4.2"), beside("tenacity==9.3.0")]))
    with redis_server() as port, redis.Redis(port=port) as client:
        settings = {"beat_scheduler": "redbeat.RedBeatScheduler", "redbeat_redis_url": f"redis://127.0.0.1:{port}"}
        options = plant("", settings=OFTEN | settings, PYTHONPATH=path)
        first = service(**options)
        fires(db)
        second = service(**options)
        assert (client.exists("redbeat::lock"), first.stop()) == (1, 0)
        second.wait_event("celery.beat_started", PATIENCE_S)
        fires(db)
        assert (second.stop(), client.exists("redbeat::lock")) == (0, 0)


def test_a_blocked_beat_is_reported_and_holds_up_nothing_else(db, service, request, tmp_path):
    (tmp_path / "blocked").touch()
    settings = OFTEN | {"beat_scheduler": "tests.celery.plant:Gated"}
    options = plant("gated", signals="worker_ready worker_shutdown", settings=settings, PLANT_DIR=str(tmp_path))
    options["lease_s"] = 6  # supervisors report three times in a lease
    stopped = service(**options)
    wait_until(lambda: noted(db, "beat_init True"), PATIENCE_S)
    assert stopped.stop() == 0
    assert [noted(db, one) for one in ("worker_ready", "closed", "worker_shutdown")] == [1, 1, 1]

    leader = service(health_port="auto", **options)
    wait_until(lambda: noted(db, "beat_init True") == 2, PATIENCE_S)
    service(**options)
    wait_until(lambda: problems(db) == ["it is blocked in a receiver of beat_init", None], PATIENCE_S)
    assert leader.metric("supervisor_part_trying_seconds", part="celery_beat") > 0
    request.addfinalizer((dashboard := Dashboard(db).start()).close)
    assert "blocked in a receiver of beat_init" in dashboard.get("/").text
    assert "blocked in a receiver of beat_init" in command(db, "doctor", "--json").stdout

    (tmp_path / "blocked").unlink()  # later than a lease lasts
    fires(db)
    wait_until(lambda: problems(db) == [None, None], PATIENCE_S)
    assert noted(db, "beat_init True") == 2


def test_a_failing_beat_is_reported_and_another_supervisor_takes_over(db, service, tmp_path):
    (tmp_path / "broken").touch()
    settings = OFTEN | {"beat_scheduler": "tests.celery.plant:Gated"}
    service(lease_s=6, **plant("gated", settings=settings, PLANT_DIR=str(tmp_path)))
    wait_until(lambda: problems(db) == ["its scheduler fails with LookupError"], PATIENCE_S)
    assert noted(db, "closed") > 0
    service(**plant("gated", settings=settings, PLANT_DIR=str(tmp_path / "other")))
    fires(db)


def test_entries_that_the_leader_of_the_same_name_lacks_are_reported(db, service):
    other = {"other": {"task": "record", "schedule": 0.3, "args": ["tock"]}}
    leader = service(**plant("", settings=OFTEN))
    leader.wait_event("celery.beat_started", PATIENCE_S)
    assert leader.stop() == 0
    [holder] = json.loads(store.read(["beat entries of shop"])[0][1])
    assert store.hold("beat of shop", holder, 3600)  # so that a slow machine cannot change the leader

    for schedule in (OFTEN["beat_schedule"] | other, other):  # a new version, and another application
        standby = service(lease_s=6, **plant("", settings={"beat_schedule": schedule}))
        assert standby.wait_event("celery.beat_lacks_entries", PATIENCE_S)["entries"] == ["other"]
    wait_until(lambda: sorted("its own name" in str(one) for one in problems(db)) == [False, True], PATIENCE_S)
    assert noted(db, "tock") == 0

    db.execute("update supervisor.celery_state set value = '\"publishes nothing\"' where key = 'beat of shop'")
    wait_until(lambda: problems(db) == [None, None], PATIENCE_S)


def test_a_companion_that_keeps_exiting_is_reported_and_tasks_run(db, service):
    service(lease_s=6, **plant("exit", settings=OFTEN))
    wait_until(lambda: problems(db) == ["its process has exited"], PATIENCE_S)
    assert shop.add.delay(1, 1).get(timeout=PATIENCE_S) == 2


def test_a_scheduler_is_closed_when_its_lease_is_lost(db, service, tmp_path):
    settings = OFTEN | {"beat_scheduler": "tests.celery.plant:Gated"}
    service(**plant("gated", settings=settings, PLANT_DIR=str(tmp_path)))
    fires(db)
    lease = (
        "update supervisor.celery_state set value = '\"other\"', expires_at = {} where key = 'beat of shop' returning 1"
    )
    db.rows(lease.format("'infinity'"))
    wait_until(lambda: noted(db, "closed"), PATIENCE_S)
    db.rows(lease.format("now()"))
    fires(db)
    assert (noted(db, "closed"), noted(db, "beat_init True")) == (1, 2)


@pytest.mark.parametrize("zone", [ZoneInfo("Asia/Tokyo"), None])
def test_the_last_run_is_read_in_the_zone_of_its_schedule(zone):
    last = datetime(2026, 3, 1, 9, tzinfo=zone)
    store.put("beat:clock:one", last.isoformat(), None)
    read = scheduler_of(schedule=crontab(hour=9, minute=0, nowfun=partial(datetime.now, zone))).schedule["one"]
    assert (read.last_run_at, read.last_run_at.tzinfo) == (last, zone)


def test_a_run_is_sent_once_wherever_its_scheduler_is_interrupted(db, monkeypatch):
    def interrupt(*_):
        raise KeyboardInterrupt

    store.put("beat:clock:one", (datetime.now(UTC) - timedelta(days=1)).isoformat(), None)
    for jobs, step in enumerate([(sending, "enqueue_task_once"), (store, "put")]):
        BeatSendDeduplicator(scheduler := scheduler_of(schedule=3600))
        with monkeypatch.context() as patch:
            patch.setattr(*step, interrupt)
            with pytest.raises(KeyboardInterrupt):
                scheduler.tick()
        if not jobs:
            scheduler.close()  # it must not record the unsent run
        assert db.value("select count(*) from supervisor.jobs") == jobs
    BeatSendDeduplicator(scheduler := scheduler_of(schedule=3600))
    assert (scheduler.tick(), db.value("select count(*) from supervisor.jobs")) == (0, 1)
    assert scheduler_of(schedule=3600).tick() > 0


def test_an_entry_that_cannot_be_sent_twice_in_a_row_is_failing():
    sends = BeatSendDeduplicator(scheduler := scheduler_of(schedule=3600, args=[object()]))
    for failing in ([], ["one"]):
        scheduler.apply_entry(scheduler.schedule["one"])
        assert sends.failing_entries() == failing


def test_a_supervisor_that_fires_no_schedules_leaves_beat_to_the_others(db, service):
    staging = service(fire_schedules="off", **plant("", settings=OFTEN))
    service(**plant("", settings=OFTEN)).wait_event("celery.beat_started", PATIENCE_S)
    fires(db)
    assert (staging.events("celery.beat_started"), problems(db)) == ([], [None, None])
