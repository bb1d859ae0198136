"""Headers of `on_enqueue` hooks reach each job that is added, and its children at any depth."""

import asyncio
import json
from contextvars import ContextVar
from dataclasses import dataclass

import pytest

from supervisor import Batch, Ended, Job, NewJob, enqueue, enqueue_batch, enqueue_many, handler, on_enqueue
from supervisor.core.model.hooks import hooks
from supervisor.core.model.new_event import NewEvent
from supervisor.errors import InvalidEvent, InvalidHook, InvalidJob
from tests.db.shared import shares_db
from tests.workflows.stage import db, shared_dbs, stage  # noqa: F401

pytestmark = shares_db
# ruff: noqa: F811 - the fixtures

tenant = ContextVar("tenant", default=None)


@dataclass
class Item:
    n: int = 0


@pytest.fixture(autouse=True)
def hook():
    before, outer = list(hooks().enqueues), tenant.set("acme")
    on_enqueue(lambda: {"tenant": tenant.get()})
    yield
    tenant.reset(outer)
    hooks().enqueues[:] = before


def headers(conn, name="tenant"):
    rows = conn.execute("select kind, headers ->> %s from supervisor.jobs order by id", [name]).fetchall()
    return [tuple(row) for row in rows]


def test_every_way_of_adding_jobs_asks_the_hooks(stage):
    @handler("k")
    def one(n: int = 0) -> None: ...

    conn = stage.conn
    one.enqueue(conn)
    one.enqueue_many(conn, [{"n": n} for n in range(2500)])
    enqueue_many(conn, [NewJob("k", unique_key=f"u{n}") for n in range(30)])
    enqueue_batch(conn, [NewJob("k")], one)
    enqueue(conn, "k", headers={"other": 1})
    assert headers(conn) == [("k", "acme")] * 2534
    tenant.set("globex")
    one.enqueue(conn)
    one.at(headers={"tenant": "own"}).enqueue(conn)
    tenant.set(None)
    plain = one.enqueue(conn).id
    assert [value for _, value in headers(conn)[-3:]] == ["globex", "own", None]
    assert conn.execute("select headers from supervisor.job where id = %s", [plain]).fetchone() == ({},)


@pytest.mark.parametrize("worker_has_the_hook", [True, False])
def test_children_inherit_at_any_depth_and_nothing_else_does(stage, worker_has_the_hook):
    @handler("leaf")
    def leaf() -> None: ...

    @handler("undo")
    def undo(job: Job, ended: Ended) -> None:
        with job.transaction() as conn:
            leaf.enqueue(conn)

    @handler("middle", when_dead=undo, max_attempts=1)
    def middle(job: Job) -> None:
        job.spawn("thread", job.gather, "in a thread", [leaf.new_job()]).result()
        raise OSError("no")

    @handler("many", batch=5)
    def many(items: Batch[Item]) -> None:
        enqueue(stage.conn, "of a batch", in_=600)

    @handler("top")
    async def top(job: Job) -> None:
        await job.gather("parts", [leaf.new_job(), leaf.at(headers={"tenant": "other"}).new_job()])
        await job.wait_all([job.spawn("task", job.gather, "fails", [middle.new_job()])], return_exceptions=True)

    top.at(headers={"private": "x"}).enqueue(stage.conn)
    enqueue(stage.conn, "many")
    tenant.set(None)
    if not worker_has_the_hook:
        hooks().enqueues.clear()
    stage.go()
    enqueue(stage.conn, "afterwards")
    assert sorted(headers(stage.conn), key=str) == [
        ("afterwards", None), *[("leaf", "acme")] * 3, ("leaf", "other"), ("many", "acme"), ("middle", "acme"),
        ("of a batch", "acme"), ("top", "acme"), ("undo", "acme"),
    ]  # fmt: skip
    assert [kind for kind, value in headers(stage.conn, "private") if value] == ["top"]


@pytest.mark.parametrize("nothing", [{}, None])
def test_if_no_hook_names_a_header_those_of_the_job_are_inherited(stage, nothing):
    @handler("top")
    def top() -> None:
        enqueue(stage.conn, "child", in_=600)

    hooks().enqueues.clear()
    on_enqueue(lambda: nothing)
    top.at(headers={"tenant": "a", "tracestate": "of=this"}).enqueue(stage.conn)
    top.at(headers={"tenant": "b"}).enqueue_many(stage.conn, [{}])
    top.at(headers={"tenant": "c", "supervisor-inherited": []}).enqueue(stage.conn)
    plain = top.enqueue(stage.conn).id
    assert stage.conn.execute("select headers from supervisor.job where id = %s", [plain]).fetchone() == ({},)
    hooks().enqueues.clear()
    stage.go()
    assert [value for kind, value in headers(stage.conn) if kind == "child"] == ["a", "b", None, None]
    assert [kind for kind, value in headers(stage.conn, "tracestate") if value] == ["top"]


def test_a_header_of_batch_by_is_inherited_also_if_sql_has_not_listed_it(stage):
    @handler("many", batch=5, batch_by="tenant")
    def many(items: Batch[Item]) -> None:
        enqueue(stage.conn, "child", in_=600)

    hooks().enqueues.clear()
    stage.conn.execute("""select supervisor.enqueue('many', headers => '{"tenant": "a", "private": 1}')""")
    stage.go()
    assert headers(stage.conn) == [("many", "a"), ("child", "a")]
    assert headers(stage.conn, "private") == [("many", "1"), ("child", None)]


@pytest.mark.parametrize("batch_by", [None, "region"])
def test_a_header_that_the_hook_names_is_inherited_also_if_sql_has_not_listed_it(stage, batch_by):
    @handler("top", batch=5, batch_by=batch_by)
    def top(items: Batch[Item]) -> None:
        enqueue(stage.conn, "child", in_=600)

    tenant.set(None)
    stage.conn.execute("""select supervisor.enqueue('top', headers => '{"tenant": "a", "region": 1, "private": 1}')""")
    stage.go()
    assert headers(stage.conn) == [("top", "a"), ("child", "a")]
    assert headers(stage.conn, "private") == [("top", "1"), ("child", None)]


@pytest.mark.parametrize("is_async", [False, True])
def test_in_a_drain_the_handler_sees_the_variables_of_the_test_but_the_hook_does_not(stage, is_async):
    seen = []

    def plain() -> None:
        seen.append(tenant.get())
        enqueue(stage.conn, "child", in_=600)
        tenant.set("b")  # the very object that the test has set
        enqueue(stage.conn, "for b", in_=600)

    async def awaited() -> None:
        await asyncio.to_thread(plain)

    top = handler("top")(awaited if is_async else plain)
    for name in ("a", None, "b"):
        tenant.set(name)
        top.enqueue(stage.conn)
    stage.go()
    enqueue(stage.conn, "afterwards")
    assert seen == ["b"] * 3
    assert [value for kind, value in headers(stage.conn) if kind == "child"] == ["a", None, "b"]
    assert [value for kind, value in headers(stage.conn) if kind in ("for b", "afterwards")] == ["b"] * 4


def test_a_handler_may_enqueue_for_other_tenants(stage):
    @handler("leaf")
    def leaf() -> None: ...

    async def each(job: Job):
        async def one(name):
            tenant.set(name)
            await job.gather(name, [leaf.new_job()])

        await job.wait_all([job.spawn("one", one, name) for name in "ab"])

    stage.play(each).done()
    assert sorted(value for kind, value in headers(stage.conn) if kind == "leaf") == ["a", "b"]


@pytest.mark.parametrize(
    ("function", "error"),
    [
        (lambda: 1 / 0, ZeroDivisionError),
        (lambda: "acme", InvalidHook),
        (lambda: {"tenant": object()}, InvalidJob),
        (lambda: {"tenant": "x" * 70_000}, InvalidJob),
    ],
)
def test_no_job_is_added_without_its_headers(stage, function, error):
    on_enqueue(function)
    with pytest.raises(error):
        enqueue(stage.conn, "k")
    assert headers(stage.conn) == []


def test_an_async_hook_is_refused():
    async def late(): ...

    with pytest.raises(InvalidHook, match="plain function"):
        on_enqueue(late)


@pytest.mark.parametrize("names", [["tenant", "request"], "request, tenant", '["tenant"]', "tenant"])
def test_the_names_to_inherit_may_be_a_list_or_a_text_also_in_sql_and_events(stage, names):
    @handler("top")
    def top() -> None:
        enqueue(stage.conn, "child", in_=600)

    hooks().enqueues.clear()
    given = {"tenant": "globex", "supervisor-inherited": names}
    enqueue(stage.conn, "top", headers=given)
    for stored in (json.dumps(given), NewEvent("orders", headers=given).headers_json):
        stage.conn.execute("select supervisor.enqueue('top', headers => %s::jsonb)", [stored])
    stage.go()
    assert [value for kind, value in headers(stage.conn) if kind == "child"] == ["globex"] * 3


@pytest.mark.parametrize("names", [1, {"tenant": True}, [1], "[tenant]"])
def test_names_that_cannot_be_read_are_refused(names):
    for make, error in ((NewJob, InvalidJob), (NewEvent, InvalidEvent)):
        with pytest.raises(error, match="must be a list of names"):
            make("k", headers={"supervisor-inherited": names})
