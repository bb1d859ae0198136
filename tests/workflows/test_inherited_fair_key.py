"""A child job has its workflow's fair key, which never takes it past an older job without one."""

import pytest

from supervisor import NewJob, SyncJob, enqueue_many, handler, workflow
from supervisor.testing import drain
from tests.db.shared import db, shared_dbs, shares_db
from tests.workflows.stage import stage

__all__ = ["db", "shared_dbs", "stage"]
pytestmark = shares_db


@pytest.fixture
def start(stage):
    @handler("fair.document", queue="documents")
    def document(tenant: str) -> None:
        stage.do(tenant)

    @workflow("fair.batch")
    def batch(job: SyncJob, tenant: str, size: int, depth: int, options: dict) -> None:
        deeper = batch.new_job(tenant, size, depth - 1, options)
        job.gather("parts", [deeper] if depth else [document.at(**options).new_job(tenant)] * size)

    def start(tenant, size, depth=0, weight=None, **options):
        batch.at(fair_key=tenant, fair_weight=weight).enqueue(stage.conn, tenant, size, depth, options)
        drain(stage.conn, queue="default")

    return start


def lane(stage):
    return "".join(
        tenant
        for (tenant,) in stage.conn.execute(
            "select payload ->> 'tenant' from supervisor.job where queue = 'documents' order by run_at, id"
        )
    )


def add(stage, tenant, count=1, **options):
    enqueue_many(stage.conn, [NewJob("fair.document", {"tenant": tenant}, queue="documents", **options)] * count)


@pytest.mark.parametrize("options", [{}, {"concurrency_key": "model", "concurrency_limit": 1}], ids=str)
@pytest.mark.parametrize("depth", [0, 2])
def test_the_trees_of_tenants_alternate(stage, start, depth, options):
    start("a", 8, depth, **options)
    start("b", 2, depth, **options)
    drain(stage.conn, queue="documents")
    assert "".join(stage.effects).rindex("b") <= 5


def test_only_a_child_without_a_key_inherits_the_key_and_its_weight(stage, start):
    start("a", 1, weight=3)
    start("b", 1, weight=3, fair_key="own")
    rows = stage.conn.execute("select fair_key, fair_weight from supervisor.job where queue = 'documents' order by id")
    assert rows.fetchall() == [("a", 3), ("own", None)]


@pytest.mark.parametrize("backlog", [3, 300])
def test_an_inherited_key_overtakes_no_older_job_without_one(stage, start, backlog):
    add(stage, "-", 2)
    start("a", backlog)
    start("b", 1)
    start("c", 1)
    assert lane(stage) == "--abc" + "a" * (backlog - 1)
    add(stage, "-")
    start("d", 1)
    assert lane(stage).endswith("a-d")


def test_a_child_that_becomes_due_later_does_not_overtake_either(stage, start):
    start("a", 1, in_=60)
    add(stage, "-", 2)
    drain(stage.conn, queue="documents", ahead=120)
    assert stage.effects == ["-", "-", "a"]
