"""The batches of tenants whose jobs alternate are full, and the tenants keep their shares."""

from collections import Counter

import pytest

from supervisor.queues import set_queue
from tests.process.tenant_batch_handlers import SIZE
from tests.support.jobs import enqueue_all
from tests.support.logins import as_login
from tests.support.pgbouncer import PgBouncer
from tests.support.proxy import Proxy

HANDLERS = "tests.process.tenant_batch_handlers"


def jobs_of(tenant, count, kind="embed.shared", **options):
    headers = {"tenant": str(tenant), "supervisor-inherited": ["tenant"]}
    return [
        {"kind": kind, "payload": {"tenant": tenant}, "headers": headers, "fair_key": f"t{tenant}", **options}
    ] * count


def finished_calls(db):
    """The tenant and the size of each call, in order."""
    db.wait_for("select count(*) from supervisor.job", 0, 90)
    calls = [Counter(map(int, note.split())) for (note,) in db.rows("select note from effects order by at")]
    assert all(len(tenants) == 1 for tenants in calls)
    return [tenants.popitem() for tenants in calls]


@pytest.mark.parametrize(("kind", "processes"), [("embed.shared", 2), ("embed.isolated", 2), ("embed.inherited", 1)])
def test_the_backlogs_of_16_fair_tenants_make_full_batches(db, service, report, kind, processes):
    count = len(enqueue_all(db, [job for tenant in range(16) for job in jobs_of(tenant, 6 * SIZE, kind)]))

    one = service(handlers=HANDLERS, processes=processes)
    sizes = [size for _, size in finished_calls(db)]

    claims = db.value("select sum(claims) from supervisor.jobs")
    report(f"{kind}: batches are {count / len(sizes) / SIZE:.0%} full; {claims} claims for {count} jobs")
    assert sum(sizes) == count
    assert count / len(sizes) >= 0.8 * SIZE
    assert claims <= 1.25 * count
    assert one.events("batch.limited") == []


def test_batches_are_also_full_behind_a_pooler(db, service):
    enqueue_all(db, [job for tenant in range(16) for job in jobs_of(tenant, SIZE)])

    with PgBouncer(db.server, pool=2) as pooler:
        env = {"SUPERVISOR_DATABASE_URL": as_login(db, pooler.conninfo(db.name), "worker")}
        one = service(handlers=HANDLERS, processes=1, env=env, listen_database_url=db.conninfo)
        assert sorted(finished_calls(db)) == [(tenant, SIZE) for tenant in range(16)]
        assert one.stop() == 0


def test_the_jobs_of_a_lost_reply_come_back_and_run_once(db, service):
    enqueue_all(db, [job for tenant in range(16) for job in jobs_of(tenant, SIZE)])

    with Proxy(db.conninfo) as proxy:
        proxy.lose_next("fill_batches")
        one = service(handlers=HANDLERS, processes=1, lease_s=600, env={"SUPERVISOR_DATABASE_URL": proxy.conninfo})
        assert sum(size for _, size in finished_calls(db)) == 16 * SIZE
        assert one.stop() == 0

    assert proxy.lost["fill_batches"] == 1
    assert db.value("select max(claims) from supervisor.jobs") > 1
    assert db.rows("select distinct status, attempts, crashes from supervisor.jobs") == [("done", 1, 0)]


def test_priorities_and_weights_decide_whose_batch_is_next(db, service):
    enqueue_all(db, jobs_of(0, 8 * SIZE, fair_weight=2) + jobs_of(1, 8 * SIZE) + jobs_of(2, 8 * SIZE))
    enqueue_all(db, jobs_of(3, 2 * SIZE, priority=-1))

    service(handlers=HANDLERS, processes=1, concurrency=1)
    calls = finished_calls(db)

    assert calls[:2] == [(3, SIZE)] * 2
    assert Counter(calls[2:14]) == {(0, SIZE): 6, (1, SIZE): 3, (2, SIZE): 3}


def test_the_permits_of_a_limited_queue_go_to_few_full_batches(db, service):
    set_queue(db.connect(), "default", max_running=2 * SIZE)
    enqueue_all(db, [job for tenant in range(16) for job in jobs_of(tenant, 2 * SIZE)])

    service(handlers=HANDLERS, processes=1, concurrency=2)

    assert {size for _, size in finished_calls(db)} == {SIZE}


@pytest.mark.parametrize("count", [1, 3])
def test_batches_that_stay_small_take_what_can_join_them_and_are_reported_once(db, service, count):
    enqueue_all(db, [job for tenant in range(60) for job in jobs_of(tenant, count)])

    one = service(handlers=HANDLERS, processes=1)
    assert [size for _, size in finished_calls(db)] == [count] * 60
    one.stop()

    assert [(line["kind"], line["headers"]) for line in one.events("batch.limited")] == [("embed.shared", ["tenant"])]
