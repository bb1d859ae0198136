"""Nothing overtakes the compensation of a descendant, and no wait for one lasts longer than it must."""

import pytest

from supervisor import (
    Cancel,
    Ended,
    Retry,
    Snooze,
    SyncJob,
    Unavailable,
    cancel_jobs,
    enqueue,
    handler,
    reschedule_jobs,
    retry_jobs,
    signal,
    workflow,
)
from supervisor.core.control.job_commands import CompensateJobs, RetryJobs
from supervisor.core.db.queries import gates
from supervisor.errors import InvalidStep
from supervisor.testing import drain
from tests.features.failure_handlers.previews import effects
from tests.features.failure_handlers.tenants import Tenant
from tests.support.cli import cli  # noqa: F401
from tests.support.registry import own_registry  # noqa: F401

# ruff: noqa: F811 - the fixtures

RERUN = ["charge", "create", "migrate"]


@pytest.mark.parametrize("through", [None, "dead", "done"])
def test_a_retry_waits_through_the_backoff_but_the_refund_does_not(db, through):
    tenant = Tenant(db, Retry(after=600), through=through)
    assert tenant.work() == ["charge", "create", "undo charge"]
    tenant.errors.clear()
    retry_jobs(tenant.conn, tenant.id)
    assert tenant.work() == []
    assert tenant.work(ahead=600) == ["undo create", *RERUN]


@pytest.mark.parametrize("key", ["ordering_key", "unique_key"])
def test_a_workflow_without_compensations_keeps_its_key_for_those_of_its_child(db, cli, key):
    tenant = Tenant(db, Retry(after=600), compensates=False, **{key: "c7"})
    tenant.work()
    tenant.errors.clear()
    following = tenant.workflow.enqueue(tenant.conn).id
    assert tenant.work() == []
    shown = cli("jobs", "show", str(following), COLUMNS="200").out
    assert f"job {tenant.job()} (database.compensate), which must first clean up after job" in shown
    assert tenant.work(ahead=600) == ["undo create", *RERUN]


def test_a_family_that_shares_one_permit_is_reversed_from_the_inside(db):
    tenant = Tenant(db, concurrency_key="c7", concurrency_limit=1)
    assert tenant.work() == ["charge", "create", "undo create", "undo charge"]


@pytest.mark.parametrize("obstacle", ["backoff", "snooze", "dead", "paused", "no worker", "excluded"])
def test_a_refund_stops_waiting_for_a_compensation_that_cannot_proceed(db, obstacle):
    errors = {"backoff": Retry(after=600), "snooze": Snooze(600), "dead": Cancel("gone")}
    tenant = Tenant(db, errors.get(obstacle), queue="databases")
    tenant.errors["migrate"] = Retry(after=600)
    tenant.work()
    cancel_jobs(tenant.conn, tenant.id)
    assert tenant.work(queue="default") == []
    if obstacle == "paused":
        db.execute("select supervisor.pause_queue('databases')")
    elif obstacle == "no worker":
        db.execute("""insert into supervisor.parent (id, name, host, pid, version, state, detail, expires_at)
                      values (1, 'a', 'a', 1, '0.8.0', 'ready', '{"queues": ["default"]}', 'infinity')""")
    elif obstacle == "excluded":
        db.execute("""insert into supervisor.parent (id, name, host, pid, version, state, detail, expires_at)
                      values (1, 'a', 'a', 1, '0.10.0', 'ready', '{"queues": ["*"], "excluded_queues": ["databases"]}',
                              'infinity')""")
    assert (tenant.work() if obstacle in errors else tenant.work(queue="default", ahead=5)) == ["undo charge"]


def test_a_refund_stops_waiting_for_a_compensation_whose_permit_another_job_keeps(db):
    tenant = Tenant(db, concurrency_key="c7", concurrency_limit=1)
    tenant.errors["migrate"] = Retry(after=600)
    tenant.work()
    db.execute("update supervisor.gated set concurrency_key = 'its own' where job_id = %s", [tenant.id])
    enqueue(tenant.conn, "export", queue="exports", concurrency_key="c7", concurrency_limit=1)
    tenant.work(queue="default")
    cancel_jobs(tenant.conn, tenant.id)
    db.execute("update supervisor.job set created_at = created_at - interval '1 minute'")
    assert tenant.work(queue="default") == ["undo charge"]


def test_a_dead_compensation_is_named_first_and_warns_once_it_is_overtaken(db, cli):
    tenant = Tenant(db, Cancel("gone"), through="dead")
    tenant.work()
    tenant.errors.clear()
    assert "database.compensate" in cli("jobs", "retry", str(tenant.id), "--dry-run").err.splitlines()[0]
    assert (None, "cleanup_late") not in effects(db, RetryJobs(), [tenant.job()])
    retry_jobs(tenant.conn, tenant.id)
    assert tenant.work() == RERUN
    assert next(iter(effects(db, RetryJobs(), [tenant.job()]))) == (None, "cleanup_late")


def test_a_dead_compensation_that_is_retried_with_the_workflow_goes_first(db):
    tenant = Tenant(db, Cancel("gone"), queue="z")
    tenant.work()
    tenant.errors.clear()
    assert (None, "cleanup_dead") not in effects(db, RetryJobs(), [tenant.id, tenant.job()])
    retry_jobs(tenant.conn, [tenant.id, tenant.job()])
    assert tenant.work() == ["undo create", *RERUN]


def test_a_held_compensation_blocks_no_retry(db):
    tenant = Tenant(db, compensates=False, ordering_key="c7")
    tenant.errors["migrate"] = InvalidStep("database", "migrate", "its code has changed")
    tenant.work()
    tenant.errors.clear()
    assert next(iter(effects(db, RetryJobs(from_start=True), [tenant.id]))) == (None, "cleanup_held")
    retry_jobs(tenant.conn, tenant.id, from_start=True)
    assert tenant.work() == RERUN
    assert next(iter(effects(db, CompensateJobs(), [tenant.job("database")]))) == (None, "cleanup_late")


@pytest.mark.parametrize("key", ["ordering_key", "unique_key"])
@pytest.mark.parametrize("gathers", ["before the workflow fails", "afterwards", "after a producer"])
def test_a_childs_failure_handler_can_gather_a_job_with_the_workflows_key(db, key, gathers):
    @handler("sweep", **{key: "c7"})
    def sweep() -> None: ...

    @workflow("clean up")
    def clean_up(job: SyncJob, ended: Ended) -> None:
        if gathers.startswith("after"):
            job.wait_for("go")
        job.gather("sweep", [sweep.new_job()])

    @handler("part", when_dead=clean_up)
    def part() -> None:
        raise Cancel("broken")

    @workflow("whole", **{key: "c7"})
    def whole(job: SyncJob) -> None:
        job.gather("parts", [part.new_job(), part.new_job(), part.at(in_=3600).new_job()])

    conn = db.connect()
    root = whole.enqueue(conn).id
    drain(conn)
    cancel_jobs(conn, root)
    if gathers == "after a producer":
        sweep.enqueue(conn)
    signal(conn, "go")
    drain(conn)
    assert db.value("select count(*) from supervisor.job") == 0
    assert db.rows("select distinct status from supervisor.jobs where kind = 'sweep'") == [("done",)]


class Imports:
    """Workflows with one key. The first one's child fails, and its failure handler goes through *wait*."""

    def __init__(self, db, key, wait, *, own=False, review_options=None, **options):
        self.conn, self.did, self.error = db.connect(), [], None
        self.is_fixed = False

        def close() -> None:
            if self.error:
                raise self.error
            self.did.append("reviewed")

        @workflow("review", queue="reviews", **review_options or {})
        def review(job: SyncJob, ended: Ended) -> None:
            self.review = job.id
            wait(job)
            job.step("close", close)

        @handler("load", when_dead=None if own else review)
        def load(name: str) -> None:
            if name == "broken" and not self.is_fixed:
                raise Cancel("unreadable")
            self.did.append(name)

        @workflow("import", when_dead=review if own else None, **{key: "c7"}, **options)
        def run_import(job: SyncJob, name: str) -> None:
            job.gather("files", [load.new_job(name)])

        self.workflow = run_import
        self.id = run_import.enqueue(self.conn, "broken").id
        drain(self.conn, queue="default")

    def enqueue_second(self, **options):
        return enqueue(self.conn, self.workflow, {"name": "second"}, **options).id

    def work(self, *names, **options):
        self.did = []
        for name in names:
            self.workflow.enqueue(self.conn, name)
        drain(self.conn, **options)
        return self.did


def wait_in_a_timeout_block(job):
    with job.timeout(3600):
        job.wait_for("go")


WAITS = {
    "signal": lambda job: job.wait_for("go", timeout=3600),
    "message": lambda job: job.receive("go"),
    "block": wait_in_a_timeout_block,
}
each_key = pytest.mark.parametrize("key", ["ordering_key", "unique_key"])


@each_key
@pytest.mark.parametrize("wait", WAITS)
@pytest.mark.parametrize("arrives", ["before the wait", "during it"])
def test_a_key_does_not_wait_while_a_childs_failure_handler_waits_for_a_person(db, key, wait, arrives):
    imports = Imports(db, key, WAITS[wait])
    if arrives == "before the wait":
        assert imports.work("second", queue="default") == []
        assert imports.work() == ["second"]
    else:
        assert imports.work() == []
        assert imports.work("second") == ["second"]


@each_key
def test_a_key_waits_again_once_the_failure_handler_has_its_signal(db, key):
    imports = Imports(db, key, WAITS["signal"])
    imports.work()
    imports.error = Retry(after=600)
    signal(imports.conn, "go")
    assert imports.work("second") == []
    imports.error = None
    assert imports.work(ahead=600) == ["reviewed", "second"]


@each_key
@pytest.mark.parametrize("handler_of", ["a sleeping child", "the workflow"])
def test_a_key_keeps_waiting_for_other_failure_handlers(db, key, handler_of):
    own = handler_of == "the workflow"
    imports = Imports(db, key, WAITS["signal"] if own else lambda job: job.sleep("cool off", 600), own=own)
    assert imports.work("second", ahead=30) == []
    signal(imports.conn, "go")
    assert imports.work(ahead=600) == ["reviewed", "second"]


@each_key
def test_a_retry_keeps_waiting_for_a_failure_handler_that_waits_for_a_person(db, key):
    imports = Imports(db, key, WAITS["signal"])
    imports.work()
    claims = "select claims from supervisor.jobs where id = %s"
    before = db.value(claims, [imports.id])
    retry_jobs(imports.conn, imports.id)
    imports.work(ahead=30)
    assert db.value(claims, [imports.id]) == before


def test_a_job_whose_link_the_waiting_failure_handler_has_missed_is_checked_again(db):
    imports = Imports(db, "unique_key", WAITS["signal"])
    imports.work("second", queue="default")
    [link] = db.rows("delete from supervisor.job_after where failed = 'run' and child > parent returning parent, child")
    db.execute("update supervisor.gate_note set at = at + interval '10 seconds'")
    imports.work(queue="reviews")
    db.execute("insert into supervisor.job_after (parent, child, failed, joined) values (%s, %s, 'run', true)", link)
    assert imports.work(ahead=30) == ["second"]


@each_key
def test_a_failure_handler_with_a_concurrency_limit_lends_its_key_too(db, key):
    imports = Imports(db, key, WAITS["message"], review_options={"concurrency_key": "reviews", "concurrency_limit": 1})
    assert imports.work("second") == ["second"]


@each_key
@pytest.mark.parametrize("error", [Retry(after=600), Snooze(600), Unavailable("bank"), None], ids=repr)
def test_a_key_waits_for_a_backoff_or_a_sleep_while_a_branch_listens(db, key, error):
    def listen(job):
        job.spawn("abort", job.wait_for, "abort")
        if error is None:
            job.sleep("settle", 600)

    imports = Imports(db, key, listen)
    imports.error = error
    imports.work()
    assert imports.work("second", ahead=20) == []


@each_key
@pytest.mark.parametrize(("sleeps", "expected"), [(False, ["second"]), (True, [])])
def test_a_key_is_lent_if_all_that_the_failure_handler_gathers_waits_for_a_person(db, key, sleeps, expected):
    @workflow("ask")
    def ask(job: SyncJob, sleeps: bool) -> None:
        if sleeps:
            job.sleep("settle", 600)
        job.wait_for("go")

    imports = Imports(db, key, lambda job: job.gather("ask", [ask.new_job(False), ask.new_job(sleeps)]))
    assert imports.work("second", queue="default") == []
    imports.work()
    assert imports.work(ahead=30) == expected


@pytest.mark.parametrize("options", [{"on_dead": "hold"}, {}], ids=str)
def test_a_workflow_that_is_retried_with_its_child_keeps_its_turn(db, options):
    imports = Imports(db, "ordering_key", WAITS["signal"], **options)
    imports.work()
    imports.is_fixed = True
    retry_jobs(imports.conn, [db.value("select id from supervisor.jobs where kind = 'load'"), imports.id])
    assert imports.work("second", ahead=30) == []
    signal(imports.conn, "go")
    assert imports.work() == ["reviewed", "broken", "second"]


def test_a_workflow_that_holds_its_order_keeps_its_turn_when_it_is_retried_first(db):
    imports = Imports(db, "ordering_key", WAITS["signal"], on_dead="hold")
    assert imports.work("second") == []
    retry_jobs(imports.conn, imports.id)
    assert imports.work("third", ahead=30) == []


def test_a_job_that_asks_to_run_after_the_failure_handler_waits_although_the_key_is_lent(db):
    imports = Imports(db, "unique_key", WAITS["signal"])
    imports.work()
    imports.enqueue_second(after=[imports.review], after_failed="run")
    assert imports.work(ahead=30) == []
    signal(imports.conn, "go")
    assert imports.work() == ["reviewed", "second"]


@pytest.mark.parametrize(("resumes", "expected"), [(True, []), (False, ["second"])])
def test_a_delayed_job_gets_a_lent_key_only_if_it_is_still_lent_when_the_job_is_due(db, resumes, expected):
    imports = Imports(db, "unique_key", WAITS["signal"])
    imports.work()
    imports.enqueue_second(in_=60)
    assert imports.work() == []
    if resumes:
        imports.error = Retry(after=600)
        signal(imports.conn, "go")
        imports.work()
    assert imports.work(ahead=90) == expected


@pytest.mark.parametrize("error", [Retry(after=3600), Snooze(3600)], ids=repr)
def test_a_job_that_has_run_with_a_lent_key_gets_it_again_when_it_is_replaced(db, error):
    @handler("report", unique_key="c7")
    def report(fails: bool) -> None:
        if fails:
            raise error
        imports.did.append("reported")

    imports = Imports(db, "unique_key", WAITS["signal"])
    imports.work()
    report.enqueue(imports.conn, True)
    assert len(drain(imports.conn)) == 1
    report.at(on_conflict="replace").enqueue(imports.conn, False)
    assert imports.work() == ["reported"]


def test_a_retried_workflow_does_not_borrow_its_own_unique_key(db):
    imports = Imports(db, "unique_key", WAITS["signal"])
    imports.work()
    imports.is_fixed = True
    retry_jobs(imports.conn, [db.value("select id from supervisor.jobs where kind = 'load'"), imports.id])
    assert imports.work(ahead=30) == []
    signal(imports.conn, "go")
    assert imports.work() == ["reviewed", "broken"]


def test_messages_to_a_failure_handler_add_no_timers_for_a_delayed_job(db):
    def chat(job):
        while True:
            job.receive("go")

    imports = Imports(db, "unique_key", chat)
    imports.work()
    second = imports.enqueue_second(in_=30 * 86_400)
    for _ in range(3):
        db.execute("select supervisor.send(%s::bigint, 'go', '1')", [imports.review])
        imports.work()
    assert db.value("select count(*) from supervisor.gate_note where key = %s", [str(second)]) == 1


def test_a_delayed_job_that_is_made_due_gets_a_lent_key(db):
    imports = Imports(db, "unique_key", WAITS["signal"])
    imports.work()
    second = imports.enqueue_second(in_=600)
    imports.work()
    reschedule_jobs(imports.conn, second, in_=0)
    assert imports.work() == ["second"]


@each_key
def test_a_failure_handler_that_lends_its_key_is_not_named_as_the_reason_for_a_wait(db, key):
    imports = Imports(db, key, WAITS["signal"])
    imports.work()
    second = imports.enqueue_second(in_=600)

    def named():
        notices = db.rows("select id from supervisor.family_notices(%s, 10)", [second])
        return gates.of_job(imports.conn, "supervisor", second).whom, len(notices)

    assert named() == (None, 0)
    signal(imports.conn, "go")
    whom, notices = named()
    assert (f"job {imports.review} " in whom, notices) == (True, 1)
