"""The metrics page does not grow with the names, keys and errors of jobs."""

import re
from collections.abc import Callable

import pytest

from supervisor.core.client.enqueueing import enqueue_many
from supervisor.core.model.new_job import NewJob
from tests.support import proc
from tests.support.database import Database
from tests.support.observe_handlers import MODULES
from tests.support.service import Service
from tests.support.sizes import FULL
from tests.support.waiting import wait_slowly, wait_until

Start = Callable[..., Service]
JOBS = 20_000 if FULL else 200
NAMES = 2_000 if FULL else 100
RESTARTS = 50 if FULL else 4
MOST_NEW_SERIES = 100
MOST_BYTES = 2**20


def series(page: str) -> set[str]:
    return {line.rpartition(" ")[0] for line in page.splitlines() if line and not line.startswith("#")}


@pytest.mark.timeout(1800 if FULL else 180)
def test_names_keys_errors_and_restarts_make_no_series(
    db: Database, service: Start, report: Callable[[str], None]
) -> None:
    one = service(
        handlers=MODULES, processes=2, concurrency=10, retry_base_s=0.01, restart_budget=1000, watch_every_s=0.5
    )
    conn = db.connect()

    def restarts() -> float:
        return one.metric("supervisor_restarts_total")

    # Run a few jobs of each sort first, so that only new names could add series later.
    proc.kill(one.worker_pids()[0])
    wait_slowly(lambda: restarts() == 1, 10, "a worker was replaced")
    one.wait_workers(2)
    enqueue_many(conn, [NewJob("t.noop"), NewJob("o.unlike", {"text": "x"}), NewJob("t.fail", {"times": 1})])
    for kind in ("t.noop", "o.unlike", "t.fail"):
        for what in ("job_run_seconds", "job_wait_seconds"):
            wait_slowly(
                lambda name=f"supervisor_{what}_count", kind=kind: one.metric(name, kind=kind) > 0,  # type: ignore[misc]
                10,
                f"{what} of {kind} is shown",
            )
    wait_slowly(lambda: one.metric("supervisor_queue_jobs", status="dead") >= 1, 20, "depths are shown")
    wait_slowly(lambda: one.metric("supervisor_table_bytes") > 0, 20, "tables are shown")
    # The first reading of the tables may be older than the workers' list of kinds, and than the first failure.
    wait_slowly(lambda: one.metric("supervisor_failed_jobs", status="dead") > 0, 60, "failures are shown")
    before = one.get("/metrics")[1]

    for start in range(0, JOBS, 1000):
        enqueue_many(
            conn,
            [
                NewJob("o.unlike", {"text": f"error {n}"}, unique_key=f"key {n}", headers={"tag": f"tag {n}"})
                for n in range(start, min(start + 1000, JOBS))
            ],
        )
    # Any client may insert straight into the table.
    conn.execute(
        "insert into supervisor.job (kind, queue) select 'stranger.' || n, 'queue ' || n from generate_series(1, %s) n",
        [NAMES],
    )
    conn.execute("insert into supervisor.job (kind, queue) select 't.noop', 'own ' || n from generate_series(1, %s) n",
                 [NAMES])  # fmt: skip
    for number in range(1, RESTARTS + 1):
        wait_until(one.worker_pids, 10)
        proc.kill(one.worker_pids()[0])
        wait_slowly(lambda wanted=1 + number: restarts() >= wanted, 20, f"restart {number}")  # type: ignore[misc]
    db.wait_for("select count(*) from supervisor.job where kind in ('t.noop', 'o.unlike')", 0, 900 if FULL else 90)
    wait_slowly(lambda: one.metric("supervisor_unknown_kinds_total") >= NAMES, 120, "strangers were met")
    wait_slowly(lambda: one.metric("supervisor_queue_lanes") >= 2 * NAMES, 60, "their queues are known")
    after = one.get("/metrics")[1]
    grown = series(after) - series(before)
    report(
        f"{JOBS} errors and keys, {2 * NAMES} queues, {NAMES} kinds, {restarts():g} restarts:"
        f" {len(series(before))} series and {len(grown)} more, {len(after) // 1024} KB"
    )
    assert len(grown) < MOST_NEW_SERIES, sorted(grown)
    assert len(after) < MOST_BYTES
    assert not re.search(r"stranger|error \d|key \d|tag \d|queue \d|own \d", after)
    assert one.metric("supervisor_jobs_total", queue="other", kind="t.noop", outcome="done") == NAMES
    assert one.metric("supervisor_jobs_total", kind="o.unlike", outcome="dead") == JOBS + 1
    assert db.value("select count(*) from supervisor.dead_letter where reason = 'cancel'") == JOBS + 1
