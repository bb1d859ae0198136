"""The doctor names a when_dead handler that blocks other jobs, and a compensation that waits for a decision."""

import pytest

from supervisor.tools.doctor import Level, Thresholds
from tests.doctor.conftest import Patient
from tests.features.failure_handlers.sagas import sagas  # noqa: F401
from tests.support.gates import look
from tests.support.jobs import enqueue
from tests.support.queue import Holder

SOON = Thresholds(late_s=0.0)
DECLARE = """select supervisor.declare_follow_ups('{"sync": {"parameter": "ended", "job": {"kind": "alert"}}}')"""


@pytest.mark.parametrize("option", ["ordering_key", "unique_key"])
def test_a_failing_failure_handler_that_blocks_the_next_job_of_a_key(patient: Patient, option: str) -> None:
    db, worker = patient.db, Holder(patient.db)
    db.execute(DECLARE)
    enqueue(db, "sync", **{option: "k"})
    look(worker.conn)
    worker.settle(worker.claim().jobs, "dead", error="E")
    patient.finds("follow-ups", Level.OK, limits=SOON)
    [blocked] = enqueue(db, "sync", **{option: "k"})
    look(worker.conn)
    patient.finds("follow-ups", Level.OK)
    patient.finds("follow-ups", Level.NOTE, f"has not finished and blocks job {blocked}", limits=SOON)
    [alert] = worker.claim().jobs
    worker.settle(alert, "failed", error="the chat is down", delay_s=600.0)
    finding = patient.finds("follow-ups", Level.WARNING, f"job {alert.id} (alert)", "keeps failing", limits=SOON)
    assert "on_failure=" in finding.remedy
    assert "release" not in finding.remedy
    db.rows("select supervisor.cancel_job(%s)", [[alert.id]])
    look(worker.conn)
    assert [job.id for job in worker.claim().jobs] == [blocked]


def test_a_held_compensation_is_reported_once_until_somebody_decides(patient: Patient, sagas: dict[str, int]) -> None:  # noqa: F811
    finding = patient.finds("compensations", Level.WARNING, f"workflow {sagas['held']} (order) is dead")
    assert "supervisor jobs retry --compensation held" in finding.remedy
    patient.finds("parents", Level.OK)
    patient.finds("gates", Level.OK)
    patient.db.rows("select supervisor.retry_job(array[%s])", [sagas["held"]])
    patient.finds("compensations", Level.OK)
