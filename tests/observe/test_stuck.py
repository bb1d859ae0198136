"""Which running jobs count as stuck, and that the doctor, the metrics and the dashboard all name them."""

import json

import pytest

from supervisor import handler
from supervisor.core.db.queries.stuck import stuck_jobs
from supervisor.core.metrics.counters import RUN_SECONDS
from tests.support.cli import Cli
from tests.support.dashboard import Dashboard
from tests.support.jobs import enqueue
from tests.support.queue import Holder
from tests.support.waiting import wait_slowly

MINUTE, HOUR = 60, 3600


def running(db, seconds):
    """A job of the kind k that has run for so many *seconds*, as its supervisor reports."""
    [job_id], holder = enqueue(db, "k"), Holder(db)
    holder.claim()
    db.execute("update supervisor.job set started_at = now() - make_interval(secs => %s)", [seconds])
    doing = {"jobs": [{"id": job_id, "started": 1}, {"id": "malformed"}, 7]}
    db.execute("update supervisor.session set doing = %s", [json.dumps(doing)])
    return job_id


def ran(db, times, *, kind="k", queue="default", days_ago=0, done=None, failed=0):
    buckets = [0] * (len(RUN_SECONDS) + 1)
    for seconds in times:
        buckets[sum(bound < seconds for bound in RUN_SECONDS)] += 1
    db.execute(
        "insert into supervisor.run_stats values (21600, date_bin('6 hours', now(), 'epoch') - %s * interval '24 h',"
        " %s, %s, %s, %s, 0, 0, %s, %s, 0, '{}')",
        [days_ago, queue, kind, len(times) if done is None else done, failed, sum(times), buckets],
    )


def ids(db):
    return [one.id for one in stuck_jobs(db.connect(), db.schema)]


@pytest.mark.parametrize(
    ("times", "where", "ordinary_s", "stuck_s"),
    [
        ([0.1] * 50, {}, 45, 70),
        ([45] * 50, {}, 160, 190),
        ([], {}, 280, 6 * MINUTE),
        ([0.1] * 50 + [HOUR], {}, 45, 70),  # an earlier hang does not hide the next one
        ([0.1] * 90 + [200] * 10, {}, 14 * MINUTE, 16 * MINUTE),
        ([2 * HOUR], {"days_ago": 31}, 5 * HOUR, 7 * HOUR),
        ([200] * 5, {"kind": "other", "queue": "other"}, 14 * MINUTE, 16 * MINUTE),
        ([HOUR] * 5, {"kind": "another"}, 280, 6 * MINUTE),
        ([0.1, 0.1, HOUR], {"done": 2}, 45, 70),  # the hang was cancelled
        ([0.1] * 3 + [HOUR] * 5, {"done": 3, "failed": 5}, 45, 70),
        ([HOUR], {"done": 0}, 280, 6 * MINUTE),
        ([0.1] * 30 + [200] * 10, {"done": 10, "failed": 30}, 14 * MINUTE, 16 * MINUTE),  # failures can be fast too
    ],
)
def test_the_limit_follows_the_run_times_of_the_kind(db, times, where, ordinary_s, stuck_s):
    ran(db, times, **where)
    job_id = running(db, ordinary_s)
    assert ids(db) == []
    db.execute("update supervisor.job set started_at = now() - make_interval(secs => %s)", [stuck_s])
    assert ids(db) == [job_id]


def test_the_runs_of_a_workflow_that_end_in_a_wait_count_as_usual(db):
    ran(db, [0.1, 200] * 3, done=3)
    running(db, 10 * MINUTE)
    db.execute(
        "insert into supervisor.step (job_id, name, number, place, kind, state, began_at)"
        " select id, 's', 1, 1, 'step', 'begun', started_at from supervisor.job"
    )
    assert ids(db) == []


def test_without_a_history_in_its_queue_a_job_may_run_until_its_timeout(db):
    @handler("stuck.patient", timeout=HOUR)
    def patient() -> None: ...

    ran(db, [0.1], queue="another")
    job_id = running(db, 50 * MINUTE)
    [found] = stuck_jobs(db.connect(), db.schema)
    assert found.words.endswith("no successful run of its kind is recorded in its queue")
    db.execute("select supervisor.declare_kinds(%s, 600)", [json.dumps({"k": patient.for_service(5)})])
    assert (ids(db), db.rows("select from supervisor.handler")) == ([], [])
    db.execute("update supervisor.job set timeout = '40 min'")
    assert ids(db) == [job_id]


@pytest.mark.parametrize(
    "change",
    [
        "update supervisor.job set progress_at = now()",
        "insert into supervisor.step (job_id, name, number, place, kind, state)"
        " select id, 's', 1, 1, 'step', 'begun' from supervisor.job",
        "update supervisor.job set lease = null",
        "update supervisor.session set expires_at = now()",
    ],
)
def test_a_job_that_shows_progress_or_has_lost_its_worker_is_not_stuck(db, change):
    job_id = running(db, HOUR)
    assert ids(db) == [job_id]
    db.execute(change)
    assert ids(db) == []


def test_a_hung_job_is_named_by_the_metrics_the_doctor_and_the_dashboard(db, service, tmp_path):
    one = service(processes=1, watch_every_s=0.2)
    enqueue(db, "t.sleep", {"seconds": 0.01}, count=3)
    db.wait_for("select sum(done)::int from supervisor.run_stats where period_s = 21600", 3, 30)
    hung, _ = enqueue(db, "t.sleep", {"seconds": 600}, count=2)
    db.wait_for("select count(lease)::int from supervisor.job", 2)
    wait_slowly(lambda: 'supervisor_stuck_jobs{kind="t.sleep"} 0' in one.get("/metrics")[1], 30, "none is stuck")
    db.execute("update supervisor.job set started_at = now() - interval '2 min' where id = %s", [hung])
    wait_slowly(lambda: one.metric("supervisor_stuck_jobs", kind="t.sleep") == 1, 30, "one is stuck")

    cli = Cli(tmp_path, SUPERVISOR_DATABASE_URL=db.conninfo)
    [found] = [one for one in json.loads(cli("doctor", "--json").out)["findings"] if one["check"] == "stuck"]
    assert (found["level"], found["what"].partition(" no progress")[0]) == (
        "warning",
        f"job {hung} (t.sleep) may be stuck: it has shown",
    )
    assert "handlers.py" in cli(*found["remedy"].split("`")[1].split()[1:]).out
    with Dashboard(db, dashboard_read_only=True) as page:
        assert f'<a href="/jobs/{hung}#where">Job {hung} (t.sleep) may be stuck' in page.get("/").text
        assert "This job may be stuck" in page.get(f"/jobs/{hung}").text
        assert page.get("/jobs?status=running").text.count("stuck?") == 1
