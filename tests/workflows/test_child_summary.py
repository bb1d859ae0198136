"""A workflow says what has become of its child jobs, and what its tree waits for."""

import re
from itertools import batched

import psycopg
import pytest

from supervisor import (
    Retry,
    SyncJob,
    Unavailable,
    enqueue,
    get_job,
    handler,
    list_jobs,
    signal,
    workflow,
)
from supervisor.core.adapters.psycopg import PsycopgAdapter
from supervisor.core.control import children
from supervisor.core.control.describe import describe
from supervisor.core.model.steps import MAX_CHILD_JOBS
from supervisor.core.runtime import advice
from supervisor.testing import drain
from tests.dashboard.conftest import dashboard  # noqa: F401
from tests.db.budgets.meter import read_so_far
from tests.support.cli import cli  # noqa: F401
from tests.support.registry import own_registry  # noqa: F401
from tests.support.sizes import FULL

# ruff: noqa: F811 - the fixtures


@pytest.fixture
def batch():
    """A workflow that gathers a document for each word, which says what it does. A list is a nested batch."""

    @workflow("document")
    def document(job: SyncJob, does: str) -> None:
        if does.startswith("review"):
            job.wait_for(does)
        elif does == "outage":
            raise Unavailable("embedder")
        elif does == "retry":
            raise Retry(after=3600)
        elif does == "dead":
            raise ValueError("unreadable")

    def new_job(does):
        if isinstance(does, list):
            return batch.new_job(does)
        options = {"queue": "other"} if does == "other" else {"unique_key": does} if does.startswith("key") else {}
        return document.at(max_attempts=1 if does == "dead" else 5, **options).new_job(does)

    @workflow("batch")
    def batch(job: SyncJob, documents: list) -> None:
        job.gather("documents", [*map(new_job, documents)])

    return batch


def started(db, batch, documents):
    conn = db.connect()
    root = batch.enqueue(conn, documents).id
    drain(conn, queue="default")
    return conn, root


def test_every_front_end_says_what_the_tree_waits_for(db, batch, cli, dashboard):
    documents = ["ok", "dead", *["ok"] * 30, "retry", "review:1", "review:2", ["ok", ["review:deep"]]]
    conn, root = started(db, batch, documents)
    text = (
        "4 of 36 child jobs are unfinished: 2 wait for the signal review:…, 1 for a retry, and 1 for other child jobs. "
        "1 is dead. Below them, 2 of 3 child jobs are unfinished: 1 waits for other child jobs, and 1 for the signal "
        "review:deep"
    )
    counts = get_job(conn, root).children
    assert (counts.total, counts.done, counts.unfinished, counts.dead, str(counts)) == (36, 31, 4, 1, text)
    assert [job.children for job in list_jobs(conn, kind="batch")][-1] == counts

    for command in ("show", "story", "logs"):
        assert text in " ".join(cli("jobs", command, str(root), COLUMNS="400").out.split())
    shown = cli("jobs", "show", str(root), "--json").document
    assert (shown["lineage"]["child_summary"], shown["children"]["nested"]["unfinished"]) == (text, 2)
    assert shown["lineage"]["totals"] == "1 dead, 5 waiting, 1 queued, 32 done"
    listed = shown["lineage"]["descendants"]
    assert [job["status"] for job in listed[:8]] == ["dead", *["waiting"] * 5, "queued", "done"]
    assert (listed[1]["waits_for"], listed[6]["is_scheduled"]) == ("the signal review:1", True)
    assert text in dashboard().get(f"/jobs/{root}").text


def test_an_outage_and_pauses_are_named(db, batch):
    conn, root = started(db, batch, ["outage", "outage", "other"])
    assert re.fullmatch(
        r"3 of 3 child jobs are unfinished: 2 wait for embedder, unavailable for [\d.]+ s, and 1 for a worker in the "
        "queue other",
        str(get_job(conn, root).children),
    )
    db.execute("select supervisor.pause_queue('other')")
    assert str(get_job(conn, root).children).endswith("1 for the paused queue other")


def test_the_counts_outlast_the_history_of_the_children(db, batch):
    conn, root = started(db, batch, ["ok", "ok", "review"])
    db.execute("delete from supervisor.history")
    db.execute("delete from supervisor.cause")
    assert str(get_job(conn, root).children) == "1 of 3 child jobs is unfinished: 1 waits for the signal review"
    signal(conn, "review")
    drain(conn)
    db.execute("delete from supervisor.history where id <> %s", [root])
    assert str(get_job(conn, root).children) == "3 of 3 child jobs are done"


def test_a_role_that_may_execute_no_function_gets_the_same_counts(db, batch, monkeypatch):
    conn, root = started(db, batch, ["ok", "dead", ["review"]])
    counts = get_job(conn, root).children
    monkeypatch.setattr("supervisor.core.db.queries.lookups._MAY_CALL", "select false")
    db.execute("drop function supervisor.not_done")
    assert (get_job(conn, root).children, counts.nested.unfinished) == (counts, 1)


def test_a_role_that_may_not_read_the_tables_for_the_counts_still_gets_the_workflow(db, batch):
    _, root = started(db, batch, ["review"])
    said = []
    with psycopg.connect(db.server.superuser_conninfo(db.name)) as conn, advice.redirected(said.append):
        role = f"{db.name}_web"
        conn.execute(f"create role {role}; grant usage on schema supervisor to {role}")
        conn.execute(f"grant select on all tables in schema supervisor to {role}")
        conn.execute(f"revoke select on supervisor.cause, supervisor.queue from {role}")
        conn.execute(f"set role {role}")
        job = get_job(conn, root)
        conn.rollback()
    assert (job.status, job.children.total, "grant this role SELECT on cause, queue" in said[0]) == ("queued", 0, True)


def test_a_joined_job_is_no_child_but_is_named(db, batch):
    conn = db.connect()
    root = batch.enqueue(conn, ["ok", "key"]).id
    joined = enqueue(conn, "document", queue="other", unique_key="key").id
    drain(conn, queue="default")
    assert describe(conn, "supervisor", root).children.text == (
        f"1 of 1 child job is done. Unfinished, and joined through a unique key: job {joined}"
    )


def test_job_info_names_a_joined_job_if_the_workflow_waits_only_for_that(db, batch):
    conn = db.connect()
    joined = enqueue(conn, "document", queue="other", unique_key="key").id
    conn, root = started(db, batch, ["key"])
    assert str(get_job(conn, root).children) == f"Unfinished, and joined through a unique key: job {joined}"
    assert str(get_job(conn, joined).children) == "no child jobs"


def test_a_tree_that_is_too_large_says_so(db, batch, monkeypatch):
    conn, root = started(db, batch, [["review"], ["review"]])
    monkeypatch.setattr(children, "_MAX_NESTED_WORKFLOWS", 1)
    assert "Below some of them, 1 of 1 child job is unfinished" in str(get_job(conn, root).children)


def test_a_dead_child_is_listed_however_many_are_done(db, batch, monkeypatch):
    conn, root = started(db, batch, ["dead", *["ok"] * 9])
    monkeypatch.setattr("supervisor.core.control.lineage._MAX_CHILDREN_READ", 3)
    lineage = describe(conn, "supervisor", root).lineage
    assert (lineage.descendants[0].id, lineage.totals) == (root + 1, "1+ dead, 9+ done")


@pytest.mark.timeout(600)
def test_the_summary_costs_nothing_for_the_children_that_are_done(db, report):
    conn = db.connect()

    @handler("part", queue="parts")
    def part() -> None: ...

    @workflow("whole")
    def whole(job: SyncJob, size: int) -> None:
        gathers = batched([part.new_job()] * size, MAX_CHILD_JOBS, strict=False)
        job.wait_all([job.spawn("gather", job.gather, "parts", jobs) for jobs in gathers])

    roots = {size: whole.enqueue(conn, size).id for size in (200, 20_000 if FULL else 2_000)}
    drain(conn, queue="default")
    for size, root in roots.items():  # 13 of them, spread evenly, are left
        ids = [job_id for step in get_job(conn, root).steps for job_id in step.jobs]
        db.execute(
            "delete from supervisor.job where id = any (%s)",
            [[job_id for place, job_id in enumerate(ids, 1) if place % (size // 13)]],
        )
    db.execute("vacuum analyze")

    buffers = []
    with psycopg.connect(db.server.superuser_conninfo(db.name)) as reader:
        PsycopgAdapter(reader).run(children.read_trees("supervisor", [*roots.values()]))  # fills the session's caches
        for size, root in roots.items():
            before = read_so_far(reader)
            counts = PsycopgAdapter(reader).run(children.read_trees("supervisor", [root]))[root].counts
            buffers.append(sum(pages for _, pages in read_so_far(reader, before).values()))
            assert (counts.total, counts.unfinished) == (size, 13)
            report(f"the summary of {size} child jobs: {buffers[-1]} buffers")
    assert buffers[1] <= 2 * buffers[0]
