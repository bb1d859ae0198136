"""Failed child jobs: `return_exceptions`, and one failure for a child job and its ancestors."""

import asyncio

import pytest
from psycopg.types.json import Jsonb

from supervisor import AsyncJob, Cancel, Reject, SyncJob, get_job, handler, list_jobs, retry_jobs, signal, workflow
from supervisor.core.db.fetch import rows_sync
from supervisor.core.db.queries import failures, status
from supervisor.errors import ChildJobFailed
from supervisor.testing import drain
from tests.support.cli import cli  # noqa: F401
from tests.support.registry import own_registry  # noqa: F401

# ruff: noqa: F811 - the fixtures


@pytest.fixture
def broken():
    return {2, 3}


@pytest.fixture
def page(broken):
    @handler("page", max_attempts=1)
    def page(number: int) -> bytes:
        if number in broken:
            raise Reject("blank") if number == 3 else ValueError(f"cannot read page {number}")
        return b"%d" % number

    return page


def described(outcomes):
    return [(one.job_id, one.status, one.reason) if isinstance(one, ChildJobFailed) else one for one in outcomes]


@pytest.mark.parametrize("is_async", [False, True])
def test_errors_take_the_places_of_their_jobs_also_in_a_replay_with_another_order(db, page, is_async):
    conn, numbers, seen = db.connect(), [1, 2, 3, 4], []

    def in_thread(job: SyncJob) -> None:
        seen.append(described(job.gather("pages", [*map(page.new_job, numbers)], return_exceptions=True)))
        job.wait_for("go")

    async def on_loop(job: AsyncJob) -> None:
        seen.append(described(await job.gather("pages", [*map(page.new_job, numbers)], return_exceptions=True)))
        await job.wait_for("go")

    root = workflow("book")(on_loop if is_async else in_thread).enqueue(conn).id
    drain(conn)
    expected = [b"1", (root + 2, "dead", "attempts"), (root + 3, "cancelled", "rejected"), b"4"]
    assert seen[-1] == expected
    numbers.reverse()
    signal(conn, "go")
    drain(conn)
    assert (seen[-1], get_job(conn, root).status) == (expected[::-1], "done")


def test_a_returned_error_has_the_results_of_the_other_jobs(db, page):
    conn, seen = db.connect(), []

    @workflow("book")
    def book(job: SyncJob) -> None:
        seen.extend(job.gather("pages", [page.new_job(2), page.new_job(1)], return_exceptions=True))

    book.enqueue(conn)
    drain(conn)
    assert seen[0].results == {1: b"1"}


def test_raising_a_returned_error_fails_the_workflow_until_both_are_retried(db, page, broken):
    conn = db.connect()

    @workflow("book")
    def book(job: SyncJob) -> None:
        for outcome in job.gather("pages", [page.new_job(1), page.new_job(2)], return_exceptions=True):
            if isinstance(outcome, Exception):
                raise outcome

    root = book.enqueue(conn).id
    drain(conn)
    dead = get_job(conn, root)
    assert (dead.status, dead.reason, f"job {root + 2} (page) is dead" in dead.last_error) == ("dead", "jobs", True)
    assert [failure.type for failure in failures.failures(conn, "supervisor", limit=9)] == ["ValueError"]
    broken.clear()
    retry_jobs(conn, [root, root + 2])
    drain(conn)
    assert get_job(conn, root).status == "done"


@pytest.mark.parametrize("reports", [False, True])
def test_a_preview_says_that_a_gather_stays_failed_if_the_workflow_has_acted_on_it(db, page, cli, reports):
    conn = db.connect()

    def report() -> None: ...

    @workflow("book")
    def book(job: SyncJob) -> None:
        [outcome] = job.gather("pages", [page.new_job(2)], return_exceptions=True)
        if reports:
            job.step("report", report)
        raise outcome

    root = book.enqueue(conn).id
    drain(conn)
    [failure] = failures.failures(conn, "supervisor", limit=9)
    for jobs in (["--failure", failure.id], [str(root)], [str(root + 1)]):
        said = " ".join(cli("jobs", "retry", *jobs, "--dry-run").err.split())
        assert ("step 'pages' stays failed" in said) == reports
        assert (f"jobs retry {root} --dry-run --from 'pages'" in said) == reports
        assert ("does not wait for it again" in said) == (reports and jobs != [str(root)])
    assert "stays failed" not in cli("jobs", "retry", str(root), "--from", "pages", "--dry-run").err
    assert not db.rows(
        "select from supervisor.command_effects('retry', array[%s::bigint], '{}')", [root + 1]
    )  # release 0.11
    retry_jobs(conn, failure=failure.id)
    assert get_job(conn, root).status == ("dead" if reports else "queued")


def test_a_dead_child_and_its_ancestors_are_one_failure(db, page, broken, cli):
    conn = db.connect()

    @workflow("chapter")
    def chapter(job: SyncJob) -> None:
        job.gather("pages", [page.new_job(number) for number in (3, 1, 2)])

    @workflow("book")
    def book(job: SyncJob) -> None:
        job.gather("chapters", [chapter.new_job()])

    root = book.enqueue(conn).id
    drain(conn)
    cause = root + 4
    [failure] = cli("jobs", "failures", "--json").document["failures"]
    assert (failure["message"], failure["job_id"], failure["dead"]) == ("cannot read page #", cause, 3)
    assert failure["kinds"] == ["book", "chapter", "page"]
    assert [job.id for job in status.recent_dead(conn, "supervisor", limit=5)] == [cause]
    recent = rows_sync(conn, "supervisor", "recent_events", most=100)
    assert {kind: jobs for _, _, kind, jobs in recent} == {"page": 1, "chapter": 0, "book": 0}
    assert str(get_job(conn, root).children) == (
        "0 of 1 child job is done. 1 is dead. Below them, 1 of 3 child jobs is done. 1 is dead, and 1 is cancelled"
    )

    [of_books] = cli("jobs", "failures", "--kind", "book", "--json").document["failures"]
    assert (of_books["id"], of_books["job_id"], of_books["dead"]) == (failure["id"], root, 1)
    assert cli("jobs", "failures", "--kind", "other", "--json").document["failures"] == []

    broken.clear()
    retry_jobs(conn, cause)
    assert [job.id for job in status.recent_dead(conn, "supervisor", limit=5)] == [root, root + 1]
    assert {job.id for job in list_jobs(conn, failure=failure["id"], status="dead")} == {root, root + 1}


@pytest.mark.parametrize("is_saga", [False, True])
def test_retrying_a_failure_resumes_the_tree_unless_it_was_compensated(db, page, broken, is_saga):
    conn, charges = db.connect(), []

    def charge() -> None:
        charges.append(1)

    def refund() -> None:
        charges.append(-1)

    @workflow("chapter", **{"compensate": {"charge": refund}} if is_saga else {})
    def chapter(job: SyncJob) -> None:
        job.step("charge", charge)
        job.gather("pages", [page.new_job(2)])

    @workflow("book")
    def book(job: SyncJob) -> None:
        job.gather("chapters", [chapter.new_job()])

    root = book.enqueue(conn).id
    drain(conn)
    broken.clear()
    [failure] = failures.failures(conn, "supervisor", limit=9)
    assert failure.type == "ValueError", failure
    retry_jobs(conn, failure=failure.id)
    drain(conn)
    assert (get_job(conn, root).status, charges) == (("dead", [1, -1]) if is_saga else ("done", [1]))


@pytest.mark.parametrize("option", [["--from-start"], ["--from", "read"]], ids=str)
def test_repeating_the_steps_of_a_failure_repeats_none_of_the_workflows_above(db, broken, cli, option):
    conn, calls = db.connect(), []

    def call(number: int) -> None:
        if number in broken:
            raise Cancel("cannot read")
        calls.append(number)

    @workflow("chapter")
    def chapter(job: SyncJob, number: int) -> None:
        job.step("read", call, number)

    @workflow("book")
    def book(job: SyncJob) -> None:
        job.step("charge", call, 0)
        job.gather("chapters", [chapter.new_job(1), chapter.new_job(2)])

    root = book.enqueue(conn).id
    drain(conn)
    broken.clear()
    [failure] = failures.failures(conn, "supervisor", limit=9)
    as_in_0_11 = Jsonb({"status": ["dead"], "failure": failure.id})
    assert db.value("select ids from supervisor.find_jobs(%s, null, null, null, 9, 9)", [as_in_0_11]) == [root + 2]
    assert "skipping 1 workflow" in cli("jobs", "retry", "--failure", failure.id, *option, "--yes").err
    drain(conn)
    assert (calls, get_job(conn, root).status) == ([0, 1, 2], "dead")


@pytest.mark.parametrize("number", [2, 3])
def test_a_workflow_has_its_own_failure_if_it_raises_another_error_or_no_child_is_dead(db, page, number):
    conn = db.connect()

    @workflow("book")
    def book(job: SyncJob) -> None:
        job.gather("first", [page.new_job(2)], return_exceptions=True)
        if number == 2:
            raise Cancel("too few pages")
        job.gather("second", [page.new_job(3)])

    book.enqueue(conn)
    drain(conn)
    assert [failure.kind for failure in failures.failures(conn, "supervisor", limit=9)] == ["book", "page"]


def test_asyncio_wait_for_branches_is_refused(db):
    conn = db.connect()

    @workflow("race")
    async def race(job: AsyncJob) -> None:
        branches = [job.spawn("wait", job.wait_for, name, item=name) for name in "ab"]
        await asyncio.wait(branches, return_when=asyncio.FIRST_COMPLETED)

    root = race.enqueue(conn).id
    drain(conn)
    dead = get_job(conn, root)
    assert (dead.status, dead.reason, dead.attempts) == ("dead", "step", 1)
    assert dead.last_error.startswith("InvalidStep")
    assert "job.wait_first" in dead.last_error
