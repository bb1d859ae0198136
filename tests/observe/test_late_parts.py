"""Readiness covers each part that jobs need: ready means that jobs can run."""

import json
import signal
from collections.abc import Callable
from typing import Any

import pytest

from tests.support import proc
from tests.support.database import Database
from tests.support.jobs import enqueue, wait_done
from tests.support.observe_handlers import MODULES
from tests.support.service import Service
from tests.support.waiting import wait_slowly, wait_until

pytestmark = pytest.mark.slow

Start = Callable[..., Service]
SOON_S = 40  # limits are 10 s and 15 s
SETTINGS: dict[str, Any] = {"handlers": MODULES, "watch_every_s": None}  # no test here needs the database's figures


def reasons(service: Service) -> list[str]:
    """Why the service is not ready. Also asserts that it is alive."""
    assert service.get("/livez")[0] == 200
    status, page = service.get("/readyz")
    answer: dict[str, Any] = json.loads(page)
    assert (status == 200) == (answer["reasons"] == [])
    return list(answer["reasons"])


def wait_reason(service: Service, words: str) -> None:
    wait_slowly(lambda: any(words in reason for reason in reasons(service)), SOON_S, f"not ready: {words}")
    assert service.metric("supervisor_ready") == 0
    assert service.metric("supervisor_degraded", reason="late") == 1


def wait_well(service: Service) -> None:
    wait_until(lambda: reasons(service) == [], SOON_S, "ready again")


@pytest.mark.timeout(120)
def test_a_locked_job_table_fails_readiness(db: Database, service: Start) -> None:
    """No job can be claimed, although the database answers other statements."""
    one = service(**SETTINGS, processes=1)
    assert reasons(one) == []
    holder = db.connect(autocommit=False)
    holder.execute("lock table supervisor.job in access exclusive mode")
    wait_reason(one, "expired leases has not run")
    assert one.metric("supervisor_part_trying_seconds", part="tend") > 15
    assert one.metric("supervisor_part_success_age_seconds", part="tend") > 15
    holder.rollback()
    wait_well(one)
    assert one.metric("supervisor_part_trying_seconds", part="tend") < 15
    enqueue(db, "t.noop", count=3)
    wait_done(db, 3)
    assert one.stop() == 0


@pytest.mark.timeout(120)
def test_results_that_cannot_be_stored_fail_readiness(db: Database, service: Start) -> None:
    """Looks and sweeps go on; the worker's own statement has no answer, so it takes no further job."""
    one = service(**SETTINGS, processes=1)
    holder = db.connect(autocommit=False)
    holder.execute("lock table supervisor.history in access exclusive mode")
    enqueue(db, "t.noop")
    wait_reason(one, "the database has not answered any worker's claims or results")
    holder.rollback()
    wait_well(one)
    wait_done(db, 1)
    assert one.stop() == 0


@pytest.mark.timeout(120)
def test_stopped_workers_fail_readiness(db: Database, service: Start) -> None:
    """Their processes exist and say that they are ready, and nothing runs."""
    one = service(**SETTINGS, processes=2)
    pids = one.wait_workers(2)
    for pid in pids:
        proc.kill(pid, signal.SIGSTOP)
    wait_reason(one, "no worker's event loop has run")
    for pid in pids:
        proc.kill(pid, signal.SIGCONT)
    wait_well(one)
    enqueue(db, "t.noop", count=3)
    wait_done(db, 3)
    assert one.stop() == 0


@pytest.mark.timeout(120)
def test_a_reaper_that_fails_each_round_fails_readiness(db: Database, service: Start) -> None:
    """Jobs of lost machines would stay where they are for ever."""
    one = service(**SETTINGS, processes=1)
    db.execute("alter function supervisor.reap(timestamptz, bigint[], bigint[]) rename to reap_elsewhere")
    wait_reason(one, "expired leases has not run")
    assert one.metric("supervisor_errors_total", where="tend") >= 2
    db.execute("alter function supervisor.reap_elsewhere(timestamptz, bigint[], bigint[]) rename to reap")
    wait_well(one)
    assert one.stop() == 0


def test_a_history_that_cannot_be_dropped_is_no_failure_to_reap(db: Database, service: Start) -> None:
    """Old partitions stay, which is logged and counted. Jobs of lost workers are still reaped: the service is ready."""
    db.execute("alter function supervisor.drop_partitions(interval) rename to drop_elsewhere")
    one = service(**SETTINGS, processes=1)
    wait_until(lambda: one.metric("supervisor_errors_total", where="retention") >= 1, SOON_S, "it is counted")
    assert one.events("tend.refused") == []
    assert one.metric("supervisor_part_success_age_seconds", part="tend") < SOON_S
    assert reasons(one) == []
    assert one.stop() == 0
