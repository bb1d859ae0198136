"""The doctor names a job that has long failed for lack of a dependency, although it has used no attempt."""

from supervisor.tools.doctor import Level, Thresholds
from tests.doctor.conftest import Patient
from tests.support.gates import look
from tests.support.jobs import enqueue
from tests.support.queue import Holder

SOON = Thresholds(lacking_s=0.0)


def test_a_job_that_fails_alone_is_reported_until_it_is_cancelled(patient: Patient) -> None:
    db, worker = patient.db, Holder(patient.db)
    [job_id] = enqueue(db, "hook")
    worker.settle(worker.claim().jobs, "unavailable", reason="hook:7", error="HTTPError: 500")
    look(worker.conn)
    patient.finds("needs", Level.OK)

    finding = patient.finds("needs", Level.WARNING, "1 job has failed", "hook:7", limits=SOON)

    assert f"supervisor jobs show {job_id}" in finding.remedy
    db.rows("select supervisor.cancel_job(%s)", [[job_id]])
    patient.finds("needs", Level.OK, limits=SOON)
