"""`job.gather` in a running service: locks, rights, deaths, and children that run while their parent looks."""

import pytest

from supervisor import cancel_jobs, enqueue, result_of, retry_jobs
from tests.support.jobs import job
from tests.support.waiting import wait_until
from tests.workflows.gathering import DAY_1, DAY_2, error, gather, ids, spec, status

pytestmark = pytest.mark.slow


@pytest.fixture
def conn(db):
    return db.connect()


@pytest.fixture
def start(service):
    return lambda **options: service(processes=1, handlers="tests.workflows.gather_handlers", **options)


def result(conn, job_id):
    return result_of(conn, job_id, timeout=30)


def becomes(db, job_id, wanted):
    wait_until(lambda: status(db, job_id) == [wanted], 30, f"job {job_id} is {wanted}")


def waits(db, job_id):
    wait_until(lambda: job(db, job_id)["waits_for"] == "jobs", 30, f"job {job_id} waits for its jobs")


def test_a_worker_with_only_its_role_and_no_history_gathers_cancels_and_goes_on(db, conn, roles, start):
    roles.make()
    start(database_url=roles.login("worker"), keep_history_days=0)
    other = enqueue(conn, "g.day", {"number": 1}, unique_key="k", in_=3600).id
    parent = gather(
        conn,
        spec("g.day", {"number": 3}, unique_key="k"),
        spec("g.days", {"number": 2}, in_=3600, ordering_key="o"),
        spec("g.commits"),
    )
    waits(db, parent)
    cancel_jobs(conn, parent)
    retry_jobs(conn, parent)
    db.execute("select supervisor.reschedule_job(%s)", [[other]])
    assert result(conn, parent) == [DAY_1, DAY_2, "6"]


def test_a_gather_that_waits_for_a_lock_holds_up_no_other_job(db, conn, start):
    running = start()
    with db.connect(autocommit=False) as application:
        enqueue(application, "g.day", {"number": 2}, unique_key="k", in_=3600)
        blocked = gather(conn, spec("g.day", {"number": 1}, unique_key="k"))
        running.wait_event("gather.blocked", job_id=blocked)
        becomes(db, enqueue(conn, "g.steps").id, "done")
        assert result(conn, gather(conn, spec("g.brief"))) == ["42"]
        assert status(db, blocked) == ["running"]
        application.rollback()
    assert result(conn, blocked) == [DAY_1]


def test_a_job_that_ends_in_an_open_transaction_wakes_a_gather_that_came_meanwhile(db, conn, start):
    """That transaction has looked for links already."""
    other = enqueue(conn, "g.nothing", unique_key="k", unique_for=3600, in_=3600).id
    running = start()
    with db.connect(autocommit=False) as ending:
        ending.execute("delete from supervisor.job where id = %s", [other])
        ending.execute("insert into supervisor.result values (%s, 'null', now(), now() + interval '1 hour')", [other])
        parent = gather(conn, spec("g.nothing", unique_key="k"))
        running.wait_event("gather.blocked", job_id=parent)
    assert result(conn, parent) == ["None"]


@pytest.mark.parametrize(
    ("cause", "said"),
    [
        ("alter table supervisor.job add constraint own_rule check (kind <> 'g.brief')", "own_rule"),
        ("revoke execute on function supervisor.start_gather from {prefix}_worker", "permission denied"),
    ],
    ids=["constraint", "right"],
)
def test_a_statement_that_is_refused_for_good_ends_the_job(db, conn, roles, start, cause, said):
    roles.make()
    db.execute(cause.format(prefix=roles.prefix))
    start(database_url=roles.login("worker"))
    parent = gather(conn, spec("g.nothing"), spec("g.brief"))
    becomes(db, parent, "dead")
    assert said in error(db, parent, "step")
    assert db.statuses() == {"dead": 1}


def test_a_parent_waits_for_what_a_child_returns_after_its_own_transaction(db, conn, start, tmp_path):
    start()
    parent = gather(conn, spec("g.commits", {"until": str(tmp_path / "go")}))
    wait_until(lambda: db.value("select count(*) from supervisor.result"), 30, "the child has committed")
    becomes(db, parent, "running")
    (tmp_path / "go").touch()
    assert result(conn, parent) == ["6"]


def test_a_child_that_never_returns_after_its_own_transaction_is_a_failure(db, conn, start):
    start()
    parent = gather(conn, spec("g.commits", {"then": "die"}), max_attempts=5)
    becomes(db, parent, "dead")
    assert "has left no result" in error(db, parent, "jobs")


def test_the_advice_for_a_child_that_raises_after_its_own_transaction_runs_it_again(db, conn, start):
    start()
    parent = gather(conn, spec("g.commits", {"then": "raise"}), max_attempts=5)
    becomes(db, parent, "dead")
    text = error(db, parent, "jobs")
    assert "is dead, committed: ValueError: after the commit. A committed job cannot be retried" in text
    assert text.endswith("retry this job --from this step")
    assert retry_jobs(conn, parent, from_step="parts").retried == 1
    db.wait_for("select count(*) from supervisor.jobs where kind = 'g.commits' and status = 'dead'", 2)


def test_a_retry_waits_until_a_cancelled_child_has_stopped_and_runs_it_again(db, conn, start, tmp_path):
    running = start()
    parent = gather(conn, spec("g.slow_to_stop", {"until": str(tmp_path / "go")}))
    waits(db, parent)
    [child] = ids(db, "g.slow_to_stop")
    becomes(db, child, "running")
    cancel_jobs(conn, parent)
    retry_jobs(conn, parent)
    running.wait_event("gather.blocked", job_id=parent)
    (tmp_path / "go").touch()
    assert result(conn, parent) == ["9"]


def test_a_gather_that_always_runs_out_of_time_fails_with_the_remedy(db, conn, start):
    db.execute(
        "create function too_slow() returns trigger language plpgsql as $$ begin raise query_canceled; end $$;"
        "create trigger too_slow before insert on supervisor.job_after for each row execute function too_slow()"
    )
    start()
    parent = gather(conn, spec("g.brief"), max_attempts=1)
    becomes(db, parent, "dead")
    assert "gather fewer jobs at once" in job(db, parent)["last_error"]
    assert db.statuses() == {"dead": 1}
