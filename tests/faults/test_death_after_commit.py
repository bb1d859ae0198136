"""A worker that dies between the commit of `job.transaction()` and its answer: the job is done, and all say so."""

import os
import signal
from collections.abc import Callable

import pytest

from supervisor.core.client.enqueueing import enqueue
from tests.support.database import Database
from tests.support.fault_handlers import MODULES
from tests.support.proxy import Proxy
from tests.support.service import Service
from tests.support.waiting import wait_until


@pytest.mark.timeout(120)
def test_a_death_after_the_commit_is_charged_to_nobody(
    db: Database, service: Callable[..., Service], proxy: Proxy
) -> None:
    """The log reports no crash for the job, and the metric counts its run as done."""
    one = service(
        handlers=MODULES, processes=1, concurrency=1, lease_s=60, env={"SUPERVISOR_DATABASE_URL": proxy.conninfo}
    )
    [pid] = one.worker_pids()
    enqueue(db.connect(), "f.transaction", {"inside_s": 3.0})
    db.wait_for(
        "select count(*)::int from pg_stat_activity where datname = current_database()"
        " and state = 'idle in transaction' and query ilike 'insert into effects%%'",
        1,
    )
    proxy.delay_s = 1.5  # so long the answer is on its way
    db.wait_for("select count(*)::int from supervisor.history", 1, 30)
    os.kill(pid, signal.SIGKILL)
    proxy.delay_s = 0.0
    told = one.wait_event("worker.recovered", 30)
    assert (told["charged_job"], told.get("crashed"), told["done"]) == (None, None, 1)
    wait_until(lambda: one.metric("supervisor_jobs_total", outcome="done") == 1, 10)
    assert db.rows("select attempts, crashes from supervisor.history") == [(1, 0)]
