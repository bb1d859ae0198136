"""A job knows what has caused it, and every interface can follow its descendants."""

import json

from supervisor import (
    Job,
    SyncJob,
    cancel_jobs,
    delete_jobs,
    enqueue,
    enqueue_batch,
    enqueue_many,
    handler,
    list_jobs,
    send_or_start,
    workflow,
)
from supervisor.core.control.lineage import MAX_RELATIVES, read_lineage
from supervisor.testing import drain
from tests.dashboard.conftest import dashboard  # noqa: F401
from tests.support.cli import cli  # noqa: F401
from tests.support.database import Database
from tests.support.registry import own_registry  # noqa: F401

# ruff: noqa: F811 - the fixtures

HANDLERS = "tests.features.causes.handlers"
KEEP = json.dumps({status: {"*": 3600} for status in ("done", "dead", "cancelled")})


def descendants(conn, job_id, **conditions):
    return sorted(job.id for job in list_jobs(conn, descendants_of=job_id, limit=1000, **conditions).jobs)


def chain(conn, length):
    @handler("link")
    def link(left: int) -> None:
        if left:
            link.enqueue(conn, left - 1)

    first = link.enqueue(conn, length).id
    drain(conn)
    return first


def prune(db):
    db.execute("update supervisor.cause set check_at = now() - interval '1 second'")
    db.execute("select supervisor.prune_piece('causes', %s, 1000)", [KEEP])
    return [job_id for [job_id] in db.rows("select job_id from supervisor.cause order by 1")]


def test_one_command_and_one_page_show_the_webhooks_of_an_order(db, service, cli, dashboard):
    order = enqueue(db.connect(), "order").id
    service(processes=1, handlers=HANDLERS)
    db.wait_for("select count(*) from supervisor.jobs where status in ('done', 'dead')", 4)

    lineage = cli("jobs", "show", str(order), "--json").document["lineage"]
    shipped, paid, receipt = (job["id"] for job in lineage["descendants"])
    assert [(job["kind"], job["status"], job["cause"]["text"]) for job in lineage["descendants"]] == [
        ("webhook", "dead", f"step 'notify#2' of job {order}"),
        ("webhook", "done", f"step 'notify' of job {order}"),
        ("receipt", "done", f"job {paid}"),
    ]
    for command in ("show", "story"):
        rows = [line.split()[:3] for line in cli("jobs", command, str(order)).out.splitlines()]
        assert [str(shipped), "dead", "webhook"] in rows
        assert f"of job {order}" in " ".join(cli("jobs", command, str(shipped)).out.split())
    listed = cli("jobs", "list", "--descendants-of", str(order), "--status", "done", "--json").document["jobs"]
    assert {job["id"] for job in listed} == {paid, receipt}

    board = dashboard()
    section = board.get(f"/jobs/{order}").text.partition('id="caused"')[2].partition("</section>")[0]
    assert all(f'/jobs/{job_id}"' in section for job_id in (paid, receipt, shipped))
    assert ">dead<" in section
    assert f'/jobs/{order}"' in board.get(f"/jobs/{shipped}").text.partition('id="cause"')[2].partition("</p>")[0]
    page = board.get(f"/jobs?descendants_of={paid}").text
    assert (f'/jobs/{receipt}"' in page, f'/jobs/{shipped}"' in page) == (True, False)


def test_every_way_to_enqueue_records_its_caller_and_stores_no_header(db):
    conn = db.connect()

    @handler("other", queue="other")
    def other(n: int = 0) -> None: ...

    @handler("source")
    def source(job: Job) -> None:
        other.enqueue(conn)
        enqueue(conn, "other", queue="other", in_=60, unique_key="new", tags=["a"], headers=job.headers)
        enqueue(conn, "other", queue="other", unique_key="taken")
        enqueue_many(conn, [other.at(unique_key=key).new_job() for key in ("taken", "bulk")])
        enqueue_many(conn, [other.new_job(n) for n in range(6000)])
        enqueue_batch(conn, [other.new_job()], then=other.new_job())
        send_or_start(conn, other.at(unique_key="started").new_job(), "topic", 1)

    taken = other.at(unique_key="taken").enqueue(conn).id
    source_id = source.enqueue(conn).id
    [ran] = drain(conn, queue="default")
    assert ran.status == "done"
    causes = (
        "select c.parent, count(*) from supervisor.job j left join supervisor.cause c on c.job_id = j.id group by 1"
    )
    assert dict(db.rows(causes)) == {source_id: 6006, None: 1}
    assert read_lineage(conn, "supervisor", taken).cause is None
    assert db.rows("select distinct headers from supervisor.job") == [({},)]
    assert db.value("select count(*) from supervisor.message where starts::text like '%caller%'") == 0


def test_a_job_of_another_database_is_no_cause(db, server):
    conn, other_db = db.connect(), Database.create(server)
    try:

        @handler("source")
        def source() -> None:
            enqueue(other_db.connect(), "other")

        source.enqueue(conn)
        drain(conn)
        assert other_db.rows("select headers, (select count(*) from supervisor.cause) from supervisor.job") == [({}, 0)]
    finally:
        other_db.drop()


def test_a_large_gather_does_not_hide_the_other_jobs(db):
    conn = db.connect()

    @handler("part", queue="other")
    def part() -> None: ...

    def notify() -> None:
        part.enqueue(conn)

    @workflow("order")
    def order(job: SyncJob) -> None:
        job.step("notify", notify)
        job.gather("parts", [part.new_job() for _ in range(2 * MAX_RELATIVES)])

    order_id = order.enqueue(conn).id
    drain(conn, queue="default")
    lineage = read_lineage(conn, "supervisor", order_id)
    assert (len(lineage.descendants), lineage.is_cut) == (MAX_RELATIVES, True)
    assert lineage.descendants[0].cause.text == f"step 'notify' of job {order_id}"
    assert lineage.descendants[1].cause.text == f"step 'parts' of job {order_id}, at position 1"
    assert len(descendants(conn, order_id, parent=order_id)) == 2 * MAX_RELATIVES

    cancel_jobs(conn, order_id)
    drain(conn, queue="default")
    assert descendants(conn, order_id, status="queued") == [lineage.descendants[0].id]
    delete_jobs(conn, order_id)
    assert descendants(conn, order_id, status="queued") == [lineage.descendants[0].id]


def test_deleted_jobs_do_not_cut_off_their_descendants(db):
    conn = db.connect()
    first = chain(conn, 4)
    delete_jobs(conn, [first + 1, first + 2])
    delete_jobs(conn, first + 3)
    assert descendants(conn, first) == [first + 4]
    assert [job.status for job in read_lineage(conn, "supervisor", first).descendants] == ["done"] + [
        "no longer kept"
    ] * 3
    assert delete_jobs(conn, descendants_of=first, status="done") == (1, 0)


def test_causes_last_as_long_as_their_jobs(db):
    conn = db.connect()
    first = chain(conn, 4)
    assert prune(db) == [first + 1, first + 2, first + 3, first + 4]
    assert db.value("select min(check_at) > now() + interval '1 hour' from supervisor.cause")
    db.execute("delete from supervisor.history where id < %s", [first + 4])
    prune(db)
    assert prune(db) == [first + 3, first + 4]
    db.execute("delete from supervisor.history")
    prune(db)
    assert prune(db) == []
