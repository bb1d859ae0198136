"""A retry resumes a workflow with its child jobs, and a deletion by filter leaves an unfinished tree whole."""

from contextlib import suppress

import pytest

from supervisor import (
    Cancel,
    Job,
    NewJob,
    Reject,
    Retry,
    SyncJob,
    cancel_jobs,
    delete_jobs,
    enqueue,
    handler,
    retry_jobs,
    signal,
    workflow,
)
from supervisor.core.adapters.psycopg import PsycopgAdapter
from supervisor.core.control import consequences, paging
from supervisor.core.control.canary import Canary
from supervisor.core.control.job_commands import RetryJobs
from supervisor.core.runtime import advice
from supervisor.errors import JobsFailed
from supervisor.testing import drain
from tests.dashboard.conftest import dashboard  # noqa: F401
from tests.features.failure_handlers.previews import press
from tests.features.failure_handlers.sagas import status
from tests.support.cli import cli  # noqa: F401
from tests.support.registry import own_registry  # noqa: F401
from tests.support.subscriptions import Subscription

# ruff: noqa: F811 - the fixtures


class Tree:
    """A batch gathers a folder, which gathers pages. A page named `bad...` fails until `is_fixed`."""

    closes_late = False

    def __init__(self, db):
        self.db, self.conn, self.did, self.is_fixed = db, db.connect(), [], False

        def page(name: str) -> None:
            if name == "rejected":
                raise Reject("no")
            if name.startswith("bad") and not self.is_fixed:
                raise Cancel("cannot parse")
            self.did.append(name)

        plain = handler("page")(page)
        once = handler("unrepeatable", max_attempts=1, max_crashes=0)(page)

        def pages(job: SyncJob, names: list[str]) -> None:
            job.gather("pages", [(once if "once" in name else plain).new_job(name) for name in names])

        workflow("folder")(pages)

        @workflow("batch")
        def batch(job: SyncJob, names: list[str]) -> None:
            job.gather("folders", [NewJob("folder", {"names": names})])
            job.wait_for("approved")

        @workflow("tolerant")
        def tolerant(job: SyncJob, names: list[str]) -> None:
            with suppress(JobsFailed):
                pages(job, names)
            job.step("report", page, "bad report")

        def open_account() -> str:
            self.did.append("open")
            return f"account {1 + self.is_fixed}"

        def close_account() -> None:
            if self.closes_late and not self.is_fixed:
                raise Retry(after=3600)
            self.did.append("close")

        @workflow("saga", compensate={"open": close_account})
        def saga(job: SyncJob, names: list[str]) -> None:
            account = job.step("open", open_account)
            pages(job, [name.format(account=account) for name in names])

    def start(self, kind, *names, **options):
        """Run a tree until it is stuck, and then fix the pages."""
        root = enqueue(self.conn, kind, {"names": names}, **options).id
        drain(self.conn)
        self.is_fixed = True
        return root

    def ids(self, kind):
        return tuple(
            row[0] for row in self.db.rows("select id from supervisor.jobs where kind = %s order by id", [kind])
        )

    def named(self, effect, ids, **options):
        preview = PsycopgAdapter(self.conn).run(consequences.preview("supervisor", RetryJobs(**options), [*ids]))
        return {job_id for line in preview.found if line.effect == effect for job_id in line.ids}

    def work(self):
        self.did.clear()
        drain(self.conn)
        return self.did


@pytest.fixture
def tree(db):
    return Tree(db)


@pytest.mark.parametrize("way", ["id", "filter", "retry_job", "retry_jobs"])
def test_a_retry_resumes_the_dead_jobs_of_the_tree_that_its_preview_lists(db, tree, way):
    root = tree.start("batch", "good", "bad 1", "bad 2")
    assert tree.named("with_workflow", [root]) == {*tree.ids("folder"), *tree.ids("page")[1:]}
    if way == "retry_job":
        db.execute("select supervisor.retry_job(array[%s::bigint])", [root])
    elif way == "retry_jobs":
        db.execute("select supervisor.retry_jobs(kind => 'batch')")
    else:
        retry_jobs(tree.conn, **{"jobs": root} if way == "id" else {"kind": "batch"})
    assert (tree.work(), db.value("select count(*) from supervisor.dead_letter")) == (["bad 1", "bad 2"], 0)


def test_the_preview_of_release_0_11_gets_no_effect_that_it_does_not_know(db, tree):
    root = tree.start("batch", "bad", "rejected")
    query = "select distinct effect from supervisor.command_effects('retry', array[%s::bigint], '{}')"
    effects = {effect for job_id in (root, *tree.ids("page")) for (effect,) in db.rows(query, [job_id])}
    assert effects.isdisjoint({"with_workflow", "needs_id", "workflow_stays"})


def test_the_preview_of_a_cancelled_tree_lists_the_jobs_that_resume(db, tree, cli):
    root = enqueue(tree.conn, "batch", {"names": ["first", "second"]}).id
    with suppress(AssertionError):  # the pages are still due
        drain(tree.conn, limit=2)
    cancel_jobs(tree.conn, root)
    pages, folders = tree.ids("page"), tree.ids("folder")
    assert [status(db, job_id) for job_id in (*folders, *pages)] == ["cancelled"] * 3
    listed = cli("jobs", "retry", str(root), "--dry-run", "--json").document["consequences"]
    assert [(line["effect"], *line["ids"]) for line in listed] == [
        ("cancelled_with_workflow", *ids) for ids in (folders, pages)
    ]
    assert not db.rows(
        "select from supervisor.command_effects('retry', array[%s::bigint], '{}')", [root]
    )  # release 0.11
    assert "page (jobs {}, {}): cancelled, and retried".format(*pages) in cli("jobs", "retry", str(root)).err
    assert tree.work() == ["first", "second"]


def test_a_retry_runs_a_child_that_still_fails_only_once_and_a_canary_counts_that(db, tree):
    root = tree.start("batch", "bad")
    tree.is_fixed, canary, run = False, Canary([root], 1), PsycopgAdapter(tree.conn).run
    while canary.state == "running":
        run(canary.advance("supervisor"))
        with suppress(AssertionError):  # more jobs are due
            drain(tree.conn, limit=1)
    assert (canary.state, tree.work(), status(db, root)) == ("stopped", [], "dead")
    assert db.value("select claims from supervisor.dead_letter where kind = 'page'") == 2


def test_a_child_stays_dead_if_its_failure_was_handled_or_its_gather_is_enqueued_anew(db, tree):
    root = tree.start("tolerant", "bad")
    assert tree.named("with_workflow", [root]) == set()
    retry_jobs(tree.conn, root)
    assert tree.work() == ["bad report"]

    tree.is_fixed = False
    root = tree.start("folder", "bad")
    assert tree.named("with_workflow", [root], from_start=True) == set()
    retry_jobs(tree.conn, root, from_start=True)
    assert tree.work() == ["bad"]
    assert [status(db, page) for page in tree.ids("page")] == ["dead", "dead", "done"]


def test_a_child_stays_dead_if_only_the_run_shows_that_it_is_replaced(tree):
    root = tree.start("saga", "bad {account}")
    retry_jobs(tree.conn, root, dependent="keep")
    assert tree.work() == ["open", "bad account 2"]


def test_children_that_need_a_decision_need_their_ids(db, tree):
    root = tree.start("folder", "rejected", "bad once", "bad doubt", "bad cancelled", "bad committed", "bad")
    rejected, doubt, cancelled, committed, plain = tree.ids("page")
    db.execute("update supervisor.dead_letter set reason = 'in_doubt' where id = %s", [doubt])
    db.execute("update supervisor.dead_letter set reason = 'committed' where id = %s", [committed])
    retry_jobs(tree.conn, cancelled)
    cancel_jobs(tree.conn, cancelled)
    assert tree.named("needs_id", [root]) == {rejected, doubt, cancelled, *tree.ids("unrepeatable")}
    assert tree.named("with_workflow", [root]) == {plain}
    retry_jobs(tree.conn, root)
    assert (tree.work(), status(db, root)) == (["bad"], "dead")
    retry_jobs(tree.conn, [root, doubt, cancelled, *tree.ids("unrepeatable")])
    assert sorted(tree.work()) == ["bad cancelled", "bad doubt", "bad once"]


@pytest.mark.parametrize("choice", [None, "keep"])
def test_a_child_with_dependent_work_takes_only_an_explicit_choice_from_its_workflow(db, tree, choice):
    @workflow("outer")
    def outer(job: SyncJob, names: list[str]) -> None:
        job.gather("sagas", [NewJob("saga", {"names": names})])

    root = tree.start("outer", "bad")
    retry_jobs(tree.conn, root, dependent=choice)
    assert sorted(tree.work()) == (["bad", "open"] if choice else [])
    retry_jobs(tree.conn, root)
    assert (tree.work(), status(db, root)) == ([], "done" if choice else "dead")


@pytest.mark.parametrize("choice", ["keep", "repeat"])
def test_the_preview_says_how_to_choose_for_a_child(db, tree, cli, choice):
    @workflow("outer")
    def outer(job: SyncJob, names: list[str]) -> None:
        job.gather("sagas", [NewJob("saga", {"names": names})])

    root = tree.start("outer", "bad")
    [saga] = tree.ids("saga")
    said = cli("jobs", "retry", str(root), "--dry-run").err
    assert f"saga (job {saga}): nothing runs until you choose" in said
    assert "give its id too, with --dependent keep" in said
    cli("jobs", "retry", str(root), str(saga), "--dependent", choice)
    assert (sorted(tree.work()), status(db, root)) == (["bad", "open"], "done")


def test_a_retry_reaches_a_dead_job_below_a_child_that_still_waits(db, tree):
    @workflow("impatient")
    def impatient(job: SyncJob, names: list[str]) -> None:
        job.gather("folders", [NewJob("slow folder", {"names": names})])

    @workflow("slow folder")
    def slow_folder(job: SyncJob, names: list[str]) -> None:
        job.gather("pages", [NewJob("page", {"name": names[0]}), NewJob("page", {"name": "late"}, in_=3600)])

    root = tree.start("impatient", "bad")
    db.execute("select supervisor.bury(%s, 'dead', 'attempts')", [root])
    assert tree.named("with_workflow", [root]) == {tree.ids("page")[0]}
    retry_jobs(tree.conn, root)
    drain(tree.conn, ahead=7200)
    assert (sorted(tree.did), status(db, root)) == (["bad", "late"], "done")


def test_a_retry_of_a_child_names_the_workflow_that_resumes_the_rest(db, tree, cli):
    root = tree.start("batch", "bad 1", "bad 2", "bad 3")
    first, second, third = tree.ids("page")
    assert tree.named("workflow_stays", [root, first]) == set()
    assert f"`supervisor jobs retry {root}`" in cli("jobs", "retry", str(first)).err
    said = []
    with advice.redirected(said.append):
        retry_jobs(tree.conn, second)
    tree.conn.add_notice_handler(lambda notice: said.append(notice.message_primary))
    tree.conn.execute("select supervisor.retry_job(array[%s::bigint])", [third])
    assert (f"retry job {root} too" in said[0], f"retry_job('{{{root}}}')" in said[1]) == (True, True)


@pytest.mark.parametrize("with_workflow", [False, True])
def test_a_retried_child_waits_for_the_compensation_of_its_workflow(db, tree, with_workflow):
    tree.closes_late = True
    root = tree.start("saga", "bad")
    retry_jobs(tree.conn, [*tree.ids("page"), *[root] * with_workflow], dependent="keep")
    assert tree.work() == []
    drain(tree.conn, ahead=7200)
    assert (tree.did[0], sorted(tree.did[1:])) == ("close", ["bad", *["open"] * with_workflow])


def test_a_child_stays_dead_while_its_workflow_waits_for_a_choice(db, tree):
    saga = Subscription(db)
    assert tree.named("workflow_refused", [saga.id, saga.child]) == {saga.child}
    assert (saga.retry(saga.child, saga.id), status(db, saga.child)) == ([], "dead")
    assert saga.retry(saga.id) == ["charge", "open"]


@pytest.mark.parametrize("way", ["one batch", "many batches", "SQL"])
def test_a_child_stays_dead_if_the_unique_key_of_its_workflow_is_taken(db, tree, monkeypatch, way):
    root = tree.start("batch", "bad", unique_key="batch")
    enqueue(tree.conn, "batch", {"names": []}, unique_key="batch", in_=3600)
    if way == "SQL":
        assert db.rows("select retried, taken from supervisor.retry_jobs()") == [(0, 1)]
    else:
        monkeypatch.setattr(paging, "BATCH", 1 if way == "many batches" else paging.BATCH)
        ids = [root, *tree.ids("folder"), *tree.ids("page")]
        answer = PsycopgAdapter(tree.conn).run(RetryJobs().carry_out("supervisor", ids))
        assert (answer.done, answer.skipped) == (0, [root])
    assert tree.work() == []


def test_the_dashboard_lists_the_children_and_retries_them(tree, dashboard):
    root, page = tree.start("batch", "bad 1", "bad 2"), dashboard()
    shown = page.order("/jobs/order", id=root, order="retry", ask="1").text
    assert "page (jobs {}, {}): dead, and retried".format(*tree.ids("page")) in shown
    press(page, shown, f"Retry job {root}")
    assert tree.work() == ["bad 1", "bad 2"]


def test_a_filter_deletes_no_descendant_of_an_unfinished_workflow(db, tree):
    tree.start("batch", "good")
    db.execute("update supervisor.history set headers = null")
    assert delete_jobs(tree.conn, status="done", dry_run=True) == (0, 2)
    assert delete_jobs(tree.conn, kind="page", dry_run=True) == (0, 1)
    assert delete_jobs(tree.conn, status="done") == (0, 2)
    signal(tree.conn, "approved")
    tree.work()
    assert delete_jobs(tree.conn, kind="page") == (1, 0)


@pytest.mark.parametrize(("conditions", "deleted"), [({"tags": ["t"], "status": "done"}, 2), ({"queue": "default"}, 3)])
def test_a_filter_deletes_those_descendants_by_tag_or_with_their_workflow(tree, conditions, deleted):
    tree.start("batch", "good", tags=["t"])
    assert delete_jobs(tree.conn, **conditions, dry_run=True).deleted == deleted
    assert delete_jobs(tree.conn, **conditions) == (deleted, 0)


def test_a_job_with_a_copy_of_the_headers_of_a_child_is_no_child(tree):
    @handler("forwarder")
    def forwarder(job: Job) -> None:
        assert {type(value) for value in job.headers.values()} == {str}  # as an HTTP client needs them
        enqueue(tree.conn, "page", {"name": "copy"}, headers=job.headers)

    @workflow("forwarding")
    def forwarding(job: SyncJob, names: list[str]) -> None:
        job.gather("forwarders", [forwarder.new_job()])
        job.wait_for("approved")

    tree.start("forwarding", fair_key="tenant")
    assert delete_jobs(tree.conn, status="done") == (1, 1)
