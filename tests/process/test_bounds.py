"""A worker is bounded in bytes, no job starts for ever, and a SIGTERM to all processes costs no attempt."""

import signal

import pytest

from supervisor.core.model.claims import CLAIM_BYTES
from supervisor.core.model.outcome import RECYCLED
from tests.support import proc
from tests.support.jobs import enqueue, job, wait_done
from tests.support.queue import Holder
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

SETTINGS = {"handlers": "tests.process.bound_handlers", "processes": 1}


def test_large_payloads_behind_small_ones_are_not_loaded_at_once(db, service):
    size = CLAIM_BYTES // 8
    enqueue(db, "b.sized", count=50)
    db.execute(
        "insert into supervisor.job (kind, payload)"
        " select 'b.sized', jsonb_build_object('text', repeat('x', %s * mod(n, 2))) from generate_series(1, 200) n",
        [size],
    )
    service(**SETTINGS, concurrency=2, prefetch=400)
    wait_done(db, 250, 50)
    lengths, memory = zip(
        *(row[0] for row in db.rows("select value from supervisor.result order by job_id")), strict=True
    )
    assert list(lengths) == [0] * 50 + [size, 0] * 100
    assert max(memory) < 100 * size, "the whole worker is smaller than the payloads"
    assert db.value("select max(attempts) from supervisor.history") == 1


def test_a_job_that_outlasts_each_of_its_workers_ends(db, service):
    ids = [enqueue(db, kind, max_attempts=1)[0] for kind in ("b.long", "b.long_plain")]
    service(**SETTINGS, max_age_s=1, drain_timeout_s=0.1)
    db.wait_for("select count(*) from supervisor.dead_letter", 2, 50)
    for one in (job(db, job_id) for job_id in ids):
        assert [entry["event"] for entry in one["errors"]] == ["interrupted", "interrupted", "failed"]
        assert "SUPERVISOR_DRAIN_TIMEOUT_S" in one["last_error"]


@pytest.mark.parametrize("error", [RECYCLED, "interrupted: its worker had to stop"], ids=["steps", "deploys"])
def test_deploys_use_no_attempt_nor_do_replacements_while_steps_get_done(db, error):
    [job_id], holder = enqueue(db, "k", max_attempts=1), Holder(db)
    for number in range(1, 6):
        [held] = holder.claim().jobs
        if error == RECYCLED:
            db.execute(
                "insert into supervisor.step (job_id, name, number, place, kind, state, value, ended_at)"
                " values (%s, 's', %s, %s, 'step', 'done', '1', now())",
                [job_id, number, number],
            )
        holder.settle(held, "interrupted", error=error)
    assert job(db, job_id)["attempts"] == 0


def test_a_sigterm_to_all_processes_neither_charges_nor_completes_a_job_with_subprocesses(db, service, tmp_path):
    kinds = ["awaited", "own_code", "plain_step", "pool", "step", "unchecked"]
    one = service(**SETTINGS, drain_timeout_s=20)
    for kind in kinds:
        enqueue(db, f"b.{kind}", {"path": str(tmp_path / kind)}, max_attempts=1)
        wait_until((tmp_path / kind).exists, 30, f"{kind} runs")
    workers = one.worker_pids()
    for pid in sorted(
        (found.pid for found in one.processes()), key=lambda pid: (pid != one.parent_pid, pid not in workers)
    ):
        proc.kill(pid, signal.SIGTERM)
    assert one.wait_exit(40) == 0
    found = db.rows("select kind, status, attempts, crashes from supervisor.jobs order by kind")
    assert found == [(f"b.{kind}", "queued", 0, 0) for kind in kinds]
    assert db.rows("select name from supervisor.step where state <> 'begun' or failures > 0") == []


@pytest.mark.parametrize("to_all", [False, True])
def test_a_failure_that_no_signal_can_have_caused_counts_during_a_drain(db, service, tmp_path, to_all):
    path = tmp_path / "runs"
    [job_id] = enqueue(db, "b.fails", {"path": str(path), "with_program": not to_all}, max_attempts=1)
    one = service(**SETTINGS, drain_timeout_s=20)
    wait_until(path.exists, 30, "it runs")
    for pid in [one.parent_pid, *(one.worker_pids() if to_all else [])]:
        proc.kill(pid, signal.SIGTERM)
    one.wait_event("worker.draining")
    path.unlink()
    one.wait_exit(40)
    assert job(db, job_id)["status"] == "dead"
