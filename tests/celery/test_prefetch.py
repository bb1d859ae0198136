"""Short tasks without `acks_late` are prefetched, unless the application or the supervisor turns that off."""

import json

import pytest

from tests.celery import long_tasks as tasks
from tests.celery.helpers import PATIENCE_S
from tests.support.queue import Holder
from tests.support.waiting import wait_until

APP = "tests.celery.prefetching:app"
NOTE_PREFETCHES = """
create table prefetched (id bigint);
grant insert on prefetched to public;
create function note_prefetch() returns trigger language plpgsql as $$ begin
    insert into public.prefetched values (new.id);
    return null;
end $$;
create trigger note_prefetch after update of lease on supervisor.job
   for each row when (new.lease is not null and not new.had_slot) execute function note_prefetch()
"""


@pytest.mark.parametrize(
    ("conf", "settings"),
    [({"worker_prefetch_multiplier": 1}, {}), ({"worker_disable_prefetch": True}, {}), ({}, {"prefetch": 0})],
)
def test_tasks_can_be_claimed_one_by_one(db, service, conf, settings):
    db.execute(NOTE_PREFETCHES)
    for _ in range(60):
        tasks.pid.apply_async(ignore_result=True)
    service(celery=APP, handlers="", env={"SHOP_SETTINGS": json.dumps(conf)}, processes=1, **settings)
    wait_until(lambda: db.statuses() == {"done": 60}, PATIENCE_S)
    assert db.value("select count(*) from prefetched") == 0


def test_short_tasks_are_prefetched_and_returned_if_they_are_stuck_behind_a_long_one(db, service, tmp_path):
    db.execute(NOTE_PREFETCHES)
    for number in range(80):
        if number == 60:
            tasks.hold.delay(str(tmp_path / "gate"))
        tasks.pid.apply_async(ignore_result=True)
    service(celery=APP, handlers="", processes=1)
    wait_until((tmp_path / "gate.began").exists, PATIENCE_S)
    db.wait_for("select array(select kind from supervisor.job where lease is not null)", ["hold"], PATIENCE_S)
    assert db.value("select count(*) from prefetched join supervisor.job using (id) where attempts = 0") > 0
    (tmp_path / "gate").touch()
    wait_until(lambda: db.statuses() == {"done": 81}, PATIENCE_S)


def test_a_revoke_stops_a_prefetched_task_but_not_one_that_has_started(db):
    results, holder = [tasks.pid.delay() for _ in range(2)], Holder(db)
    db.execute("update supervisor.job set queue = 'default', priority = 0")
    db.execute("select supervisor.declare_recorded_kinds(%s, '{pid}')", [holder.session])
    [started], [waiting] = holder.claim(1, slots=1).ids, holder.claim(1, slots=0).ids
    tasks.app.control.revoke([result.id for result in results])
    assert [result.state for result in results] == ["PENDING", "REVOKED"]
    record = "select supervisor.record_starts(%s, %s::bigint[], '{1,1}')"
    assert db.rows(record, [holder.session, [started, waiting]]) == [(started,)]


def test_a_purge_takes_a_prefetched_task_but_not_one_that_has_started(db):
    for _ in range(2):
        tasks.pid.delay()
    holder = Holder(db)
    db.execute("update supervisor.job set queue = 'default', priority = 0")
    db.execute("select supervisor.declare_recorded_kinds(%s, '{pid}')", [holder.session])
    [started], _ = holder.claim(1, slots=1).ids, holder.claim(1, slots=0)

    with tasks.app.connection() as broker:
        assert broker.default_channel.queue_purge("default") == 1

    assert db.rows("select id from supervisor.job") == [(started,)]


def test_a_warning_says_that_native_handlers_lose_their_prefetching_too(service):
    supervisor = service(
        celery=APP, handlers="", env={"SHOP_SETTINGS": '{"worker_prefetch_multiplier": 1}'}, processes=1
    )
    assert "SUPERVISOR_PREFETCH" in supervisor.wait_event("celery.prefetch_off", level="warning")["remedy"]
